//! Prints a list, or one page of it together with the token of the next page.

use serde_json::{Value, json};

use crate::{
    Printer,
    args::PageArgs,
    error::CliError,
    show::style::{Style, sanitize},
};

/// The response to a request for a list.
pub struct Listing<'a, T> {
    /// The name of the list, which is also its key in the JSON of a page.
    pub name: &'static str,
    pub entries: &'a [T],
    pub next_page_token: &'a str,
    /// The number of entries on all pages.
    pub total_size: u32,
}

impl<T> Listing<'_, T> {
    /// Prints the entries. If a page was requested, the JSON is an object with the entries and the next token,
    /// and text is followed by that token on standard error.
    pub fn print(
        &self,
        out: &Printer,
        page: &PageArgs,
        as_json: impl FnOnce(&[T]) -> Value,
        as_text: impl FnOnce(&[T], Style) -> String,
    ) -> Result<(), CliError> {
        let Self { name, entries, next_page_token: token, total_size } = *self;
        if page.page_size.is_none() && page.page_token.is_none() {
            return out.print(|| as_json(entries), |paint| as_text(entries, paint));
        }
        let is_continued = !page.token().is_empty();
        let json = || {
            let mut value = match as_json(entries) {
                object @ Value::Object(_) => object,
                list => json!({ name: list }),
            };
            value["next_page_token"] = (!token.is_empty()).then_some(token).into();
            value["total_size"] = total_size.into();
            value
        };
        out.print(json, |paint| match is_continued && entries.is_empty() {
            true => format!("no more {name}\n"),
            false => as_text(entries, paint),
        })?;
        if !out.json && !token.is_empty() {
            let (count, token) = (entries.len(), sanitize(token, false));
            eprintln!("{count} of {total_size} {name}; for the next page, add\n--page-token {token}");
        }
        Ok(())
    }
}
