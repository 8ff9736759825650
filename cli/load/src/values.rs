//! Generates incompressible values as slices of one random pool, which is the same for every
//! target.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// The number of distinct start offsets in the pool.
const OFFSETS: usize = 1 << 20;
const SEED: u64 = 0x0079_6164_6b76;

#[derive(Clone, Debug)]
pub(crate) struct Values {
    pool: Bytes,
    bytes: usize,
}

impl Values {
    /// Creates a generator for values of `bytes` bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        let mut pool = vec![0; OFFSETS + bytes];
        StdRng::seed_from_u64(SEED).fill_bytes(&mut pool);
        Self {
            pool: pool.into(),
            bytes,
        }
    }

    /// Returns one of about a million distinct values.
    pub(crate) fn pick(&self, random: &mut StdRng) -> Bytes {
        let offset = random.random_range(0..OFFSETS);
        self.pool.slice(offset..offset + self.bytes)
    }
}
