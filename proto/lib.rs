//! Quorate's gRPC messages, clients and servers, with one module for each package, such as [`v1`].
#![allow(clippy::all)] // generated code

include!(concat!(env!("OUT_DIR"), "/quorate.rs"));
include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));
pub use quorate::*;

/// The maximum size of a request.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The header that binds a mutation to the plan of its dry run.
pub const PLAN_HEADER: &str = "quorate-plan";

/// The effect of a method of `quorate.v1`, as its option `idempotency_level` states it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The method changes nothing.
    Read,
    /// The method changes something once for each request id.
    IdempotentWrite,
    /// The method changes something every time it is called.
    Write,
}

impl Effect {
    /// Returns the effect of the method at `/PACKAGE.SERVICE/METHOD`, or `None` if `quorate.v1` has no
    /// such method.
    pub fn of(path: &str) -> Option<Self> {
        EFFECTS.iter().find(|(known, _)| *known == path).map(|(_, effect)| *effect)
    }
}

/// The request of a method of `quorate.v1`. The accessors return `None` if the request has no such field.
pub trait Rpc: prost::Message + Clone + Default + 'static {
    /// The name of the request message.
    const NAME: &'static str;
    /// `/PACKAGE.SERVICE/METHOD`.
    const PATH: &'static str;
    const EFFECT: Effect;

    fn stale(&self) -> Option<bool> {
        None
    }
    fn by_mut(&mut self) -> Option<&mut String> {
        None
    }
    fn request_id_mut(&mut self) -> Option<&mut String> {
        None
    }
    fn validate_only_mut(&mut self) -> Option<&mut bool> {
        None
    }
}

/// Encoded `FileDescriptorSet` of every package, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/quorate.descriptors"));

/// The decoded form of [`DESCRIPTORS`].
pub static POOL: std::sync::LazyLock<prost_reflect::DescriptorPool> = std::sync::LazyLock::new(|| {
    prost_reflect::DescriptorPool::decode(DESCRIPTORS).expect("the build made them")
});

/// Returns the method at `/PACKAGE.SERVICE/METHOD`.
pub fn method(path: &str) -> Option<prost_reflect::MethodDescriptor> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    POOL.get_service_by_name(service)?.methods().find(|m| m.name() == method)
}
