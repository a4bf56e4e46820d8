//! Removes tokens from text that other programs produce, before it reaches a problem, an event or a log.

use base64::{Engine as _, prelude::BASE64_STANDARD};

const REDACTED: &str = "***";
/// Shorter pieces of a secret are too common in ordinary text to be replaced.
const PIECE_MIN: usize = 4;
/// The length from which a word in a request's body is taken for a key.
const KEY_MIN: usize = 20;

/// The secret parts of a request, which a server may quote in its response.
#[derive(Default)]
pub struct Secrets(Vec<String>);

fn alphanumeric_runs(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric())
}

impl Secrets {
    /// Adds a secret. Its alphanumeric runs are added too, because a server may quote it with other escapes.
    pub fn add(&mut self, secret: &str) {
        let pieces = alphanumeric_runs(secret).chain([secret]);
        self.0.extend(pieces.filter(|piece| piece.len() >= PIECE_MIN).map(str::to_owned));
    }

    /// Adds `NAME:PASSWORD`, in plain text and as basic authentication encodes it.
    pub fn add_login(&mut self, login: &str) {
        self.add(login.split_once(':').map_or(login, |(_, password)| password));
        self.add(&BASE64_STANDARD.encode(login));
    }

    /// Adds everything in a URL except its scheme, host and port.
    pub fn add_url(&mut self, url: &str) {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        let (authority, path) = rest.split_once(['/', '?']).unwrap_or((rest, ""));
        if let Some((login, _)) = authority.rsplit_once('@') {
            self.add_login(login);
        }
        self.add(path);
        // The text after a percent escape, as a server quotes it after decoding.
        path.split('%').skip(1).filter_map(|escaped| escaped.get(2..)).for_each(|rest| self.add(rest));
    }

    /// Adds the long words of a body, such as PagerDuty's routing key.
    pub fn add_keys_in(&mut self, body: &str) {
        self.0.extend(alphanumeric_runs(body).filter(|word| word.len() >= KEY_MIN).map(str::to_owned));
    }

    /// Returns the text without these secrets, and with its URLs [reduced to their hosts](hide_urls).
    pub fn redact(&self, text: &str) -> String {
        let mut secrets: Vec<&str> = self.0.iter().map(String::as_str).collect();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets.into_iter().fold(hide_urls(text), |text, secret| text.replace(secret, REDACTED))
    }
}

/// Returns the text with each URL reduced to its scheme, host and port.
pub fn hide_urls(text: &str) -> String {
    let (mut shown, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || "\"'`<>".contains(c)).unwrap_or(after.len());
        let url = &after[..end];
        let (authority, path) = url.split_once(['/', '?', '#']).unwrap_or((url, ""));
        let host = authority.rsplit('@').next().unwrap_or_default();
        shown.push_str(&format!("{before}://{host}"));
        if !path.is_empty() {
            shown.push_str(&format!("/{REDACTED}"));
        }
        rest = &after[end..];
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_host_of_a_url_is_shown() {
        let text = "curl: 404 from 'https://me:pw@chat.example:8443/T0/s3cret?x=1' and http://b.example";
        assert_eq!(hide_urls(text), "curl: 404 from 'https://chat.example:8443/***' and http://b.example");
    }

    #[test]
    fn a_quoted_token_is_redacted_whatever_its_escapes() {
        let mut secrets = Secrets::default();
        secrets.add_url("https://me:hunter2@chat.example/in/s3cret?sig=abcd%2Fefgh");
        let shown = secrets.redact(r"Cannot POST \/in\/s3cret?sig=abcd/efgh as me:hunter2");
        assert_eq!(shown, r"Cannot POST \/in\/***?sig=***/*** as me:***");
    }
}
