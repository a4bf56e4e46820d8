//! Fuzz tests: any external input gives a value or a specific error, never a panic or an endless wait.
//!
//! The inputs are arbitrary values, and valid encodings with bytes flipped, cut, duplicated or replaced. The
//! seed is fixed. To run a hundred times as many cases from another seed, use `QUORATE_FUZZ=100
//! QUORATE_FUZZ_SEED=7 cargo test --test fuzz`.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

mod byzantine_peers;
mod discovery;
mod group;
mod log;
mod messages;
mod mutate;
mod mysql;
mod proxy;
mod servers;
mod texts;
use test_support::commands as generate;
use test_support::corrupt;
use test_support::states as world;
