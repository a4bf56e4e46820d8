//! What the views say about a cluster, its members and its recoveries. The command line and the web UI render it, and
//! judge nothing themselves. Whether writes and a failover work is in [`crate::plan::readiness`].

pub mod member;
pub mod problems;
pub mod recovery;
#[cfg(test)]
mod tests;

/// How much attention something needs, most first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Bad,
    /// Work on it is under way.
    Busy,
    Warn,
    Note,
    Good,
}

impl Level {
    /// Returns the stable name that clients see.
    pub fn name(self) -> &'static str {
        ["bad", "busy", "warn", "note", "good"][self as usize]
    }
}
