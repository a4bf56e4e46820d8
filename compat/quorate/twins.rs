//! The released shapes of the traits and types that hold a released message, with their conversions.
//!
//! A living implementation of a trait passes through the released one unchanged. Only an outside one gets an adapter.

#[macro_use]
#[path = "../twin.rs"]
mod twin;

pub(crate) mod backend;
pub(crate) mod cli;
pub(crate) mod log;
pub(crate) mod peers;
pub(crate) mod servers;
pub(crate) mod tasks;

use std::sync::Arc;

/// A living implementation, seen through the released trait.
pub struct Living<P: ?Sized>(Arc<P>);

/// An outside implementation, seen through the living trait.
struct Outside<P: ?Sized>(Arc<P>);

/// A type that has a living implementation `P` of a port, and thereby implements the released trait.
pub trait Lend<P: ?Sized>: Send + Sync + 'static {
    fn lend(&self) -> &P;
    fn share(self: Arc<Self>) -> Arc<P>;
}

impl<P: ?Sized + Send + Sync + 'static> Lend<P> for Living<P> {
    fn lend(&self) -> &P {
        &self.0
    }

    fn share(self: Arc<Self>) -> Arc<P> {
        self.0.clone()
    }
}
