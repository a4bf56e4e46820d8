//! Tests of the HTTP port with a real listener and a fake node, and of the files in `deploy/` that use the
//! port.
#![allow(clippy::unwrap_used)] // tests fail by panicking

mod access;
mod authentication;
mod checks;
mod deploy_files;
#[path = "../api_grpc/fake.rs"]
#[allow(dead_code)] // each test crate uses only part of this module
mod fake;
mod json;
mod orchestrator;
mod port;
#[path = "../api_grpc/world.rs"]
#[allow(dead_code)]
mod world;
