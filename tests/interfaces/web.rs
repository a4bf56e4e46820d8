//! Tests of the HTTP port with a real listener and a fake node, and of the files in `deploy/` that use the
//! port.

mod access;
mod authentication;
mod checks;
mod deploy_files;
mod json;
mod orchestrator;
mod port;
