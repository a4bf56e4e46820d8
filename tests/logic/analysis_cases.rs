//! Data-driven tests of failure analysis: Quorate's own scenario tables (`tests/scenarios/analysis`) and
//! cases taken from orchestrator (`tests/cases/analysis`). Both use the same builder for clusters and
//! observations.

mod access;
mod desired;
mod fixture;
mod orchestrator_cases;
mod properties;
mod scenarios;
mod settings;
mod sources;
