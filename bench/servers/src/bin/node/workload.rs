//! Whole workloads: objects with log-normal sizes, requested with popularities after Zipf's law. Every run has the same requests.
use std::collections::HashSet;
use std::f64::consts::TAU;

use crate::data::{GIB, KIB, MIB};

const SEED: u64 = 1;
/// The object of rank N is requested in proportion to N to the power of minus this.
const ZIPF_EXPONENT: f64 = 0.8;
/// Added to each size, so that no object is empty and few end with a page.
const LEAST_BYTES: u64 = 200;

pub struct Workload {
    pub name: &'static str,
    pub clients: usize,
    /// The node's highest CPU time, as a multiple of the cheapest rival's.
    pub cpu_goal: f64,
    objects: u64,
    requests: u64,
    median_bytes: u64,
    /// The standard deviation of the logarithm of sizes.
    sigma: f64,
    most_bytes: u64,
}

pub const ALL: [Workload; 3] = [
    Workload {
        name: "models",
        clients: 4,
        cpu_goal: 0.8,
        objects: 8,
        requests: 28,
        median_bytes: 384 * MIB,
        sigma: 0.0,
        most_bytes: 400 * MIB,
    },
    Workload {
        name: "images",
        clients: 8,
        cpu_goal: 0.8,
        objects: 700,
        requests: 2000,
        median_bytes: 1536 * KIB,
        sigma: 1.8,
        most_bytes: 200 * MIB,
    },
    Workload {
        name: "packages",
        clients: 16,
        cpu_goal: 1.0,
        objects: 20_000,
        requests: 50_000,
        median_bytes: 40 * KIB,
        sigma: 1.7,
        most_bytes: 50 * MIB,
    },
];

/// The object of one request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Object {
    pub number: u64,
    pub size: u64,
}

impl Workload {
    /// The requests in their order. A data file below 1 GiB makes objects smaller in proportion.
    pub fn trace(&self, data_bytes: u64) -> Vec<Object> {
        let mut random = SplitMix(SEED);
        let sizes: Vec<u64> = (0..self.objects)
            .map(|_| (self.median_bytes as f64 * (self.sigma * random.normal()).exp()) as u64)
            .map(|size| LEAST_BYTES + size.min(self.most_bytes) * data_bytes / GIB)
            .collect();
        let mut total = 0.0;
        let bounds: Vec<f64> = (1..=self.objects)
            .map(|rank| {
                total += (rank as f64).powf(-ZIPF_EXPONENT);
                total
            })
            .collect();
        let request = |_| {
            let drawn = random.fraction() * total;
            let number = bounds.partition_point(|bound| *bound < drawn);
            Object { number: number as u64, size: sizes[number] }
        };
        (0..self.requests).map(request).collect()
    }
}

/// The bytes of the different objects in a trace.
pub fn footprint(trace: &[Object]) -> u64 {
    trace.iter().collect::<HashSet<_>>().iter().map(|object| object.size).sum()
}

/// The generator SplitMix64. A library could change its numbers, and with them the workloads.
struct SplitMix(u64);

impl SplitMix {
    /// A uniform random number, at least 0 and below 1.
    fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// A normally distributed number, by the Box-Muller transform.
    fn normal(&mut self) -> f64 {
        (-2.0 * (1.0 - self.fraction()).ln()).sqrt() * (TAU * self.fraction()).cos()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workloads_have_the_sizes_that_the_readme_states() {
        let gib = |bytes: u64| format!("{:.1}", bytes as f64 / GIB as f64);
        let sizes = ALL.map(|workload| {
            let trace = workload.trace(GIB);
            [trace.iter().map(|object| object.size).sum(), footprint(&trace)].map(gib)
        });
        assert_eq!(sizes, [["10.5", "3.0"], ["10.4", "3.5"], ["6.9", "2.0"]]);
    }
}
