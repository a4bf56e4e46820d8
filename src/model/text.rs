//! Sanitizes and matches untrusted text, so that it can be stored, logged and shown on a terminal.

mod redact;

pub use self::redact::redact_passwords;

/// Returns at most `max_chars` characters of `text`, followed by ` ...` if it was truncated. Control
/// characters, invisible characters and changes of text direction are escaped, as in `\u{1b}`.
pub fn sanitize_text(text: &str, max_chars: usize) -> String {
    let mut sanitized = String::with_capacity(text.len().min(max_chars));
    for (n, c) in text.chars().enumerate() {
        if n == max_chars {
            sanitized.push_str(" ...");
            break;
        }
        match is_printable(c) {
            true => sanitized.push(c),
            false => sanitized.extend(c.escape_default()),
        }
    }
    sanitized
}

/// Returns a number with its noun, such as `1 cluster` or `2 clusters`.
pub fn count(number: impl std::fmt::Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// Returns whether a character is safe to print: it is neither a control character nor invisible.
pub fn is_printable(c: char) -> bool {
    // Direction marks and invisible characters (Unicode 16, general category Cf), and line and paragraph
    // separators.
    let hidden = matches!(
        c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}'
    );
    !c.is_control() && !hidden
}

/// Returns whether the text is a UUID as servers print it: 36 characters, in either case.
pub fn is_uuid(text: &str) -> bool {
    text.len() == 36
        && text.bytes().enumerate().all(|(i, byte)| match i {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
}

/// Returns whether the text matches a pattern in which `*` is a wildcard.
pub fn matches_wildcard(text: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let (Some(start), Some(end)) = (parts.next(), parts.next_back()) else { return text == pattern };
    let Some(mut left) = text.strip_prefix(start).and_then(|left| left.strip_suffix(end)) else {
        return false;
    };
    parts.all(|part| match left.split_once(part) {
        Some((_, after)) => {
            left = after;
            true
        }
        None => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(sanitize_text("Zugriff verweigert für 'ä'", 99), "Zugriff verweigert für 'ä'");
        assert_eq!(sanitize_text("a\x1b[2J\nb\tc", 99), "a\\u{1b}[2J\\nb\\tc");
        assert_eq!(sanitize_text("\u{9b}2J \u{202e}gnp", 99), "\\u{9b}2J \\u{202e}gnp");
        assert_eq!(sanitize_text("abcdef", 3), "abc ...");
        assert_eq!(sanitize_text("abc", 3), "abc");
    }

    #[test]
    fn uuids_are_recognized() {
        assert!(is_uuid("3E11FA47-71ca-11e1-9e33-c80aa9429562"));
        for text in [
            "",
            "3e11fa47-71ca-11e1-9e33-c80aa942956",
            "3e11fa47x71ca-11e1-9e33-c80aa9429562",
            &"é".repeat(18),
        ] {
            assert!(!is_uuid(text), "{text}");
        }
    }
}
