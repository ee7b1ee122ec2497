//! Quantiles of histograms.

/// Estimates a quantile of a histogram by linear interpolation within its bucket, as Prometheus does. The quantile is given in thousandths
/// (990 for p99). Values above the last bound count as that bound. Returns 0 for an empty histogram.
pub(crate) fn quantile(bounds: &[u64], buckets: &[u64], thousandths: u64) -> u64 {
    let total: u64 = buckets.iter().sum();
    // `rank` is the rank of the quantile, and `cumulative_count` is the number of samples passed so far. Both are scaled by 1000 to avoid
    // fractions.
    let rank = u128::from(total) * u128::from(thousandths);
    let mut cumulative_count = 0;
    let mut lower_bound = 0;
    for (count, upper_bound) in buckets.iter().zip(bounds) {
        let count = u128::from(*count) * 1000;
        if count > 0 && cumulative_count + count >= rank {
            let offset_in_bucket =
                u128::from(upper_bound - lower_bound) * (rank - cumulative_count) / count;
            return lower_bound + u64::try_from(offset_in_bucket).unwrap_or(0);
        }
        cumulative_count += count;
        lower_bound = *upper_bound;
    }
    if total == 0 { 0 } else { lower_bound }
}

#[cfg(test)]
mod tests {
    use super::quantile;

    #[test]
    fn values_are_spread_over_their_bucket() {
        let bounds = [100, 200, 400];
        for (buckets, median, last) in [
            ([0, 0, 0, 0], 0, 0),
            ([10, 0, 0, 0], 50, 99),
            ([0, 0, 10, 0], 300, 398),
            ([5, 0, 5, 0], 100, 396),
            ([1, 0, 0, 9], 400, 400),
        ] {
            assert_eq!(quantile(&bounds, &buckets, 500), median, "{buckets:?}");
            assert_eq!(quantile(&bounds, &buckets, 990), last, "{buckets:?}");
        }
    }
}
