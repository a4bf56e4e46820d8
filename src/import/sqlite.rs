//! Reads whole tables from a SQLite file, without changing it or creating files next to it.

use std::{fs, io, os::unix::ffi::OsStrExt as _, path::Path};

use rusqlite::{Connection, ErrorCode, OpenFlags, types::ValueRef};

/// The reason why a file cannot be read. The caller adds the file's name to the message.
#[derive(Debug, thiserror::Error)]
pub enum SqliteError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not a regular file")]
    NotAFile,
    #[error(
        "its `-wal` file is not empty, so orchestrator is still running or was killed. Stop it, or run `sqlite3 FILE \
         'PRAGMA wal_checkpoint(TRUNCATE)'` to move the pending changes into the database file"
    )]
    PendingWal,
    #[error("not a SQLite database")]
    NotADatabase,
    #[error("the SQLite database is corrupt or truncated: {0}")]
    Corrupt(rusqlite::Error),
    #[error("cannot read the SQLite database: {0}")]
    Other(rusqlite::Error),
}

impl From<rusqlite::Error> for SqliteError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::NotADatabase) => Self::NotADatabase,
            Some(ErrorCode::DatabaseCorrupt) => Self::Corrupt(error),
            _ => Self::Other(error),
        }
    }
}

/// A SQLite file that is open for reading.
pub struct Database(Connection);

impl Database {
    /// Opens a file that no process is writing. A corrupt file is detected by [`Self::table`].
    pub fn open(file: &Path) -> Result<Self, SqliteError> {
        if !fs::metadata(file)?.is_file() {
            return Err(SqliteError::NotAFile);
        }
        // SQLite reports every failure to open a file alike, so a missing permission is detected here.
        fs::File::open(file)?;
        let file = fs::canonicalize(file)?;
        let mut wal = file.as_os_str().to_owned();
        wal.push("-wal");
        if fs::metadata(&wal).is_ok_and(|wal| wal.len() > 0) {
            return Err(SqliteError::PendingWal);
        }
        // Even a read-only connection creates `-wal` and `-shm` files for a database in WAL mode, as
        // orchestrator's is. `immutable` prevents that, but also ignores the WAL, which is why it must be
        // empty.
        let path: String = file.as_os_str().as_bytes().iter().map(|byte| percent_encode(*byte)).collect();
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        Ok(Self(Connection::open_with_flags(format!("file://{path}?immutable=1"), flags)?))
    }

    /// Returns the given columns of every row as text. The schema differs between orchestrator's versions, so
    /// a missing table has no rows, and a missing column is empty, like NULL.
    pub fn table(&self, name: &str, columns: &[&str]) -> Result<Vec<Vec<String>>, SqliteError> {
        if !self
            .0
            .prepare("SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ?1")?
            .exists([name])?
        {
            return Ok(Vec::new());
        }
        let mut statement = self.0.prepare(&format!("SELECT * FROM \"{name}\" NOT INDEXED"))?;
        let indexes: Vec<_> = columns.iter().map(|column| statement.column_index(column).ok()).collect();
        let rows = statement.query_map([], |row| {
            let value = |index: &Option<usize>| index.map_or(Ok(ValueRef::Null), |index| row.get_ref(index));
            indexes.iter().map(|index| value(index).map(to_text)).collect()
        })?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
}

fn percent_encode(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() || byte == b'/' {
        char::from(byte).into()
    } else {
        format!("%{byte:02X}")
    }
}

fn to_text(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => String::new(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => number.to_string(),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => String::from_utf8_lossy(bytes).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a database in WAL mode. Its changes stay in the WAL until the returned connection is closed.
    fn create(file: &Path) -> Connection {
        let connection = Connection::open(file).unwrap();
        let sql = "PRAGMA journal_mode = WAL;
            CREATE TABLE servers (host TEXT, port INT, note TEXT, PRIMARY KEY (host, port));
            INSERT INTO servers VALUES ('b', 3306, NULL), ('a', 3307, hex(zeroblob(10000)))";
        connection.execute_batch(sql).unwrap();
        connection
    }

    fn read(file: &Path) -> Result<Vec<Vec<String>>, SqliteError> {
        Database::open(file)?.table("servers", &["port", "host", "missing", "note"])
    }

    #[test]
    fn tables_are_read_without_changing_or_creating_files() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("state ?mode=rwc#%41ä.db");
        drop(create(&file));
        let before = fs::read(&file).unwrap();
        assert_eq!(read(&file).unwrap(), [["3306", "b", "", ""], ["3307", "a", "", &"0".repeat(20_000)]]);
        let database = Database::open(&file).unwrap();
        assert!(database.table("missing", &["host"]).unwrap().is_empty());
        assert_eq!(fs::read(&file).unwrap(), before);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn bad_files_are_refused_with_their_cause() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("state.db");
        assert!(
            matches!(read(&file), Err(SqliteError::Io(error)) if error.kind() == io::ErrorKind::NotFound)
        );
        assert!(!file.exists());
        assert!(matches!(read(folder.path()), Err(SqliteError::NotAFile)));

        let writer = create(&file);
        assert!(matches!(read(&file), Err(SqliteError::PendingWal)));
        drop(writer);

        let bytes = fs::read(&file).unwrap();
        fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
        assert!(matches!(read(&file), Err(SqliteError::Corrupt(_))));
        fs::write(&file, "{\"Debug\": true}\n".repeat(100)).unwrap();
        assert!(matches!(read(&file), Err(SqliteError::NotADatabase)));
    }
}
