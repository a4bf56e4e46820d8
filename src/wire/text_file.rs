//! Reads every text file that people write. A file is in UTF-8, or in UTF-16 with a byte order mark, and may have any line
//! ends.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use encoding_rs::UTF_8;

/// The size of the largest file.
const BYTES_MAX: u64 = 8 << 20;

/// Returns a file's text, with `\n` for its line ends.
pub fn read(file: &Path) -> io::Result<String> {
    read_from(File::open(file)?)
}

/// Like [`read`], and reads standard input for `-`.
pub fn read_or_stdin(file: &Path) -> io::Result<String> {
    if file == Path::new("-") { read_from(io::stdin()) } else { read(file) }
}

/// Returns the secret in a file: its first line that is not blank, without the whitespace around it. It is empty if there
/// is no such line.
pub fn read_secret(file: &Path) -> io::Result<String> {
    secret(&read(file)?)
}

fn read_from(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        let why = format!("it is larger than {} MiB", BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    match text.lines().position(|line| is_malformed && line.contains(char::REPLACEMENT_CHARACTER)) {
        Some(at) => {
            Err(invalid(format!("line {} is not valid {}; save the file as UTF-8", at + 1, encoding.name())))
        }
        None => Ok(text),
    }
}

fn secret(text: &str) -> io::Result<String> {
    let mut lines = text.trim_end_matches('\0').lines().map(str::trim);
    let line = lines.find(|line| !line.is_empty()).unwrap_or_default();
    match line.contains('\0') {
        true => Err(invalid("it has NUL bytes; save the file as UTF-8".to_owned())),
        false => Ok(line.to_owned()),
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn the_encoding_and_the_line_ends_do_not_change_the_text() {
        for line_end in ["\n", "\r\n", "\r"] {
            let text = "Zürich\n\nb\n".replace('\n', line_end);
            let marked = format!("\u{feff}{text}");
            let wide = [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)];
            for bytes in [text.into_bytes(), marked.into_bytes()].into_iter().chain(wide) {
                assert_eq!(read_from(&bytes[..]).unwrap(), "Zürich\n\nb\n", "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        let why = read_from(&b"a\rp\xe4ss"[..]).unwrap_err().to_string();
        assert_eq!(why, "line 2 is not valid UTF-8; save the file as UTF-8");
        assert!(read_from(&b"\xff\xfea\0b"[..]).unwrap_err().to_string().contains("UTF-16LE"));
    }

    #[test]
    fn an_endless_file_is_refused() {
        assert_eq!(read(Path::new("/dev/zero")).unwrap_err().to_string(), "it is larger than 8 MiB");
    }

    #[test]
    fn a_secret_is_read_whole_or_not_at_all() {
        for text in ["s3cret", " s3cret \n\n", "\n\ns3cret\0", "s3cret\nwhat it is for\n"] {
            assert_eq!(secret(text).unwrap(), "s3cret", "{text:?}");
        }
        assert_eq!(secret(" \n").unwrap(), "");
        let unmarked = read_from(&utf16("s3cret\n", u16::to_le_bytes)[..]).unwrap();
        assert!(secret(&unmarked).unwrap_err().to_string().contains("UTF-8"));
    }
}
