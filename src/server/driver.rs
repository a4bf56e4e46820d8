//! Carries out what `core::operation` decides, and makes the permits for it (P1). Decides nothing.

mod promotion;
mod sequence;

pub use self::{
    promotion::{Driven, drive},
    sequence::{Driver, Hindered},
};
