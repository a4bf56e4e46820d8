//! The HTTP port over a real listener, before a fake node; and what is shipped for those who ask it.
#![allow(clippy::unwrap_used)] // a test that cannot go on says so by panicking

mod access;
mod checks;
#[path = "../api_grpc/fake.rs"]
#[allow(dead_code)] // each of its users uses a part of it
mod fake;
mod json;
mod orchestrator;
mod people;
mod port;
mod shipped;
#[path = "../api_grpc/world.rs"]
#[allow(dead_code)]
mod world;
