//! Reads PEM files as they are found: with a NUL at the end (MySQL's own `ca.pem`), with blocks that have lost their line
//! breaks, and concatenated.

use std::{io, path::Path};

use rustls_pki_types::pem::{PemObject as _, SectionKind};

use crate::text_file;

/// Returns the text of a PEM file, with each marker on a line of its own.
pub fn read(file: &Path) -> io::Result<String> {
    text_file::read(file).map(|text| normalize(&text))
}

/// Returns whether a PEM text holds no certificate, key or other block.
pub fn is_empty(text: &str) -> bool {
    <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()).next().is_none()
}

fn normalize(text: &str) -> String {
    // Concatenated files leave these characters in the middle of the text.
    let text = text.replace(['\0', '\u{feff}'], "");
    if text.lines().any(lacks_line_breaks) { restore_line_breaks(&text) } else { text }
}

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";

/// Returns whether a line contains a PEM `BEGIN` marker and other text. That happens when a copy through a
/// form or a variable loses its line breaks, or when a preceding file has no final newline.
fn lacks_line_breaks(line: &str) -> bool {
    line.split_once(BEGIN).is_some_and(|(before, rest)| {
        let after = rest.split_once(DASHES).map_or("", |(_, after)| after);
        !before.trim().is_empty() || !after.trim().is_empty()
    })
}

/// Puts each PEM marker, and each piece of text between markers, on its own line.
fn restore_line_breaks(text: &str) -> String {
    let text = text.replace("\\r", "").replace("\\n", "\n");
    let mut lines = String::new();
    for (n, part) in text.split(DASHES).enumerate() {
        match n % 2 {
            1 => lines.push_str(&format!("{DASHES}{part}{DASHES}\n")),
            _ => part.split_whitespace().for_each(|line| lines.push_str(&format!("{line}\n"))),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenated_files_are_normalized() {
        let one = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        for saved in [
            format!("{one}\0{one}"),
            format!("\u{feff}{one}\u{feff}{one}"),
            format!("{}{one}", one.trim_end()),
        ] {
            assert_eq!(normalize(&saved), one.repeat(2), "{saved:?}");
        }
    }

    #[test]
    fn missing_line_breaks_are_restored() {
        let expected = "-----BEGIN X-----\nAAAA\nBB==\n-----END X-----\n";
        for saved in [
            "-----BEGIN X----- AAAA BB== -----END X-----",
            "-----BEGIN X-----\\nAAAA\\nBB==\\n-----END X-----\\n",
        ] {
            assert_eq!(normalize(saved), expected, "{saved}");
        }
        assert_eq!(normalize(expected), expected);
    }
}
