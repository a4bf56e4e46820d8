//! Tolerant reading of text and PEM files. It accepts a byte-order mark, UTF-16, trailing NUL bytes (as in
//! MySQL's own `ca.pem`), PEM blocks that have lost their line breaks, and concatenations of such files.

use std::{fs, io, path::Path};

/// Reads a file and normalizes its content with [`normalize`].
pub fn read(file: &Path) -> io::Result<Vec<u8>> {
    fs::read(file).map(normalize)
}

/// Converts UTF-16 to UTF-8, removes byte-order marks and trailing NUL bytes, and restores the line breaks of
/// PEM blocks.
pub fn normalize(bytes: Vec<u8>) -> Vec<u8> {
    let from_utf16 = |to_unit: fn([u8; 2]) -> u16| {
        let (pairs, _) = bytes[2..].as_chunks::<2>();
        String::from_utf16_lossy(&pairs.iter().map(|pair| to_unit(*pair)).collect::<Vec<_>>()).into_bytes()
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => from_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => from_utf16(u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, ..] => bytes[3..].to_vec(),
        _ => bytes,
    };
    let end = text.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    match std::str::from_utf8(&text[..end]) {
        Ok(text) if text.contains(BEGIN) => {
            // Concatenated files leave these characters in the middle of the text.
            let text = text.replace(['\0', '\u{feff}'], "");
            if text.lines().any(lacks_line_breaks) { restore_line_breaks(&text) } else { text }.into_bytes()
        }
        _ => text[..end].to_vec(),
    }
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
    fn byte_order_marks_utf16_and_trailing_nul_are_normalized() {
        let text = "-----BEGIN X-----\n";
        let utf16 =
            |to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>();
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &utf16(u16::to_le_bytes)[..]].concat(),
            [b"\xfe\xff", &utf16(u16::to_be_bytes)[..]].concat(),
            [text.as_bytes(), b"\0"].concat(),
        ] {
            assert_eq!(normalize(saved), text.as_bytes());
        }
        assert_eq!(normalize(Vec::new()), b"");
    }

    #[test]
    fn concatenated_files_are_normalized() {
        let one = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        for saved in [
            format!("{one}\0{one}"),
            format!("\u{feff}{one}\u{feff}{one}"),
            format!("{}{one}", one.trim_end()),
        ] {
            assert_eq!(normalize(saved.clone().into()), one.repeat(2).as_bytes(), "{saved:?}");
        }
    }

    #[test]
    fn missing_line_breaks_are_restored() {
        let expected = "-----BEGIN X-----\nAAAA\nBB==\n-----END X-----\n";
        for saved in [
            "-----BEGIN X----- AAAA BB== -----END X-----",
            "-----BEGIN X-----\\nAAAA\\nBB==\\n-----END X-----\\n",
        ] {
            assert_eq!(normalize(saved.into()), expected.as_bytes(), "{saved}");
        }
        assert_eq!(normalize(expected.into()), expected.as_bytes());
    }
}
