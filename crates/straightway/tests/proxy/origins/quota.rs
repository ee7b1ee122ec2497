//! [`Quota`]: the rate limits of the public hub and registry.
use std::collections::HashMap;

use parking_lot::Mutex;

use super::{Asked, Reply};

/// The counted requests that one login may make.
const LIMIT: usize = 3000;

/// Counts each login's requests for a hub's files and a registry's manifests.
#[derive(Default)]
pub struct Quota(Mutex<HashMap<String, usize>>);

impl Quota {
    /// Adds the rest of the quota to the reply of `answer`, or replies 429.
    pub fn charge(&self, asked: &Asked, answer: impl FnOnce() -> Reply) -> Reply {
        let is_file = asked.target.contains("/resolve/");
        if !is_file && !asked.target.contains("/manifests/") {
            return answer();
        }
        let login = asked.field("authorization").unwrap_or_default();
        let mut counts = self.0.lock();
        let used = counts.entry(login.to_owned()).or_default();
        *used += usize::from(is_file || asked.method == "GET");
        let left = LIMIT.saturating_sub(*used);
        let reply = if *used <= LIMIT { answer() } else { Reply::status(429) };
        if is_file {
            return reply.with(format!("ratelimit: \"resolvers\";r={left};t=300"));
        }
        reply
            .with(format!("ratelimit-limit: {LIMIT};w=21600"))
            .with(format!("ratelimit-remaining: {left};w=21600"))
    }
}
