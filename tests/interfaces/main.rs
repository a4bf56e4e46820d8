//! Tests of Quorate's interfaces without database servers: the APIs, the command line, hooks and the proxy.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

mod api_grpc;
mod cli_config;
mod cli_deploy;
mod cli_output;
mod hook_quoting;
mod outlets;
mod proxy;
mod web;
