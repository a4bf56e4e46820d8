//! Tests against real MySQL and MariaDB servers. They are one program, because each program takes time to link.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

mod client;
mod executor;
mod fleet;
mod probe;
mod secrets;
mod servers;
