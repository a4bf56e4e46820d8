//! What nodes tell and ask each other, apart from Raft.

pub mod peer;
pub mod reporter;
