//! Converts API messages to and from JSON, using the protobuf descriptors. Fields keep their `.proto` names,
//! 64-bit integers are JSON numbers, default values are written, and absent optional fields are omitted.

use prost_reflect::{
    DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Map, Value};

use quorate_model::suggest::similar_names;
use quorate_proto::{Effect, POOL};

/// The protobuf package of the client API.
const PACKAGE: &str = "quorate.v1";

/// Looks up a method by service name and method name. The error suggests similar names.
pub fn method(service: &str, method: &str) -> Result<MethodDescriptor, String> {
    let services = || POOL.services().filter(|s| s.package_name() == PACKAGE);
    let Some(found) = services().find(|s| s.name() == service) else {
        return Err(unknown_name_message(
            &format!("service `{service}`"),
            service,
            services().map(|s| s.name().to_owned()),
        ));
    };
    let Some(found) = found.methods().find(|m| m.name() == method) else {
        let names = found.methods().map(|m| m.name().to_owned());
        return Err(unknown_name_message(&format!("method `{method}` in {service}"), method, names));
    };
    Ok(found)
}

fn unknown_name_message(what: &str, name: &str, known: impl Iterator<Item = String>) -> String {
    let known: Vec<String> = known.collect();
    let suggestions = match similar_names(name, known.iter().cloned()) {
        suggestions if suggestions.is_empty() => known,
        suggestions => suggestions,
    };
    format!("there is no {what}; expected one of: {}", suggestions.join(", "))
}

/// Returns the gRPC path of a method.
pub fn path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// Returns whether a method is read-only.
pub fn is_read_only(method: &MethodDescriptor) -> bool {
    Effect::of(&path(method)) == Some(Effect::Read)
}

/// Parses a request from the body of a POST. An empty body is a message with default values.
pub fn read(message: MessageDescriptor, body: &[u8]) -> Result<DynamicMessage, String> {
    if body.trim_ascii().is_empty() {
        return Ok(DynamicMessage::new(message));
    }
    let mut json = serde_json::Deserializer::from_slice(body);
    let read = DynamicMessage::deserialize_with_options(message, &mut json, &DeserializeOptions::new());
    let read = read.and_then(|read| json.end().map(|()| read));
    read.map_err(|error| format!("the body is not a valid request for this method: {error}"))
}

/// Parses a request from query parameters: `name=value` or `outer.inner=value`. A repeated field is given by
/// repeating its name.
pub(crate) fn read_query(
    message: MessageDescriptor,
    pairs: &[(String, String)],
) -> Result<DynamicMessage, String> {
    let mut fields = Map::new();
    for (name, text) in pairs {
        insert_field(&mut fields, &message, name, text).map_err(|why| format!("`{name}`: {why}"))?;
    }
    let read =
        DynamicMessage::deserialize_with_options(message, Value::Object(fields), &DeserializeOptions::new());
    read.map_err(|error| error.to_string())
}

fn insert_field(
    into: &mut Map<String, Value>,
    descriptor: &MessageDescriptor,
    name: &str,
    text: &str,
) -> Result<(), String> {
    let (name, inner) = name.split_once('.').map_or((name, None), |(name, inner)| (name, Some(inner)));
    let field = descriptor.get_field_by_name(name).ok_or_else(|| {
        let known = descriptor.fields().map(|field| field.name().to_owned());
        unknown_name_message(&format!("field `{name}`"), name, known)
    })?;
    match (field.kind(), inner) {
        (Kind::Message(message), Some(inner)) if !field.is_list() && !field.is_map() => {
            match into.entry(name).or_insert_with(|| Value::Object(Map::new())) {
                Value::Object(fields) => insert_field(fields, &message, inner, text),
                _ => Err("is given twice".to_owned()),
            }
        }
        (Kind::Message(_), _) => {
            Err("cannot be given in a query string; send it as JSON with POST".to_owned())
        }
        (_, Some(_)) => Err("has no nested fields".to_owned()),
        (kind, None) => {
            let value = parse_scalar(&kind, text)?;
            if field.is_list() {
                match into.entry(name).or_insert_with(|| Value::Array(Vec::new())) {
                    Value::Array(list) => list.push(value),
                    _ => return Err("is given twice".to_owned()),
                }
            } else if into.insert(name.to_owned(), value).is_some() {
                return Err("is given twice".to_owned());
            }
            Ok(())
        }
    }
}

fn parse_scalar(kind: &Kind, text: &str) -> Result<Value, String> {
    match (kind, text) {
        (Kind::Bool, "true" | "1" | "") => Ok(Value::Bool(true)),
        (Kind::Bool, "false" | "0") => Ok(Value::Bool(false)),
        (Kind::Bool, _) => Err("must be true or false".to_owned()),
        (Kind::String | Kind::Bytes | Kind::Enum(_), _) => Ok(Value::String(text.to_owned())),
        _ => text.parse().map(Value::Number).map_err(|_| "must be a number".to_owned()),
    }
}

/// Serializes a response.
pub fn write(message: &DynamicMessage) -> Vec<u8> {
    let mut json = Vec::new();
    let options = SerializeOptions::new()
        .stringify_64_bit_integers(false)
        .use_proto_field_name(true)
        .skip_default_fields(false);
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut json), &options)
        .expect("serializing an API message to memory cannot fail");
    json
}
