//! Errors in a node's configuration file.

use std::{fmt, io, path::PathBuf};

/// An error in the configuration. It names the file and, where known, the line and the key.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file cannot be read.
    #[error("{} cannot be read", file.display())]
    Read {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file is not valid TOML.
    #[error("{}{}: {what}", file.display(), LineSuffix(*.line))]
    Syntax {
        file: PathBuf,
        line: Option<usize>,
        /// The parser's message.
        what: String,
    },
    /// The file has an unknown key.
    #[error("{}{}: unknown key `{key}`; {hint}", file.display(), LineSuffix(*.line))]
    UnknownKey {
        file: PathBuf,
        line: Option<usize>,
        /// The key with its section.
        key: String,
        /// A suggested correction, or the keys that are allowed there.
        hint: String,
    },
    /// A value is invalid or missing.
    #[error("{}{}: `{key}` {what}", file.display(), LineSuffix(*.line))]
    Value {
        file: PathBuf,
        /// The key's line, if the key is in the file.
        line: Option<usize>,
        /// The key with its section.
        key: String,
        /// What is wrong and what is allowed.
        what: String,
    },
    /// A file that a key refers to cannot be read.
    #[error("{}{}: `{key}` names {}, which cannot be read", file.display(), LineSuffix(*.line), path.display())]
    File {
        /// The configuration file.
        file: PathBuf,
        line: Option<usize>,
        /// The key with its section.
        key: String,
        /// The unreadable file.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

struct LineSuffix(Option<usize>);

impl fmt::Display for LineSuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |line| write!(f, ":{line}"))
    }
}
