//! Requests from a trace file, and generated ones. The generators are seeded, and scale with the cache's size.
use std::collections::HashMap;
use std::error::Error;

use straightway_testing::Random;

/// A request. An object that changes its size counts as a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    id: u64,
    pub(crate) bytes: u64,
}

impl Request {
    pub(crate) fn key(self) -> String {
        format!("{}/{}", self.id, self.bytes)
    }
}

/// The generated workloads, as `docs/internals/eviction.md` describes them.
pub(crate) const NAMES: [&str; 7] = ["zipf", "large", "scans", "shifts", "recent", "loop", "once"];

const KB: u64 = 1000;
const MB: u64 = 1000 * KB;

/// The requests of a trace file.
pub(crate) fn read(path: &str) -> Result<Vec<Request>, Box<dyn Error>> {
    let text = std::fs::read_to_string(path)?;
    let mut scale = 1.0;
    let mut ids = HashMap::new();
    let mut requests = Vec::new();
    for line in text.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["#", "scale", factor] => scale = factor.parse()?,
            [] => {}
            [first, ..] if first.starts_with('#') => {}
            [id, bytes] => {
                let next = ids.len() as u64;
                let bytes = whole(bytes.parse::<f64>()? * scale);
                requests.push(Request { id: *ids.entry(id).or_insert(next), bytes });
            }
            _ => return Err(format!("the line {line:?} is not `ID BYTES`").into()),
        }
    }
    Ok(requests)
}

/// The workload of this name for a cache of `size` bytes.
pub(crate) fn generate(name: &str, size: u64) -> Option<Vec<Request>> {
    let mut random = Random::new(1);
    let web = || Popularity::new(8 * size, KB, 2 * MB);
    let requests = match name {
        "zipf" => web().draw(&mut random, 16 * size, 0),
        "large" => Popularity::new(8 * size, 10 * KB, size / 8).draw(&mut random, 32 * size, 0),
        "scans" => {
            let popularity = web();
            let round = |round: u64| {
                let scan = (0..size / MB).map(move |at| (round + 1) << 32 | at);
                let scan = scan.map(|id| Request { id, bytes: MB });
                popularity.draw(&mut random, 3 * size, 0).into_iter().chain(scan)
            };
            (0..4).flat_map(round).collect()
        }
        "shifts" => {
            let popularity = web();
            (0..4).flat_map(|round| popularity.draw(&mut random, 4 * size, round << 32)).collect()
        }
        "recent" => {
            let bytes = 250 * KB;
            let window = (size / bytes / 2).max(1);
            let step = |id: u64| {
                let again = random.one_in(2).then(|| id.saturating_sub(random.below(window)));
                std::iter::once(id).chain(again).map(move |id| Request { id, bytes })
            };
            (0..8 * size / bytes).flat_map(step).collect()
        }
        "loop" => {
            let pass = (0..size / MB * 5 / 4).map(|id| Request { id, bytes: MB });
            std::iter::repeat_n(pass, 8).flatten().collect()
        }
        "once" => (0..2 * size / MB).map(|id| Request { id, bytes: MB }).collect(),
        _ => return None,
    };
    Some(requests)
}

/// Objects whose popularity follows Zipf's law with the exponent 0.9.
struct Popularity {
    /// The size of each object, and the sum of the weights up to it.
    objects: Vec<(u64, f64)>,
}

impl Popularity {
    /// Objects of `footprint` bytes together. The logarithms of their sizes are uniform.
    fn new(footprint: u64, smallest: u64, largest: u64) -> Self {
        let mut random = Random::new(2);
        let mut objects = Vec::new();
        let mut total = 0;
        let mut weights = 0.0;
        while total < footprint {
            let factor = (largest as f64 / smallest as f64).powf(fraction(&mut random));
            let bytes = whole(smallest as f64 * factor);
            weights += (objects.len() as f64 + 1.0).powf(-0.9);
            objects.push((bytes, weights));
            total += bytes;
        }
        Self { objects }
    }

    /// Requests for `bytes` bytes together, to objects that are numbered from `first_id`.
    fn draw(&self, random: &mut Random, bytes: u64, first_id: u64) -> Vec<Request> {
        let all = self.objects.last().map_or(0.0, |(_, weights)| *weights);
        let mut requests = Vec::new();
        let mut total = 0;
        while total < bytes {
            let point = fraction(random) * all;
            let rank = self.objects.partition_point(|(_, weights)| *weights < point);
            let request = Request { id: first_id + rank as u64, bytes: self.objects[rank].0 };
            requests.push(request);
            total += request.bytes;
        }
        requests
    }
}

fn fraction(random: &mut Random) -> f64 {
    random.below(1 << 53) as f64 / (1u64 << 53) as f64
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn whole(bytes: f64) -> u64 {
    (bytes.round() as u64).max(1)
}
