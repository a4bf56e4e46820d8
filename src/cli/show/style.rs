//! Terminal colours, and the escaping of all other control characters.

use std::borrow::Cow;

use unicode_width::UnicodeWidthStr as _;

use quorate_model::text::is_printable;

/// The SGR codes that [`Style`] emits.
const CODES: [&str; 6] = ["0", "1", "2", "31", "32", "33"];

/// Applies colours to text if the flag is set, and otherwise leaves text unchanged.
#[derive(Debug, Clone, Copy)]
pub struct Style(pub bool);

impl Style {
    fn with(self, code: &str, text: &str) -> String {
        if self.0 { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Green, for a healthy state.
    pub fn good(self, text: &str) -> String {
        self.with("32", text)
    }

    /// Yellow, for a warning.
    pub fn warn(self, text: &str) -> String {
        self.with("33", text)
    }

    /// Red, for a failure.
    pub fn bad(self, text: &str) -> String {
        self.with("31", text)
    }

    /// Bold, for the subject of a line.
    pub fn bold(self, text: &str) -> String {
        self.with("1", text)
    }

    /// Dim, for secondary details.
    pub(crate) fn dim(self, text: &str) -> String {
        self.with("2", text)
    }

    /// Colours `text` according to a problem's severity.
    pub fn severity(self, severity: &str, text: &str) -> String {
        match severity {
            "critical" => self.bad(text),
            "warning" => self.warn(text),
            _ => text.to_owned(),
        }
    }
}

/// Returns the number of terminal columns that `text` occupies, ignoring colour codes.
pub fn width(text: &str) -> usize {
    let mut parts = text.split('\x1b');
    let before_colours = parts.next().unwrap_or_default().width();
    let after_code = |part: &str| part.split_once('m').map_or(0, |(_, visible)| visible.width());
    before_colours + parts.map(after_code).sum::<usize>()
}

/// Escapes control characters, so that names, errors and comments from elsewhere cannot manipulate the
/// terminal. Uses JSON's escapes if `json` is set, and Rust's otherwise. Newlines are kept, and so are the
/// colours of [`Style`] in text output.
pub fn sanitize(text: &str, json: bool) -> Cow<'_, str> {
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.bytes().position(|byte| !matches!(byte, b' '..=b'~' | b'\n')) {
        let (plain, unusual) = rest.split_at(at);
        out.push_str(plain);
        let mut chars = unusual.chars();
        let (c, after) = (chars.next().unwrap_or_default(), chars.as_str());
        let colour = |code| Some((code, after.strip_prefix('[')?.strip_prefix(code)?.strip_prefix('m')?));
        rest = match c {
            '\x1b' if !json && let Some((code, remainder)) = CODES.iter().find_map(colour) => {
                out.push_str(&format!("\x1b[{code}m"));
                remainder
            }
            _ if is_printable(c) => {
                out.push(c);
                after
            }
            _ if json => {
                out.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
                after
            }
            _ => {
                out.extend(c.escape_default());
                after
            }
        };
    }
    if out.is_empty() { rest.into() } else { (out + rest).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn width_counts_terminal_columns() {
        assert_eq!(["db1", "東京", "e\u{301}", &Style(true).bad("東京 dc")].map(width), [3, 4, 1, 7]);
    }

    #[test]
    fn control_characters_other_than_colours_and_newlines_are_escaped() {
        let painted = format!("{} x\n{}", Style(true).bad("dead"), Style(true).bold("db1"));
        assert_eq!(sanitize(&painted, false), painted);
        assert_eq!(
            sanitize("a\x1b[2Jb\x1b]0;title\x07\r\x1b[8m", false),
            "a\\u{1b}[2Jb\\u{1b}]0;title\\u{7}\\r\\u{1b}[8m"
        );
        assert_eq!(sanitize("\u{9b}2J\u{202e}", false), "\\u{9b}2J\\u{202e}");
        let json = serde_json::json!({ "text": "\x1b[31m \u{9b} \u{202e} \u{e0041} ä" });
        let printed = sanitize(&format!("{json:#}"), true).into_owned();
        assert!(printed.chars().all(|c| c == '\n' || is_printable(c)), "{printed}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap(), json);
    }
}
