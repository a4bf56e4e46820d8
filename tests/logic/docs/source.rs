//! Reads the fields and variants of structs and enums, with their doc comments, from the source text.

use std::iter;

use crate::docs::{files, read};

/// A field or a variant.
pub struct Item {
    pub name: String,
    /// The type of a field. Empty for a variant.
    pub type_name: String,
    /// The doc comment on one line, without the default.
    pub description: String,
    /// The default, from `Default X.` at the end of the doc comment.
    pub default: Option<String>,
    /// Whether the key may be omitted.
    pub optional: bool,
}

/// Returns the items of `struct NAME` or `enum NAME`, or nothing if the source has no such type.
pub fn items(source: &str, name: &str) -> Vec<Item> {
    let heads = [format!("pub struct {name} {{\n"), format!("pub enum {name} {{\n")];
    let Some((head, (before, body))) = heads.iter().find_map(|h| Some((h, source.split_once(h.as_str())?)))
    else {
        return vec![];
    };
    let above = before.rsplit("\n\n").next().unwrap_or_default();
    let whole_has_default = above.contains("#[serde(default");
    let (mut found, mut comment, mut attributes) = (Vec::new(), Vec::new(), String::new());
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment.push(text.trim().to_owned());
        } else if line.starts_with('#') {
            attributes.push_str(line);
        } else if let Some(item) = line.strip_suffix(',') {
            let (name, type_name) = item.trim_start_matches("pub ").split_once(": ").unwrap_or((item, ""));
            let (description, default) = split_default(&comment.join(" "));
            let optional =
                whole_has_default || attributes.contains("serde(default") || type_name.starts_with("Option<");
            let renamed = attributes.split_once("rename = \"").and_then(|(_, rest)| rest.split('"').next());
            let name = renamed.unwrap_or(name);
            if !attributes.contains("serde(skip)") {
                found.push(Item {
                    name: name.into(),
                    type_name: type_name.into(),
                    description,
                    default,
                    optional,
                });
            }
            comment.clear();
            attributes.clear();
        }
    }
    assert!(!found.is_empty(), "no items were found in {head}");
    found
}

fn split_default(comment: &str) -> (String, Option<String>) {
    match comment.rsplit_once("Default ") {
        Some((description, default)) => {
            let description = description.trim().trim_end_matches('.').to_owned();
            (description, Some(default.trim().trim_end_matches('.').to_owned()))
        }
        None => (comment.trim().trim_end_matches('.').to_owned(), None),
    }
}

/// Converts a name such as `NextCandidate` to `next_candidate`.
fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(letter.to_lowercase());
    }
    text
}

/// Returns the serialized name and the description of each variant of an enum in `source` or in `src/model`.
/// Returns nothing for any other type.
pub fn variants(source: &str, type_name: &str) -> Vec<(String, String)> {
    let head = format!("pub enum {type_name} {{\n");
    let models = files("src/model", ".rs").into_iter().map(read);
    let defined = iter::once(source.to_owned()).chain(models).find(|text| text.contains(&head));
    let variants = defined.map(|text| items(&text, type_name)).unwrap_or_default();
    variants.into_iter().map(|variant| (snake_case(&variant.name), variant.description)).collect()
}
