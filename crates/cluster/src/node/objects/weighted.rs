//! Weighted rendezvous hashing, for candidates with different capacities.
use super::unlogged::rendezvous_hash;

/// Computes the weighted rendezvous hash of `key` for the candidate with ID `candidate_id`. Each candidate scores highest for a share of
/// keys proportional to its `weight`. With equal weights, the order matches the unweighted member ranking.
#[doc(hidden)]
pub fn weighted_rank(key: &str, candidate_id: u64, weight: u64) -> f64 {
    // Map the hash to a value strictly between 0 and 1, so that its logarithm is finite and non-zero.
    let uniform = ((rendezvous_hash(key, candidate_id) >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
    weight as f64 / -uniform.ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_get_keys_in_proportion_to_their_weights() {
        let mut counts = [0_u64; 3];
        for key in (0..7000).map(|index| format!("http://a/b#0123456789abcdef.{index:x}")) {
            let rank = |at: &usize| weighted_rank(&key, *at as u64, 1 << at);
            let highest = (0..3).max_by(|place, other| rank(place).total_cmp(&rank(other)));
            counts[highest.expect("a place")] += 1;
        }
        for (count, expected) in counts.into_iter().zip([1000, 2000, 4000]) {
            assert!(count.abs_diff(expected) < expected / 10, "{counts:?}");
        }
    }
}
