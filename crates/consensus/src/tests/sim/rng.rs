//! The seeded random number generator that supplies all randomness in a simulation.

use std::ops::Range;

/// SplitMix64.
pub struct SimRng(u64);

impl SimRng {
    pub fn new(seed: u64) -> SimRng {
        let mut chance = SimRng(seed);
        // Mix the seed, so that consecutive seeds give unrelated sequences.
        chance.0 = chance.next().wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ seed.rotate_left(32);
        chance
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.next() % (range.end - range.start).max(1)
    }

    /// Returns true with the given probability.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.next() % 100 < percent
    }

    pub fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        let at = self.between(0..from.len() as u64) as usize;
        from.get(at).cloned()
    }

    pub fn shuffle<T>(&mut self, all: &mut [T]) {
        for at in (1..all.len()).rev() {
            let other = self.between(0..at as u64 + 1) as usize;
            all.swap(at, other);
        }
    }
}
