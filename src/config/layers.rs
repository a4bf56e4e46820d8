//! The layers of a configuration (the main file, the files in `conf.d`, the environment) and their merging.

use std::{
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
};

use toml::de::{DeTable, DeValue};

use super::ConfigError;
use quorate_wire::text_file;

/// The directory of drop-in files, beside the main file.
const DROP_IN_DIRECTORY: &str = "conf.d";

/// One TOML document of a configuration.
pub struct Layer {
    pub origin: Origin,
    pub text: String,
}

/// The place from which a layer was read.
pub enum Origin {
    File(PathBuf),
    /// The name of an environment variable.
    Variable(&'static str),
}

impl Layer {
    /// Returns the name and the line under which errors report the byte at `offset` of the text.
    pub fn position(&self, offset: Option<usize>) -> (PathBuf, Option<usize>) {
        let line_at = |offset| self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        match &self.origin {
            Origin::File(file) => (file.clone(), offset.map(line_at)),
            Origin::Variable(name) => (format!("environment variable {name}").into(), None),
        }
    }
}

/// Reads the main file, and then the drop-in files in the byte order of their names.
pub(crate) fn read_files(main: &Path) -> Result<Vec<Layer>, ConfigError> {
    let mut layers = vec![read_file(main)?];
    let directory = main.with_file_name(DROP_IN_DIRECTORY);
    let drop_ins =
        list_drop_ins(&directory).map_err(|source| ConfigError::Read { file: directory, source })?;
    for file in drop_ins {
        layers.push(read_file(&file)?);
    }
    Ok(layers)
}

fn read_file(file: &Path) -> Result<Layer, ConfigError> {
    let text = text_file::read(file).map_err(|source| ConfigError::Read { file: file.to_owned(), source })?;
    Ok(Layer { origin: Origin::File(file.to_owned()), text })
}

fn list_drop_ins(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        // A dangling symbolic link is an error, because the files behind it may hold the roles.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !directory.is_symlink() => {
            return Ok(vec![]);
        }
        entries => entries?,
    };
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.file_name().is_some_and(is_drop_in));
    files.sort();
    Ok(files)
}

/// Returns whether a file in `conf.d` is read. Leftovers of editors and package managers are hidden or have
/// another ending, and the directories that Kubernetes adds to a ConfigMap volume are hidden.
fn is_drop_in(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    name.ends_with(b".toml") && !name.starts_with(b".")
}

/// Merges `over` into `base`. Tables are merged key by key. Any other value, including a list, is replaced.
pub fn merge<'a>(base: &mut DeTable<'a>, over: DeTable<'a>) {
    for (key, mut value) in over {
        if let Some(DeValue::Table(earlier)) = base.get_mut(&key).map(|earlier| earlier.get_mut())
            && let DeValue::Table(later) = value.get_mut()
        {
            merge(earlier, std::mem::take(later));
            continue;
        }
        // An insertion alone would keep the earlier key, and with it the earlier position.
        base.remove(&key);
        base.insert(key, value);
    }
}
