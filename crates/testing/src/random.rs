//! Random numbers and bytes that follow from a seed, so that a failure can be repeated.

/// A seeded random number generator (xorshift64*), good enough for tests.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates a generator. The same seed gives the same numbers.
    pub const fn new(seed: u64) -> Self {
        // The state must not be 0, and seeds that are close to each other should not begin alike.
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// The next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number from 0 to `bound - 1`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// `true` once in `n` times, on average.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// A random element of a slice, which must not be empty.
    pub fn one_of<T: Copy>(&mut self, of: &[T]) -> T {
        of[usize::try_from(self.below(of.len() as u64)).expect("an index")]
    }
}

/// Incompressible bytes. Each part of them differs from all others, and from those of other seeds: a mix-up shows.
pub fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_and_others_differ() {
        assert_eq!(random_bytes(7, 1001), random_bytes(7, 1001));
        assert_eq!(random_bytes(7, 1001).len(), 1001);
        assert_ne!(random_bytes(7, 16), random_bytes(8, 16));
        let mut random = Random::new(0);
        assert!((0..1000).all(|_| random.below(3) < 3 && [1, 2].contains(&random.one_of(&[1, 2]))));
    }
}
