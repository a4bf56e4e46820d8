//! The users file: one `NAME:HASH` per line, hashed with SHA-512 crypt (`openssl passwd -6`).

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::SystemTime,
};

use sha_crypt::{Params, sha512_crypt};
use sha2::{Digest as _, Sha256};

use quorate_wire::text_file;

/// The longest password, in bytes, as in crypt(3). The cost of a hash grows with the square of the length.
const PASSWORD_MAX: usize = 512;

/// Password hashes by user name.
type Hashes = HashMap<String, String>;

/// The users of one file, which is reloaded whenever it changes.
pub struct Users {
    file: PathBuf,
    cache: Mutex<UserCache>,
}

#[derive(Default)]
struct UserCache {
    stamp: Option<(SystemTime, u64)>,
    hashes: Hashes,
    /// Why the file with this stamp is invalid. It is not read again until it changes.
    error: Option<String>,
    /// For each user, a digest of the hash and the last correct password, so that the slow hash is computed
    /// only once.
    verified: HashMap<String, [u8; 32]>,
}

impl UserCache {
    /// Returns the hash with which a password is compared, unless the password cannot be right.
    fn hash_for(&self, name: &str, password: &str) -> Option<&String> {
        self.hashes.get(name).filter(|_| password.len() <= PASSWORD_MAX)
    }
}

impl Users {
    pub fn new(file: PathBuf) -> Self {
        Self { file, cache: Mutex::default() }
    }

    /// Checks a password against the cache. Returns `None` if [`Users::verify`] is needed to decide.
    pub fn verify_cached(&self, name: &str, password: &str) -> io::Result<Option<bool>> {
        let cache = self.current()?;
        let Some(hash) = cache.hash_for(name, password) else { return Ok(Some(false)) };
        Ok((cache.verified.get(name) == Some(&digest(hash, password))).then_some(true))
    }

    /// Checks a password by computing its hash, which takes milliseconds.
    pub fn verify(&self, name: &str, password: &str) -> io::Result<bool> {
        let Some(hash) = self.current()?.hash_for(name, password).cloned() else { return Ok(false) };
        let is_correct = matches_hash(&hash, password);
        if is_correct {
            self.current()?.verified.insert(name.to_owned(), digest(&hash, password));
        }
        Ok(is_correct)
    }

    /// Locks the cache, after reloading the file if it has changed.
    fn current(&self) -> io::Result<MutexGuard<'_, UserCache>> {
        let metadata = fs::metadata(&self.file)?;
        let stamp = Some((metadata.modified()?, metadata.len()));
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.stamp != stamp {
            *cache = match read(&self.file) {
                Ok(hashes) => UserCache { stamp, hashes, ..UserCache::default() },
                Err(error) if error.raw_os_error().is_some() => return Err(error),
                Err(error) => UserCache { stamp, error: Some(error.to_string()), ..UserCache::default() },
            };
        }
        cache.error.clone().map_or(Ok(cache), |why| Err(io::Error::other(why)))
    }
}

fn digest(hash: &str, password: &str) -> [u8; 32] {
    Sha256::new().chain_update(hash).chain_update([0]).chain_update(password).finalize().into()
}

/// Reads the file. An error gives the line number but never the line's content.
pub fn read(file: &Path) -> io::Result<Hashes> {
    parse(&text_file::read(file)?).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

fn parse(text: &str) -> Result<Hashes, String> {
    let mut hashes = Hashes::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let parts = line.split_once(':').filter(|(name, hash)| !name.is_empty() && split(hash).is_some());
        let Some((name, hash)) = parts else {
            return Err(format!("line {number} is not NAME:HASH with a hash from `openssl passwd -6`"));
        };
        if hashes.insert(name.to_owned(), hash.to_owned()).is_some() {
            return Err(format!("line {number} repeats a user name"));
        }
    }
    Ok(hashes)
}

/// Splits `$6$[rounds=N$]SALT$RESULT` into rounds, salt and result.
fn split(hash: &str) -> Option<(u32, &str, &str)> {
    let rest = hash.strip_prefix("$6$")?;
    let (rounds, rest) = match rest.strip_prefix("rounds=") {
        Some(rest) => rest.split_once('$').and_then(|(n, rest)| Some((n.parse().ok()?, rest)))?,
        None => (Params::RECOMMENDED_ROUNDS, rest),
    };
    let (salt, result) = rest.split_once('$')?;
    (result.len() == 86).then_some((rounds, salt, result))
}

fn matches_hash(hash: &str, password: &str) -> bool {
    let Some((rounds, salt, result)) = split(hash) else { return false };
    Params::new(rounds)
        .is_ok_and(|params| encode(&sha512_crypt(password.as_bytes(), salt.as_bytes(), params)) == result)
}

/// Encodes a result as crypt does. The library's own verifier refuses some salts that `openssl passwd` accepts.
fn encode(sum: &[u8; 64]) -> String {
    const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let groups = (0..21).map(|index| {
        let mut bytes = [sum[index + 42], sum[index + 21], sum[index]];
        bytes.rotate_right(index % 3);
        (u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]), 4)
    });
    groups
        .chain([(u32::from(sum[63]), 2)])
        .flat_map(|(bits, digits)| (0..digits).map(move |digit| bits >> (6 * digit) & 63))
        .map(|value| char::from(DIGITS[value as usize]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `openssl passwd -6 -salt saltsalt secret`.
    const HASH: &str =
        "$6$saltsalt$TVLlQcbpFVof5W3Yz4DTP6gRstiNuHwwTt6GLc1E5n0U0aDehy0S5knV8wiOQSpT0Y77vwPZN.Pq.H91p5hVO1";

    #[test]
    fn passwords_are_verified_against_an_openssl_hash() {
        assert!(matches_hash(HASH, "secret"));
        assert!(!matches_hash(HASH, "Secret"));
        assert!(!matches_hash(HASH, ""));
    }

    #[test]
    fn a_salt_may_contain_punctuation_and_follow_a_number_of_rounds() {
        let hash = concat!(
            "$6$rounds=1200$my_salt!$",
            "Mmr0B0C0yQ08Du0IszzYgA41T4SJVsMqm1ZupiT7wBIYHi8tMaCw.70XSsrDPnfLFC2nQP3PkEA3T4VUrLmFj."
        );
        assert!(matches_hash(hash, "secret"));
        assert!(!matches_hash(hash, "Secret"));
    }

    #[test]
    fn the_file_is_read_again_when_it_changes() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("users");
        fs::write(&file, format!("# people\nanna:{}\n", HASH)).unwrap();
        let users = Users::new(file.clone());
        assert_eq!(users.verify_cached("anna", "secret").unwrap(), None);
        assert!(!users.verify("anna", "other").unwrap());
        assert!(users.verify("anna", "secret").unwrap());
        assert_eq!(users.verify_cached("anna", "secret").unwrap(), Some(true));
        assert_eq!(users.verify_cached("anna", "other").unwrap(), None);
        assert_eq!(users.verify_cached("bert", "secret").unwrap(), Some(false));
        fs::write(&file, "").unwrap();
        assert_eq!(users.verify_cached("anna", "secret").unwrap(), Some(false));
        assert!(!users.verify("anna", "secret").unwrap());
        fs::write(&file, "anna:secret\n").unwrap();
        let why = users.verify("anna", "secret").unwrap_err().to_string();
        assert!(why.contains("line 1") && !why.contains("secret"), "{why}");
    }

    #[test]
    fn a_file_with_any_line_ends_and_in_utf16_admits_its_users() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\u{feff}# people\ranna:{HASH}\rbert:{HASH}\r");
        for bytes in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            fs::write(&file, bytes).unwrap();
            assert!(Users::new(file.path().into()).verify("bert", "secret").unwrap());
        }
    }

    #[test]
    fn a_long_password_is_refused_without_a_hash() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("anna:{HASH}")).unwrap();
        let cached =
            |length| Users::new(file.path().into()).verify_cached("anna", &"z".repeat(length)).unwrap();
        assert_eq!((cached(PASSWORD_MAX), cached(PASSWORD_MAX + 1)), (None, Some(false)));
    }
}
