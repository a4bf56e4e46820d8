//! The released items of `quorate_executor`.

#[doc(no_inline)]
pub use quorate_executor::{ChannelConfig, CloneSession, Executor, ExecutorOptions, Permit, StallDetector};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_executor::{ChannelConfig as Channels, StallDetector as Pulse};
