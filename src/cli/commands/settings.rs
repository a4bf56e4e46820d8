//! The subcommands that change settings: recovery mode, downtimes, promotion rules, aliases, tags and the
//! policy.

use tonic::transport::Channel;

use super::{ask, topology};
use crate::{
    Printer,
    args::{Command, PolicyCommand, RecoveryMode, Rule, SuspensionArgs},
    connect::Session,
    error::{CliError, EXIT_FAILED},
    json, show,
};
use quorate_model::{policy::parse_value, suggest::similar_names};
use quorate_proto::v1::{self as pb, operations_client::OperationsClient, policy_client::PolicyClient};

/// The policy keys that refer to commands, webhooks or stores in the nodes' files.
pub(crate) const HOOK_KEYS: [&str; 3] = ["sinks", "pre_hooks", "ask_first"];

pub fn operations(channel: Channel) -> OperationsClient<Channel> {
    OperationsClient::new(channel)
}

pub fn policy(channel: Channel) -> PolicyClient<Channel> {
    PolicyClient::new(channel)
}

/// Runs one of these subcommands.
pub async fn run(session: &mut Session, out: &Printer, verb: Command) -> Result<(), CliError> {
    let (request_id, by) = (session.request_id.clone(), session.by.clone());
    let changed = match verb {
        Command::Settings => return settings(session, out).await,
        Command::Policy(verb) => {
            let sets_hooks = sets_hooks(&verb);
            policy_command(session, out, verb).await?;
            if sets_hooks {
                warn_of_undefined_hooks(session).await;
            }
            return Ok(());
        }
        Command::Forget { cluster: Some(cluster), dry_run, .. } => {
            if names_a_server(session, &cluster).await? {
                return Err(CliError::usage(format!(
                    "{cluster} is a server's address. To forget that server, run `quorate forget --server {cluster}`. \
                     To forget a whole cluster, give its alias or id"
                )));
            }
            let request = pb::ForgetClusterRequest { cluster, request_id, validate_only: dry_run, by };
            ask!(session, topology, forget_cluster, request)
        }
        Command::Forget { server, dry_run, .. } => {
            let server = server.unwrap_or_default();
            let request = pb::ForgetServerRequest { server, request_id, validate_only: dry_run, by };
            ask!(session, topology, forget_server, request)
        }
        Command::Alias { cluster, alias, .. } => {
            let alias = alias.unwrap_or_default();
            let request = pb::SetAliasRequest { cluster, alias, request_id, validate_only: false, by };
            ask!(session, topology, set_alias, request)
        }
        Command::Credentials { cluster: Some(cluster), name: Some(credentials) } => {
            let request =
                pb::SetCredentialsRequest { cluster, credentials, request_id, validate_only: false, by };
            ask!(session, super::credentials::client, set_credentials, request)
        }
        Command::Confirm { server } => {
            let request = pb::ConfirmMemberRequest { server, request_id, validate_only: false, by };
            ask!(session, topology, confirm_member, request)
        }
        Command::RecoveriesEnabled { switch, cluster, why } => {
            let (enabled, cluster) = (switch == RecoveryMode::On, cluster.unwrap_or_default());
            if !enabled && why.is_empty() {
                return Err(CliError::usage("`off` and `observe` need a reason: pass --why '...'"));
            }
            let observe = switch == RecoveryMode::Observe;
            let request = pb::SetRecoveriesRequest {
                cluster,
                enabled,
                why,
                observe,
                request_id,
                validate_only: false,
                by,
            };
            ask!(session, operations, set_recoveries, request)
        }
        Command::Downtime { server, pause } => {
            let (for_ms, why) = duration_and_reason(pause);
            let request =
                pb::SetDowntimeRequest { server, for_ms, why, request_id, validate_only: false, by };
            ask!(session, operations, set_downtime, request)
        }
        Command::Maintenance { cluster, pause } => {
            let (for_ms, why) = duration_and_reason(pause);
            let request =
                pb::SetMaintenanceRequest { cluster, for_ms, why, request_id, validate_only: false, by };
            ask!(session, operations, set_maintenance, request)
        }
        Command::PromotionRule { server, rule, for_ } => {
            let (rule, for_ms) = (rule_name(rule).to_owned(), for_.map(|span| span.ms()).unwrap_or_default());
            let request =
                pb::SetPromotionRuleRequest { server, rule, for_ms, request_id, validate_only: false, by };
            ask!(session, operations, set_promotion_rule, request)
        }
        Command::Tag { targets, set, remove } => {
            let (tag, tag_value) = match (&set, &remove) {
                (Some(set), _) => set.split_once('=').unwrap_or((set, "")),
                (None, remove) => (remove.as_deref().unwrap_or_default(), ""),
            };
            let (tag, tag_value, remove) = (tag.to_owned(), tag_value.to_owned(), set.is_none());
            let request =
                pb::SetTagRequest { targets, tag, tag_value, remove, request_id, validate_only: false, by };
            ask!(session, operations, set_tag, request)
        }
        _ => return Err(CliError::usage("not a setting")),
    };
    let changed = changed?;
    out.print(|| json::derive(&changed), |_| show::changed(&changed))
}

/// Returns whether `name` is a server's address or host name. The API accepts these for a cluster, but a user
/// who types `quorate forget db3` is unlikely to mean the whole cluster.
async fn names_a_server(session: &mut Session, name: &str) -> Result<bool, CliError> {
    if name.contains(':') {
        return Ok(true);
    }
    let request = pb::GetClusterRequest { cluster: name.to_owned(), stale: false };
    match ask!(session, topology, get_cluster, request) {
        Ok(cluster) => Ok(name != cluster.alias && name != cluster.cluster),
        // The request is still sent, because a retry with the same request id must get the first response.
        Err(error) if error.reason == "NOT_FOUND" => Ok(false),
        Err(error) => Err(error),
    }
}

fn duration_and_reason(pause: SuspensionArgs) -> (u64, String) {
    (pause.for_.map(|span| span.ms()).unwrap_or_default(), pause.why.unwrap_or_default())
}

fn rule_name(rule: Rule) -> &'static str {
    match rule {
        Rule::Must => "must",
        Rule::Prefer => "prefer",
        Rule::Neutral => "neutral",
        Rule::PreferNot => "prefer_not",
        Rule::MustNot => "must_not",
    }
}

async fn settings(session: &mut Session, out: &Printer) -> Result<(), CliError> {
    let all = ask!(session, operations, get_settings, pb::GetSettingsRequest { stale: session.stale })?;
    out.print(|| json::derive(&all), |_| show::lists::settings(&all))
}

fn sets_hooks(verb: &PolicyCommand) -> bool {
    let PolicyCommand::Set { settings, dry_run: false, .. } = verb else { return false };
    let mut keys = settings.iter().filter_map(|text| Some(text.split_once('=')?.0.trim()));
    keys.any(|key| HOOK_KEYS.contains(&key))
}

/// Warns about each command, webhook or store that the policy refers to and a node does not define. The
/// policy is already set, so a failure of this check is not an error.
pub(crate) async fn warn_of_undefined_hooks(session: &mut Session) {
    let request = pb::CheckRequest { target: String::new(), own: false };
    let Ok(checked) = ask!(session, topology, check, request) else { return };
    for finding in checked.findings {
        let nodes: Vec<String> = finding.nodes.iter().map(u64::to_string).collect();
        let text = match finding.check.as_str() {
            "hooks" => format!("node {}: {}; {}", nodes.join(", "), finding.text, finding.mend),
            _ => format!("the hooks of a node were not checked: {}", finding.text),
        };
        eprintln!("warning: {}", show::style::sanitize(&text, false));
    }
}

async fn policy_command(session: &mut Session, out: &Printer, verb: PolicyCommand) -> Result<(), CliError> {
    let (PolicyCommand::Get { cluster, .. }
    | PolicyCommand::Set { cluster, .. }
    | PolicyCommand::Unset { cluster, .. }) = &verb
    else {
        return Err(not_by_key());
    };
    if let Some(cluster) = cluster {
        return cluster_policy_command(session, out, cluster.clone(), &verb).await;
    }
    let get = pb::GetPolicyRequest { stale: session.stale };
    let set = |session: &Session, version, settings, validate_only| pb::SetPolicyRequest {
        version,
        settings,
        request_id: session.request_id.clone(),
        validate_only,
        by: session.by.clone(),
    };
    let document = match &verb {
        PolicyCommand::Get { keys, changed, .. } => {
            let mut document = ask!(session, policy, get_policy, get)?;
            select(&mut document, keys, |setting| !changed || setting.value != setting.default_value)?;
            document
        }
        PolicyCommand::Set { settings, if_version, dry_run, .. } => {
            let settings = settings.iter().map(|text| setting(text)).collect::<Result<_, _>>()?;
            let request = set(session, *if_version, settings, *dry_run);
            ask!(session, policy, set_policy, request)?
        }
        PolicyCommand::Unset { keys, dry_run, .. } => {
            let mut current = ask!(session, policy, get_policy, get)?;
            select(&mut current, keys, |_| true)?;
            let reset =
                |setting: pb::Setting| pb::Setting { value: setting.default_value.clone(), ..setting };
            let request = set(session, 0, current.settings.into_iter().map(reset).collect(), *dry_run);
            ask!(session, policy, set_policy, request)?
        }
        PolicyCommand::Apply { .. } | PolicyCommand::Export => return Err(not_by_key()),
    };
    out.print(
        || json::policy(&document),
        |paint| {
            dry_run_notice(&verb).to_owned()
                + &show::lists::policy(&document, &verb, paint)
                + &warnings(Some(&document))
        },
    )
}

/// Formats the warnings about a change of the policy.
fn warnings(document: Option<&pb::PolicyDocument>) -> String {
    document.iter().flat_map(|document| &document.warnings).map(|text| format!("warning: {text}\n")).collect()
}

/// Returns the error for the subcommands that `policy_file` runs.
fn not_by_key() -> CliError {
    CliError::usage("not a command for single policy keys")
}

fn dry_run_notice(verb: &PolicyCommand) -> &'static str {
    match verb {
        PolicyCommand::Set { dry_run: true, .. } | PolicyCommand::Unset { dry_run: true, .. } => {
            "dry run, nothing was changed; the result would be:\n"
        }
        _ => "",
    }
}

async fn cluster_policy_command(
    session: &mut Session,
    out: &Printer,
    cluster: String,
    verb: &PolicyCommand,
) -> Result<(), CliError> {
    let (request_id, by) = (session.request_id.clone(), session.by.clone());
    let mut request =
        pb::SetClusterPolicyRequest { cluster: cluster.clone(), request_id, by, ..Default::default() };
    let mut document = match verb {
        PolicyCommand::Get { .. } => ask!(
            session,
            policy,
            get_cluster_policy,
            pb::GetClusterPolicyRequest { cluster, stale: session.stale }
        )?,
        PolicyCommand::Set { settings, if_version, dry_run, .. } => {
            request.settings = settings.iter().map(|text| setting(text)).collect::<Result<_, _>>()?;
            (request.version, request.validate_only) = (*if_version, *dry_run);
            ask!(session, policy, set_cluster_policy, request)?
        }
        PolicyCommand::Unset { keys, dry_run, .. } => {
            (request.unset, request.validate_only) = (keys.clone(), *dry_run);
            ask!(session, policy, set_cluster_policy, request)?
        }
        PolicyCommand::Apply { .. } | PolicyCommand::Export => return Err(not_by_key()),
    };
    let (keys, only_changed) = match verb {
        PolicyCommand::Get { keys, changed, .. } => (keys.as_slice(), *changed),
        _ => (&[][..], true),
    };
    let is_overridden =
        |setting: &pb::Setting| document.group_values.iter().any(|group| group.key == setting.key);
    select(document.policy.get_or_insert_default(), keys, |setting| {
        !only_changed || setting.value != setting.default_value || is_overridden(setting)
    })?;
    out.print(
        || json::cluster_policy(&document),
        |paint| {
            dry_run_notice(verb).to_owned()
                + &show::lists::cluster_policy(&document, paint)
                + &warnings(document.policy.as_ref())
        },
    )
}

/// Keeps the settings that are named in `keys` (all, if it is empty) and that `keep` accepts. An unknown key
/// is an error.
fn select(
    document: &mut pb::PolicyDocument,
    keys: &[String],
    keep: impl Fn(&pb::Setting) -> bool,
) -> Result<(), CliError> {
    if let Some(key) = keys.iter().find(|key| !document.settings.iter().any(|s| &s.key == *key)) {
        return Err(unknown_key(key, document));
    }
    document.settings.retain(|setting| (keys.is_empty() || keys.contains(&setting.key)) && keep(setting));
    Ok(())
}

/// Returns the error for an unknown policy key, with similar keys as suggestions.
fn unknown_key(key: &str, document: &pb::PolicyDocument) -> CliError {
    let near = similar_names(key, document.settings.iter().map(|setting| setting.key.clone()));
    let hint = match near.is_empty() {
        true => "`quorate policy get` lists the keys".to_owned(),
        false => format!("did you mean {}?", near.join(", ")),
    };
    CliError::new(EXIT_FAILED, "INVALID_ARGUMENT", format!("unknown policy key `{key}`; {hint}"))
}

/// Parses `KEY=VALUE`.
fn setting(text: &str) -> Result<pb::Setting, CliError> {
    let Some((key, value)) = text.split_once('=') else {
        return Err(CliError::usage(format!("`{text}`: write KEY=VALUE")));
    };
    let value =
        parse_value(key, value).map_err(|why| CliError::usage(format!("policy key `{key}`: {why}")))?;
    Ok(pb::Setting { key: key.to_owned(), value: value.to_string(), default_value: String::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_key_gets_suggestions() {
        let setting = |key: &str| pb::Setting { key: key.into(), ..pb::Setting::default() };
        let document = pb::PolicyDocument {
            settings: vec![setting("silence_ms"), setting("rejoin")],
            ..Default::default()
        };
        let message = |key: &str| unknown_key(key, &document).human();
        assert_eq!(
            message("silense_ms"),
            "refused: unknown policy key `silense_ms`; did you mean silence_ms?"
        );
        assert!(message("zzz").ends_with("`quorate policy get` lists the keys"));
    }

    #[test]
    fn a_value_takes_the_unit_of_its_key() {
        for (text, value) in [
            ("silence_ms=1500", "1500"),
            ("silence_ms=2s", "2000"),
            ("lag_s=1m", "60"),
            ("drain_policy=refuse", "\"refuse\""),
            ("rejoin=false", "false"),
            ("datacenters={\"db1\":\"dc1\"}", "{\"db1\":\"dc1\"}"),
        ] {
            assert_eq!(setting(text).unwrap().value, value, "{text}");
        }
        for (text, why) in [
            ("silence_ms", "KEY=VALUE"),
            ("silence_ms=2parsec", "`silence_ms`: `2parsec` has an unsupported unit"),
            ("lag_s=500ms", "whole seconds"),
        ] {
            assert!(setting(text).unwrap_err().text.contains(why), "{text}");
        }
    }
}
