//! The hash function of fingerprints. The model checker runs unoptimized in the gate, where the standard library's
//! SipHash takes most of its time.

use std::hash::Hasher;

/// An odd number with well-mixed bits (from SplitMix64).
const MULTIPLIER: u64 = 0xbf58_476d_1ce4_e5b9;

/// A 64-bit hash. Each step is a bijection of the state, so inputs that differ in one value never collide.
pub struct QuickHasher(u64);

impl QuickHasher {
    pub fn new() -> Self {
        Self(MULTIPLIER)
    }
}

impl Hasher for QuickHasher {
    fn write(&mut self, mut bytes: &[u8]) {
        while let [byte, rest @ ..] = bytes {
            self.write_u64(*byte as u64);
            bytes = rest;
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(value as u64);
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    #[inline(always)]
    fn write_u64(&mut self, value: u64) {
        let mixed = (self.0 ^ value).wrapping_mul(MULTIPLIER);
        self.0 = (mixed ^ (mixed >> 29)).wrapping_add(MULTIPLIER);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
