//! Persists the settings that a MySQL server must start with.
