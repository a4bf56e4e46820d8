//! The network as the simulated servers need it: whether packets from one server reach another, and when.

/// A server's index in the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerNo(pub usize);

/// The network between servers. After changing the results of `path`, call [`super::Fleet::paths_changed`],
/// because idle streams are not polled.
pub trait Net {
    /// Returns the delay in milliseconds of a packet sent now, or `None` if the link is cut. Random loss
    /// shows up as a longer delay.
    fn path(&mut self, from: ServerNo, to: ServerNo) -> Option<u64>;
}

/// A network where everything arrives at once.
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenNet;

impl Net for OpenNet {
    fn path(&mut self, _: ServerNo, _: ServerNo) -> Option<u64> {
        Some(0)
    }
}
