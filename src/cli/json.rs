//! Converts responses to the JSON of `--json`.
//!
//! The JSON is derived from the protobuf descriptors, so a field that is added to a message appears without a
//! change here. A key is the field's name, an enum value is its lower-case name without the prefix, and an
//! unset field or an empty string is null. Keys are stable, so the tables below list the exceptions
//! to these rules.

use std::{
    collections::{BTreeMap, HashMap},
    sync::LazyLock,
};

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage as _, Value as Field};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use quorate_proto::{POOL, v1 as pb};

/// The package of the messages. The tables below name fields relative to it.
const PACKAGE_PREFIX: &str = "quorate.v1.";

/// Fields whose key differs from their name.
const RENAMED: &[(&str, &str)] = &[
    ("Event.time_unix_ms", "time_ms"),
    ("Operation.JobEnd.took_ms", "ms"),
    ("Operation.started_unix_ms", "started_ms"),
    ("RecoveryRecord.ended_unix_ms", "ended_ms"),
    ("RecoveryRecord.epoch", "primary_epoch"),
    ("RecoveryRecord.started_unix_ms", "started_ms"),
    ("StepRecord.took_ms", "ms"),
    ("Witness.epoch", "primary_epoch"),
];

/// Numbers for which zero means "none", and which are then null.
const ZERO_IS_NULL: &[&str] = &[
    "Changed.log_index",
    "DiscoverResponse.log_index",
    "Event.recovery",
    "GroupStatus.leader",
    "Node.feature_level",
    "Node.state_index",
    "Operation.id",
    "Operation.owner_node",
    "Operation.started_unix_ms",
    "PolicyDocument.log_index",
    "RecoveryRecord.ended_unix_ms",
    "RecoveryRecord.semi_sync_acks",
    "RecoveryRecord.supersedes",
];

/// Strings that stay `""` when they are empty.
const EMPTY_IS_KEPT: &[&str] = &[
    "Acknowledgement.comment",
    "Agreement.text",
    "Considered.address",
    "Considered.why",
    "Event.by",
    "Event.text",
    "Finding.mend",
    "GroupStatus.group",
    "LeftBehind.address",
    "LeftBehind.why",
    "ListErrantResponse.Transaction.statement",
    "ListErrantResponse.Transaction.written_on",
    "Live.gtid_executed",
    "Operation.Job.text",
    "Operation.cluster",
    "Pause.by",
    "Pause.why",
    "PlannedStep.server",
    "PlannedStep.text",
    "ReachedBy.how",
    "ReplicaSign.address",
    "ServerPause.address",
    "ServerRule.address",
    "StandingOrder.text",
    "StepRecord.server",
    "Switch.by",
    "Witness.class",
];

/// The deepest nesting of a topology tree. Deeper members are listed beside their source.
const LEVELS_MAX: u32 = 60;

/// A message of `quorate.v1` that can be printed as JSON.
pub trait JsonMessage: prost::Message {
    /// The message's name within the package.
    const NAME: &'static str;
}

macro_rules! json_messages {
    ($($name:ident),*) => {
        $(impl JsonMessage for pb::$name {
            const NAME: &'static str = stringify!($name);
        })*
    };
}

json_messages! {
    AcknowledgeResponse, Assessment, Changed, CheckResponse, Cluster, ClusterCredentials, ClusterSummary, DiscoverResponse, Drill, Event, ExplainResponse, GroupStatus,
    InitResponse, ListErrantResponse, NodesChanged, Observation, Operation, Plan, PolicyDocument, Problem, RecoveryContext, RecoveryRecord,
    Reseed, Settings, Switch
}

/// Converts a message, with all of its fields.
pub fn derive<M: JsonMessage>(message: &M) -> Value {
    let descriptor = POOL.get_message_by_name(&format!("{PACKAGE_PREFIX}{}", M::NAME));
    let descriptor = descriptor.expect("a generated type has the name of its message");
    let decoded = DynamicMessage::decode(descriptor, message.encode_to_vec().as_slice());
    convert_message(&decoded.expect("a message matches its own descriptor"))
}

/// Formats a value with indentation and a final newline.
pub(crate) fn pretty(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("a value has only strings as keys") + "\n"
}

/// An array whose items are built one at a time while it is written, so that a large fleet's stay in the CPU's cache.
pub(crate) struct Streamed<I>(pub I);

impl<I: Iterator<Item = Value> + Clone> Serialize for Streamed<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

/// Converts a list of messages to an array.
pub(crate) fn derive_all<M: JsonMessage>(messages: &[M]) -> Value {
    messages.iter().map(derive).collect()
}

/// How one field of a message appears in JSON.
struct Column {
    field: FieldDescriptor,
    key: String,
    default_is_null: bool,
}

impl Column {
    fn new(field: FieldDescriptor) -> Self {
        let name = field.full_name().trim_start_matches(PACKAGE_PREFIX);
        let key = RENAMED.iter().find(|(renamed, _)| *renamed == name).map_or(field.name(), |(_, key)| key);
        let is_string = field.kind() == Kind::String && !field.is_list();
        let default_is_null = field.supports_presence()
            || ZERO_IS_NULL.contains(&name)
            || is_string && !EMPTY_IS_KEPT.contains(&name);
        Self { key: key.to_owned(), default_is_null, field }
    }
}

/// The fields of each message. A large fleet's status has a million values, so the tables are searched only once.
static COLUMNS: LazyLock<HashMap<String, Vec<Column>>> = LazyLock::new(|| {
    let messages = POOL.all_messages();
    messages
        .map(|message| (message.full_name().to_owned(), message.fields().map(Column::new).collect()))
        .collect()
});

fn convert_message(message: &DynamicMessage) -> Value {
    let entry = |Column { field, key, default_is_null }: &Column| {
        let value = match *default_is_null && !message.has_field(field) {
            true => Value::Null,
            false => convert_value(&message.get_field(field), &field.kind()),
        };
        (key.clone(), value)
    };
    Value::Object(COLUMNS[message.descriptor().full_name()].iter().map(entry).collect())
}

fn convert_value(value: &Field, kind: &Kind) -> Value {
    match value {
        Field::Bool(flag) => json!(flag),
        Field::I32(number) => json!(number),
        Field::I64(number) => json!(number),
        Field::U32(number) => json!(number),
        Field::U64(number) => json!(number),
        Field::F32(number) => json!(number),
        Field::F64(number) => json!(number),
        Field::String(text) => json!(text),
        Field::Bytes(bytes) => json!(bytes.as_ref()),
        Field::EnumNumber(number) => kind.as_enum().map_or(Value::Null, |values| {
            // Every enum starts with PREFIX_UNSPECIFIED, which also stands for a value from a newer node.
            let unspecified = values.default_value();
            let value = values.get_value(*number).unwrap_or_else(|| unspecified.clone());
            enum_name(value.name(), unspecified.name().trim_end_matches("UNSPECIFIED")).into()
        }),
        Field::Message(message) => convert_message(message),
        Field::List(items) => items.iter().map(|item| convert_value(item, kind)).collect(),
        Field::Map(entries) => {
            let kind = kind.as_message().map_or(Kind::String, |entry| entry.map_entry_value_field().kind());
            let entries = entries.iter().map(|(key, value)| {
                let key = match convert_value(&key.clone().into(), &Kind::String) {
                    Value::String(text) => text,
                    number => number.to_string(),
                };
                (key, convert_value(value, &kind))
            });
            json!(entries.collect::<BTreeMap<_, _>>())
        }
    }
}

/// Returns the name of an enum value in lower case and without its prefix.
pub(crate) fn enum_name(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_ascii_lowercase()
}

/// Returns `failover`, `forced` or `switchover`.
pub fn kind_name(kind: pb::Kind) -> String {
    enum_name(kind.as_str_name(), "KIND_")
}

/// Returns `running`, `succeeded`, `failed` or `cancelled`.
pub fn state_name(state: pb::RecoveryState) -> String {
    enum_name(state.as_str_name(), "RECOVERY_STATE_")
}

/// Converts a cluster. Its members are nested under `tree`, each with its own `replicas`.
pub fn cluster(cluster: &pb::Cluster) -> Value {
    let mut value = derive(cluster);
    let Some(Value::Array(members)) = value.as_object_mut().and_then(|object| object.remove("members"))
    else {
        return value;
    };
    let depths = cluster.members.iter().map(|member| member.depth);
    value["tree"] = nest(&mut depths.zip(members).peekable(), 0, 0);
    value
}

/// Takes the members at `min_depth` or deeper from the front of a depth-first list, and nests them.
fn nest(
    members: &mut std::iter::Peekable<impl Iterator<Item = (u32, Value)>>,
    min_depth: u32,
    level: u32,
) -> Value {
    let mut siblings = Vec::new();
    while let Some((depth, mut member)) = members.next_if(|(depth, _)| *depth >= min_depth) {
        member["replicas"] = match level < LEVELS_MAX {
            true => nest(members, depth.saturating_add(1), level + 1),
            false => json!([]),
        };
        siblings.push(member);
    }
    Value::Array(siblings)
}

/// Converts the failures that were recorded in observe mode. `after_ms` is null until a failure has ended.
pub fn observations(list: &[pb::Observation]) -> Value {
    let convert = |observation: &pb::Observation| {
        let mut value = derive(observation);
        value["after_ms"] = observation.ended.then_some(observation.after_ms).into();
        value
    };
    json!({"observations": list.iter().map(convert).collect::<Value>()})
}

/// Converts the policy. `settings` and `defaults` are objects by key, and their values are JSON rather than
/// strings of JSON.
pub fn policy(document: &pb::PolicyDocument) -> Value {
    let by_key = |text_of: fn(&pb::Setting) -> &str| {
        let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text));
        let entries = document.settings.iter().map(|setting| (setting.key.clone(), parse(text_of(setting))));
        Value::Object(entries.collect::<Map<_, _>>())
    };
    let mut value = derive(document);
    value["settings"] = by_key(|setting| &setting.value);
    value["defaults"] = by_key(|setting| &setting.default_value);
    value
}

/// Converts the policy in force for one cluster, and lists the keys that the cluster overrides.
pub fn cluster_policy(document: &pb::ClusterPolicyDocument) -> Value {
    let mut value = policy(&document.policy.clone().unwrap_or_default());
    value["cluster"] = document.cluster.clone().into();
    value["overrides"] = document.group_values.iter().map(|setting| setting.key.clone()).collect();
    value
}

pub fn recovery(record: &pb::RecoveryRecord) -> Value {
    derive(record)
}

pub fn operation(operation: &pb::Operation) -> Value {
    derive(operation)
}

pub fn operations(operations: &[pb::Operation]) -> Value {
    derive_all(operations)
}

#[cfg(test)]
mod tests {
    use prost_reflect::{MapKey, MessageDescriptor};

    use super::*;

    fn descriptor(name: &str) -> MessageDescriptor {
        POOL.get_message_by_name(&format!("{PACKAGE_PREFIX}{name}"))
            .unwrap_or_else(|| panic!("no message {name}"))
    }

    /// Returns a message in which every field, at any depth, has a value other than its default.
    fn filled(descriptor: &MessageDescriptor) -> DynamicMessage {
        let sample = |kind: Kind| match kind {
            Kind::Message(inner) => Field::Message(filled(&inner)),
            Kind::Enum(_) => Field::EnumNumber(1),
            Kind::String => Field::String("x".into()),
            Kind::Bool => Field::Bool(true),
            Kind::Uint32 => Field::U32(7),
            Kind::Uint64 => Field::U64(7),
            other => panic!("add a sample value for {other:?}"),
        };
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields() {
            let value = match field.kind() {
                Kind::Message(entry) if field.is_map() => Field::Map(
                    [(MapKey::String("k".into()), sample(entry.map_entry_value_field().kind()))].into(),
                ),
                kind if field.is_list() => Field::List(vec![sample(kind)]),
                kind => sample(kind),
            };
            message.set_field(&field, value);
        }
        message
    }

    /// Returns the fields of a filled message that are missing or null in its JSON.
    fn missing(descriptor: &MessageDescriptor, json: &Value) -> Vec<String> {
        let check = |field: FieldDescriptor| {
            let Column { field, key, .. } = Column::new(field);
            let key = if field.full_name() == "quorate.v1.Cluster.members" { "tree" } else { &key };
            let value = if field.is_list() { &json[key][0] } else { &json[key] };
            match field.kind() {
                _ if value.is_null() => vec![field.full_name().to_owned()],
                Kind::Message(inner) if !field.is_map() => missing(&inner, value),
                _ => Vec::new(),
            }
        };
        descriptor.fields().flat_map(check).collect()
    }

    fn missing_from<M: JsonMessage + Default>(convert: impl Fn(&M) -> Value) -> Vec<String> {
        let descriptor = descriptor(M::NAME);
        missing(&descriptor, &convert(&filled(&descriptor).transcode_to::<M>().unwrap()))
    }

    #[test]
    fn no_field_of_a_response_is_left_out() {
        let missing = [
            missing_from(cluster),
            missing_from(|one: &pb::Observation| {
                observations(std::slice::from_ref(one))["observations"][0].take()
            }),
            missing_from(derive::<pb::AcknowledgeResponse>),
            missing_from(derive::<pb::Changed>),
            missing_from(derive::<pb::CheckResponse>),
            missing_from(derive::<pb::ClusterSummary>),
            missing_from(derive::<pb::DiscoverResponse>),
            missing_from(derive::<pb::Event>),
            missing_from(derive::<pb::ExplainResponse>),
            missing_from(derive::<pb::InitResponse>),
            missing_from(derive::<pb::ListErrantResponse>),
            missing_from(derive::<pb::NodesChanged>),
            missing_from(derive::<pb::Operation>),
            missing_from(derive::<pb::RecoveryRecord>),
            missing_from(derive::<pb::Settings>),
        ];
        assert_eq!(missing.concat(), [""; 0]);
    }

    #[test]
    fn a_field_that_is_left_out_is_detected() {
        let without_uptime = |message: &pb::Cluster| {
            let mut value = cluster(message);
            value["tree"][0]["live"].as_object_mut().unwrap().remove("uptime_s");
            value
        };
        assert_eq!(missing_from(without_uptime), ["quorate.v1.Live.uptime_s"]);
    }

    #[test]
    fn the_exceptions_name_existing_fields() {
        let renamed = RENAMED.iter().map(|(name, _)| name);
        for name in renamed.chain(ZERO_IS_NULL).chain(EMPTY_IS_KEPT) {
            let (message, field) = name.rsplit_once('.').unwrap();
            assert!(descriptor(message).get_field_by_name(field).is_some(), "{name}");
        }
    }

    #[test]
    fn unknown_values_are_null_and_known_zeros_are_kept() {
        let live = pb::Live { lag_s: Some(0), super_read_only: Some(false), ..Default::default() };
        let member = pb::Member { live: Some(live), role: 99, ..Default::default() };
        let value = cluster(&pb::Cluster { members: vec![member], ..Default::default() });
        let (member, live) = (&value["tree"][0], &value["tree"][0]["live"]);
        assert_eq!(
            json!([
                live["lag_s"],
                live["super_read_only"],
                live["offline_mode"],
                live["receiver"],
                live["gtid_executed"]
            ]),
            json!([0, false, null, null, ""])
        );
        assert_eq!(
            json!([member["role"], member["downtime"], member["tags"]]),
            json!(["unspecified", null, {}])
        );
    }
}
