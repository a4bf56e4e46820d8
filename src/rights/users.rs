//! The file of users: one `NAME:HASH` a line, hashed as `openssl passwd -6` does it (SHA-512 crypt).

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::SystemTime,
};

use sha_crypt::{ROUNDS_DEFAULT, Sha512Params, sha512_crypt_b64};
use sha2::{Digest as _, Sha256};

/// Names with their hashes.
type Hashes = HashMap<String, String>;

/// The users of one file, which is read again whenever it has changed.
pub struct Users {
    file: PathBuf,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    stamp: Option<(SystemTime, u64)>,
    hashes: Hashes,
    /// Digests of names, hashes and passwords that were right: the slow comparison is made once.
    right: HashMap<String, [u8; 32]>,
}

impl Users {
    /// Of this file.
    pub fn new(file: PathBuf) -> Self {
        Self { file, known: Mutex::default() }
    }

    /// Whether this is that user's password, where that is known without the slow comparison.
    pub fn remembers(&self, name: &str, password: &str) -> io::Result<Option<bool>> {
        let known = self.known()?;
        let Some(hash) = known.hashes.get(name) else { return Ok(Some(false)) };
        Ok((known.right.get(name) == Some(&digest(hash, password))).then_some(true))
    }

    /// Whether this is that user's password. It takes milliseconds.
    pub fn compare(&self, name: &str, password: &str) -> io::Result<bool> {
        let Some(hash) = self.known()?.hashes.get(name).cloned() else { return Ok(false) };
        let right = fits(&hash, password);
        if right {
            self.known()?.right.insert(name.to_owned(), digest(&hash, password));
        }
        Ok(right)
    }

    /// The file as it is now.
    fn known(&self) -> io::Result<MutexGuard<'_, Known>> {
        let metadata = fs::metadata(&self.file)?;
        let stamp = Some((metadata.modified()?, metadata.len()));
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.stamp != stamp {
            *known = Known { stamp, hashes: read(&self.file)?, right: HashMap::new() };
        }
        Ok(known)
    }
}

fn digest(hash: &str, password: &str) -> [u8; 32] {
    Sha256::new().chain_update(hash).chain_update([0]).chain_update(password).finalize().into()
}

/// Reads the file; the error names the line, never what stands there.
pub fn read(file: &Path) -> io::Result<Hashes> {
    parse(&fs::read_to_string(file)?).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

fn parse(text: &str) -> Result<Hashes, String> {
    let mut hashes = Hashes::new();
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let parts = line.split_once(':').filter(|(name, hash)| !name.is_empty() && split(hash).is_some());
        let Some((name, hash)) = parts else {
            return Err(format!(
                "line {number} is not NAME:HASH, with a hash as `openssl passwd -6` makes it"
            ));
        };
        if hashes.insert(name.to_owned(), hash.to_owned()).is_some() {
            return Err(format!("line {number} names somebody who was named before"));
        }
    }
    Ok(hashes)
}

/// Rounds, salt and result of `$6$[rounds=N$]SALT$RESULT`.
fn split(hash: &str) -> Option<(usize, &str, &str)> {
    let rest = hash.strip_prefix("$6$")?;
    let (rounds, rest) = match rest.strip_prefix("rounds=") {
        Some(rest) => rest.split_once('$').and_then(|(n, rest)| Some((n.parse().ok()?, rest)))?,
        None => (ROUNDS_DEFAULT, rest),
    };
    let (salt, result) = rest.split_once('$')?;
    (result.len() == 86).then_some((rounds, salt, result))
}

fn fits(hash: &str, password: &str) -> bool {
    let Some((rounds, salt, result)) = split(hash) else { return false };
    let made = Sha512Params::new(rounds)
        .and_then(|params| sha512_crypt_b64(password.as_bytes(), salt.as_bytes(), &params));
    made.is_ok_and(|made| made == result)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `openssl passwd -6 -salt saltsalt secret`.
    const HASH: &str =
        "$6$saltsalt$TVLlQcbpFVof5W3Yz4DTP6gRstiNuHwwTt6GLc1E5n0U0aDehy0S5knV8wiOQSpT0Y77vwPZN.Pq.H91p5hVO1";

    #[test]
    fn a_password_fits_the_hash_that_openssl_made() {
        assert!(fits(HASH, "secret"));
        assert!(!fits(HASH, "Secret"));
        assert!(!fits(HASH, ""));
    }

    #[test]
    fn the_file_is_read_again_when_it_changes() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("users");
        fs::write(&file, format!("# people\nanna:{}\n", HASH)).unwrap();
        let users = Users::new(file.clone());
        assert_eq!(users.remembers("anna", "secret").unwrap(), None);
        assert!(!users.compare("anna", "other").unwrap());
        assert!(users.compare("anna", "secret").unwrap());
        assert_eq!(users.remembers("anna", "secret").unwrap(), Some(true));
        assert_eq!(users.remembers("anna", "other").unwrap(), None);
        assert_eq!(users.remembers("bert", "secret").unwrap(), Some(false));
        fs::write(&file, "").unwrap();
        assert_eq!(users.remembers("anna", "secret").unwrap(), Some(false));
        assert!(!users.compare("anna", "secret").unwrap());
        fs::write(&file, "anna:secret\n").unwrap();
        let why = users.compare("anna", "secret").unwrap_err().to_string();
        assert!(why.contains("line 1") && !why.contains("secret"), "{why}");
    }
}
