//! The options of a benchmark, and the random generator that chooses its requests. This module does no I/O.
use std::str::FromStr;
use std::time::Duration;

/// The options of a benchmark run.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of connections. Each has one request at a time.
    pub connections: usize,
    /// When the run ends.
    pub until: Until,
    /// The size of each object in bytes.
    pub size: usize,
    /// The number of distinct objects.
    pub keys: usize,
    /// The ratio of reads to writes.
    pub mix: Mix,
    /// The prefix of all keys.
    pub prefix: String,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            connections: 16,
            until: Until::Elapsed(Duration::from_secs(10)),
            size: 64 << 10,
            keys: 1000,
            mix: Mix { get: 100, put: 0 },
            prefix: "bench/".to_owned(),
        }
    }
}

/// The condition that ends a benchmark run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// Stop sending new requests after this duration.
    Elapsed(Duration),
    /// Stop after sending this number of requests.
    Requests(u64),
}

/// The ratio of reads to writes.
///
/// ```
/// use straightway::bench::Mix;
///
/// assert_eq!("get".parse(), Ok(Mix { get: 1, put: 0 }));
/// assert_eq!("90:10".parse(), Ok(Mix { get: 90, put: 10 }));
/// assert!("0:0".parse::<Mix>().is_err());
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mix {
    /// The weight of reads in the ratio.
    pub get: u32,
    /// The weight of writes in the ratio.
    pub put: u32,
}

impl Mix {
    /// Chooses the type of the next request from a `random` number, according to the read/write ratio. Returns true for a read.
    pub(super) fn should_read(self, random: u64) -> bool {
        random % (u64::from(self.get) + u64::from(self.put)).max(1) < u64::from(self.get)
    }
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let weights = match text {
            "get" => Some((1, 0)),
            "put" => Some((0, 1)),
            _ => text
                .split_once(':')
                .and_then(|(get, put)| get.trim().parse().ok().zip(put.trim().parse().ok())),
        };
        match weights {
            Some((get, put)) if (get, put) != (0, 0) => Ok(Self { get, put }),
            _ => Err(format!("{text:?} is no mix; write get, put, or GET:PUT such as 90:10")),
        }
    }
}

/// A non-cryptographic random generator (xorshift64*) for the benchmark's requests and body.
#[derive(Debug)]
pub(super) struct Xorshift(u64);

impl Xorshift {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 8
    }

    /// Generates `len` pseudo-random, incompressible bytes.
    pub(super) fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len.saturating_add(8));
        while bytes.len() < len {
            bytes.extend_from_slice(&self.next().to_le_bytes()[..7]);
        }
        bytes.truncate(len);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mix_is_kept_to() {
        let reads = |mix: &str| {
            let mix: Mix = mix.parse().expect("a mix");
            let mut random = Xorshift::new(7);
            (0..10_000).filter(|_| mix.should_read(random.next())).count()
        };
        assert_eq!(
            (reads("get"), reads("put"), reads("3:0"), reads("0:3")),
            (10_000, 0, 10_000, 0)
        );
        assert!((8_800..9_200).contains(&reads("90:10")));
        for bad in ["", "both", "1", "1:", ":1", "-1:1", "0:0", "1:2:3"] {
            assert!(bad.parse::<Mix>().is_err(), "{bad}");
        }
    }

    #[test]
    fn bytes_have_the_length_asked_for() {
        for len in [0, 1, 7, 8, 1000] {
            assert_eq!(Xorshift::new(1).bytes(len).len(), len);
        }
    }
}
