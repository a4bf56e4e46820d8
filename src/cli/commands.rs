//! Runs the client subcommands. Each builds a request, calls a node and prints the response.

mod arrange;
mod check;
mod credentials;
mod discover;
mod drill;
mod events;
mod follow;
mod import;
pub(crate) mod init;
mod manpages;
mod nodes;
mod operate;
mod pages;
mod policy_file;
mod reseed;
mod settings;
mod status;
mod support_bundle;

use tonic::transport::Channel;

use self::pages::Listing;
use super::{
    Printer,
    args::{Cli, Command, ImportCommand, PageArgs, PolicyCommand},
    connect::Session,
    error::{CliError, EXIT_FAILED},
    json, show,
    show::style::{Style, sanitize},
    write_out,
};
use quorate_model::{guide, suggest::similar_names};
use quorate_orchestrator::pseudo_gtid;
use quorate_proto::v1::{self as pb, recovery_client::RecoveryClient, topology_client::TopologyClient};

/// The largest response that is accepted.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The most cluster names that an error lists.
const NAMES_MAX: usize = 10;

fn topology(channel: Channel) -> TopologyClient<Channel> {
    TopologyClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn recovery(channel: Channel) -> RecoveryClient<Channel> {
    RecoveryClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Calls a gRPC method through the session, which tries each endpoint: `ask!(session, client, method,
/// request)`. With a last argument, the user first confirms the plan, as in [`crate::confirm::after_confirmation`].
macro_rules! ask {
    ($session:expr, $client:expr, $method:ident, $request:expr, $agrees:expr) => {
        $crate::confirm::after_confirmation(
            $session,
            $request,
            |channel, request| async move { $client(channel).$method(request).await },
            $agrees,
        )
        .await
    };
    ($session:expr, $client:expr, $method:ident, $request:expr) => {
        $session
            .call($request, |channel, request| async move { $client(channel).$method(request).await })
            .await
    };
}
pub(super) use ask;

/// Runs a subcommand.
pub async fn run(cli: Cli, out: &Printer) -> Result<(), CliError> {
    match &cli.verb {
        Command::Completions { shell } => return completions(*shell),
        Command::Manpages { dir } => return manpages::run(out, dir),
        Command::Init(args) => return init::run(out, args),
        Command::Certificate(command) => return init::certificate(out, command),
        _ => {}
    }
    if let Command::Explain { what } = &cli.verb
        && let Some((code, text)) = guide::lookup(what)
    {
        return out.print_verbatim(
            || serde_json::json!({"code": code, "text": text}),
            || show::runbook::text(code, text, out.columns, out.paint),
        );
    }
    let mut session = Session::new(&cli.connect)?;
    let session = &mut session;
    match cli.verb {
        Command::Clusters(page) => clusters(session, out, &page).await,
        Command::Status { cluster } => status::run(session, out, cluster).await,
        Command::Topology { cluster, plain, table } => {
            show_topology(session, out, cluster, plain, table).await
        }
        Command::Problems { cluster, page } => problems(session, out, cluster, &page).await,
        Command::Check { target } => check::run(session, out, target).await,
        Command::Explain { what } => explain(session, out, what).await,
        Command::Plan { cluster } => plan(session, out, cluster).await,
        Command::Candidate { cluster } => candidate(session, out, cluster).await,
        Command::Recoveries { cluster, limit, page } => recoveries(session, out, cluster, limit, &page).await,
        Command::Observations { cluster, limit, page } => {
            observations(session, out, cluster, limit, &page).await
        }
        Command::Recovery { id } => one_recovery(session, out, id).await,
        Command::Events(args) => events::run(session, out, args).await,
        Command::Discover { file: Some(file), parallel, credentials, dry_run, .. } => {
            discover::from_file(
                session,
                out,
                &file,
                usize::from(parallel).max(1),
                discover::Options { credentials: credentials.as_deref(), dry_run },
            )
            .await
        }
        Command::Discover { address, alias, credentials, dry_run, .. } => {
            discover::one(
                session,
                out,
                (address, alias),
                discover::Options { credentials: credentials.as_deref(), dry_run },
                false,
            )
            .await
        }
        Command::TakeOver { address, alias, credentials, dry_run } => {
            discover::one(
                session,
                out,
                (address, alias),
                discover::Options { credentials: credentials.as_deref(), dry_run },
                true,
            )
            .await
        }
        Command::Ack { recovery, cluster, comment, .. } => {
            operate::acknowledge(session, out, recovery, cluster, comment).await
        }
        Command::Switchover { cluster, to, dry_run, kill_writers, waive, no_wait } => {
            let request = pb::SwitchoverRequest {
                cluster,
                to: to.unwrap_or_default(),
                kill_writers,
                waive: operate::switchover_waivers(&waive),
                request_id: session.request_id.clone(),
                validate_only: dry_run,
                by: session.by.clone(),
            };
            let response = ask!(session, recovery, switchover, request)?;
            operate::finish(session, out, response, no_wait).await
        }
        Command::Failover { cluster, to, dry_run, waive, no_wait } => {
            let request = pb::FailoverRequest {
                cluster,
                to: to.unwrap_or_default(),
                waive: waive.into_iter().map(|w| operate::waiver(w).into()).collect(),
                request_id: session.request_id.clone(),
                validate_only: dry_run,
                by: session.by.clone(),
            };
            let response = ask!(session, recovery, failover, request).map_err(operate::with_waiver)?;
            operate::finish(session, out, response, no_wait).await
        }
        Command::Credentials { cluster, name: None } => credentials::list(session, out, cluster).await,
        Command::SupportBundle { file } => support_bundle::run(&cli.connect, out, &file).await,
        Command::Drill(args) => drill::run(session, out, args).await,
        Command::Drills(args) => drill::list(session, out, args).await,
        Command::Rewind(args) => reseed::rewind(session, out, args).await,
        Command::Reseed(args) => reseed::run(session, out, args).await,
        Command::Reseeds(args) => reseed::list(session, out, args).await,
        Command::Policy(PolicyCommand::Apply { file, dry_run }) => {
            policy_file::apply(session, out, &file, dry_run).await
        }
        Command::Policy(PolicyCommand::Export) => policy_file::export(session).await,
        Command::Nodes(verb) => nodes::run(session, out, verb).await,
        Command::Serve { .. }
        | Command::Proxy(_)
        | Command::Completions { .. }
        | Command::Manpages { .. }
        | Command::Init(_)
        | Command::Certificate(_) => Err(CliError::usage("not a client command")),
        Command::Import(ImportCommand::Orchestrator(args)) => import::run(session, out, args).await,
        Command::Arrange(verb) => arrange::run(session, out, verb).await,
        other => settings::run(session, out, other).await,
    }
}

fn completions(shell: clap_complete::Shell) -> Result<(), CliError> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut <Cli as clap::CommandFactory>::command(), "quorate", &mut text);
    super::write_out(&String::from_utf8_lossy(&text))
}

/// Prints the clusters that take no writes, unless a script may be reading the table that follows.
async fn headline_on_terminal(
    session: &mut Session,
    out: &Printer,
    cluster: Option<&String>,
) -> Result<(), CliError> {
    match out.columns {
        Some(_) => status::print_interruptions(session, out, cluster).await,
        None => Ok(()),
    }
}

async fn clusters(session: &mut Session, out: &Printer, page: &PageArgs) -> Result<(), CliError> {
    let request = pb::ListClustersRequest {
        servers: out.json,
        stale: session.stale,
        page_size: page.page_size.unwrap_or(0),
        page_token: page.token(),
        ..Default::default()
    };
    let list = ask!(session, topology, list_clusters, request)?;
    // A cluster's summary does not distinguish observe mode from disabled recoveries.
    let settings = match !out.json && list.clusters.iter().any(|cluster| !cluster.recoveries_enabled) {
        true => ask!(
            session,
            settings::operations,
            get_settings,
            pb::GetSettingsRequest { stale: session.stale }
        )?,
        false => pb::Settings::default(),
    };
    let listing = Listing {
        name: "clusters",
        entries: &list.clusters,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    headline_on_terminal(session, out, None).await?;
    listing.print(out, page, json::derive_all, |clusters, paint| {
        show::lists::clusters(clusters, &settings, paint)
    })
}

async fn show_topology(
    session: &mut Session,
    out: &Printer,
    cluster: Option<String>,
    plain: bool,
    table: bool,
) -> Result<(), CliError> {
    let stale = session.stale;
    let cluster = match cluster {
        Some(cluster) => cluster,
        None => only_cluster(session).await?,
    };
    let response = ask!(session, topology, get_cluster, pb::GetClusterRequest { cluster, stale })?;
    let mut has_markers = false;
    if response.members.iter().any(pseudo_gtid::is_by_position) {
        let request = pb::GetClusterPolicyRequest { cluster: response.cluster.clone(), stale };
        let policy = ask!(session, settings::policy, get_cluster_policy, request);
        // Without the policy, the tree only lacks a label.
        has_markers = policy.is_ok_and(pseudo_gtid::are_markers_written);
    }
    if plain {
        let tree = show::tree::members(&response, has_markers, Style(false));
        return write_out(&sanitize(&show::layout::render(&tree, None), false));
    }
    headline_on_terminal(session, out, Some(&response.cluster)).await?;
    out.print(|| json::cluster(&response), |paint| show::tree::cluster(&response, has_markers, table, paint))
}

async fn only_cluster(session: &mut Session) -> Result<String, CliError> {
    let list = ask!(
        session,
        topology,
        list_clusters,
        pb::ListClustersRequest { stale: session.stale, ..Default::default() }
    )?;
    let name = |c: &pb::ClusterSummary| show::cluster_name(&c.alias, &c.cluster).to_owned();
    match list.clusters.as_slice() {
        [one] => Ok(one.cluster.clone()),
        [] => Err(CliError::local("no clusters yet; add one with `quorate discover HOST:PORT`")),
        many => {
            let mut names: Vec<String> = many.iter().take(NAMES_MAX).map(name).collect();
            if many.len() > NAMES_MAX {
                names.push(format!("and {} more (see `quorate clusters`)", many.len() - NAMES_MAX));
            }
            Err(CliError::usage(format!("there are several clusters; name one of: {}", names.join(", "))))
        }
    }
}

async fn problems(
    session: &mut Session,
    out: &Printer,
    cluster: Option<String>,
    page: &PageArgs,
) -> Result<(), CliError> {
    let request = pb::ListProblemsRequest {
        cluster: cluster.clone().unwrap_or_default(),
        stale: session.stale,
        page_size: page.page_size.unwrap_or(0),
        page_token: page.token(),
    };
    let list = ask!(session, topology, list_problems, request)?;
    let listing = Listing {
        name: "problems",
        entries: &list.problems,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    headline_on_terminal(session, out, cluster.as_ref()).await?;
    listing.print(out, page, json::derive_all, show::lists::problems)
}

async fn explain(session: &mut Session, out: &Printer, cluster: String) -> Result<(), CliError> {
    let request = pb::ExplainRequest { cluster: cluster.clone(), stale: session.stale };
    let response =
        ask!(session, recovery, explain, request).map_err(|error| suggest_code(error, &cluster))?;
    status::print_interruptions(session, out, Some(&cluster)).await?;
    out.print(|| json::derive(&response), |paint| show::recovery::explain(&response, paint))
}

/// Adds the problem codes that resemble `word`, if no cluster has that name.
fn suggest_code(mut error: CliError, word: &str) -> CliError {
    let codes = guide::PROBLEMS.lines().filter_map(|line| line.strip_prefix("### ")).map(str::to_lowercase);
    let similar = similar_names(&word.to_lowercase(), codes);
    if error.reason == "NOT_FOUND"
        && let Some((code, _)) = similar.first().and_then(|code| guide::lookup(code))
    {
        error.text += &format!("; did you mean the problem code {code}?");
    }
    error
}

async fn plan(session: &mut Session, out: &Printer, cluster: String) -> Result<(), CliError> {
    let response = ask!(session, recovery, get_plan, pb::GetPlanRequest { cluster, stale: session.stale })?;
    headline_on_terminal(session, out, Some(&response.cluster)).await?;
    out.print(|| json::derive(&response), |paint| show::recovery::plan(&response, paint))
}

async fn candidate(session: &mut Session, out: &Printer, cluster: String) -> Result<(), CliError> {
    let plan = ask!(session, recovery, get_plan, pb::GetPlanRequest { cluster, stale: session.stale })?;
    if plan.new_primary.is_empty() {
        let why: Vec<&str> = plan.blocked_by.iter().map(|refusal| refusal.text.as_str()).collect();
        return Err(CliError::new(EXIT_FAILED, "NO_SAFE_CANDIDATE", why.join("; ")));
    }
    let why = plan.considered.iter().find(|server| server.chosen).map(|server| server.why.as_str());
    out.print(
        || serde_json::json!({"cluster": plan.cluster, "candidate": plan.new_primary, "why": why}),
        |_| format!("{}\n", plan.new_primary),
    )
}

async fn recoveries(
    session: &mut Session,
    out: &Printer,
    cluster: Option<String>,
    limit: u32,
    page: &PageArgs,
) -> Result<(), CliError> {
    let cluster = cluster.unwrap_or_default();
    let (limit, page_token) = (page.page_size.unwrap_or(limit), page.token());
    let request = pb::ListRecoveriesRequest { cluster, limit, before: 0, stale: session.stale, page_token };
    let list = ask!(session, recovery, list_recoveries, request)?;
    let listing = Listing {
        name: "recoveries",
        entries: &list.recoveries,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    listing.print(out, page, json::derive_all, show::recovery::list)
}

async fn observations(
    session: &mut Session,
    out: &Printer,
    cluster: Option<String>,
    limit: u32,
    page: &PageArgs,
) -> Result<(), CliError> {
    let (cluster, stale) = (cluster.unwrap_or_default(), session.stale);
    let (limit, page_token) = (page.page_size.unwrap_or(limit), page.token());
    let request = pb::ListObservationsRequest { cluster, limit, stale, page_token };
    let list = ask!(session, recovery, list_observations, request)?;
    let listing = Listing {
        name: "observations",
        entries: &list.observations,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    listing.print(out, page, json::observations, |list, _| show::lists::observations(list))
}

async fn one_recovery(session: &mut Session, out: &Printer, id: u64) -> Result<(), CliError> {
    let request = pb::GetRecoveryRequest { recovery: id, stale: session.stale };
    let record = ask!(session, recovery, get_recovery, request)?;
    let request = pb::GetRecoveryContextRequest { recovery: id, stale: session.stale };
    let context = ask!(session, recovery, get_recovery_context, request)?;
    let json = || {
        let mut json = json::derive(&record);
        json["context"] = json::derive(&context);
        json
    };
    out.print(json, |paint| show::recovery::details_in(&record, &context, paint))
}
