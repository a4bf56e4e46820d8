//! Loading of passwords, and a type that keeps them out of all output.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use super::{ConfigError, ConfigSource};
use quorate_wire::text_file;

/// A password. Only [`Secret::reveal`] returns its text. Formatting and serialization produce `***`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the password itself.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl serde::Serialize for Secret {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("***")
    }
}

/// Returns the first line of a file that is not empty, without surrounding whitespace.
pub(super) fn first_line(
    source: &ConfigSource<'_>,
    key: &str,
    path: &Path,
    what: &str,
) -> Result<String, ConfigError> {
    let line = source.read(key, path, text_file::read_secret)?;
    if line.is_empty() { Err(source.invalid(key, format!("names an empty {what}"))) } else { Ok(line) }
}

/// Reads a password from the file or the environment variable configured in `section`. Exactly one of them
/// must be set. Surrounding whitespace and empty lines are not part of the password.
pub(super) fn load(
    source: &ConfigSource<'_>,
    section: &str,
    file: &Option<PathBuf>,
    variable: &Option<String>,
) -> Result<Secret, ConfigError> {
    let (file_key, env_key) = (format!("{section}.password_file"), format!("{section}.password_env"));
    let (key, text) = match (file, variable) {
        (Some(path), None) => return first_line(source, &file_key, path, "password").map(Secret::new),
        // The error omits the variable's name, because a user may have put the password itself in this key.
        (None, Some(name)) => {
            let what = "names an environment variable that is not set or not valid UTF-8";
            let text = std::env::var(name).map_err(|_| source.invalid(&env_key, what))?;
            (env_key, text.trim().to_owned())
        }
        (Some(_), Some(_)) => {
            return Err(source.invalid(&env_key, "and `password_file` are both set; set only one of them"));
        }
        (None, None) => {
            return Err(source.invalid(&file_key, "is missing; set it or `password_env`"));
        }
    };
    match text.is_empty() {
        true => Err(source.invalid(&key, "names an empty password")),
        false => Ok(Secret::new(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_from_file(bytes: &[u8]) -> Result<String, String> {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("password");
        std::fs::write(&file, bytes).expect("written");
        let source = ConfigSource::default();
        let read = load(&source, "servers", &Some(file), &None);
        read.map(|secret| secret.reveal().to_owned()).map_err(|error| error.to_string())
    }

    #[test]
    fn password_files_are_read_regardless_of_encoding_and_whitespace() {
        let wide: Vec<u8> = "\u{feff}s3cret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            &b"s3cret"[..],
            b"s3cret\r\n",
            b" s3cret \n\n",
            b"\n\xef",
            b"\xef\xbb\xbfs3cret\n",
            b"s3cret\0",
            &wide,
        ] {
            match bytes {
                b"\n\xef" => assert!(load_from_file(bytes).expect_err("no text").contains("cannot be read")),
                _ => assert_eq!(load_from_file(bytes).as_deref(), Ok("s3cret"), "{bytes:?}"),
            }
        }
        assert_eq!(load_from_file(b"s3cret\nwhat it is for\n").as_deref(), Ok("s3cret"));
        assert!(load_from_file(b" \n").expect_err("empty").contains("empty password"));
    }
}
