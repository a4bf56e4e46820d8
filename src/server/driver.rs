//! Carries out what `core::operation` decides, and makes the permits for it (P1). Decides nothing.

mod isolated;
mod promotion;
pub mod proxies;
mod sequence;

pub use self::{
    isolated::demote,
    promotion::{Driven, drive},
    sequence::{Driver, Hindered},
};
