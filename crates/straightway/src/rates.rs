//! Per-client limits on the request rate and the response bandwidth.
//!
//! A client is identified by its IPv4 address or its IPv6 /64 prefix, because a machine can choose any address within its /64. The limiter
//! is created only if a limit is configured.
mod share;
mod table;

use std::net::IpAddr;
use std::time::Duration;

use self::share::RateLimit;
use self::table::AllowanceTable;
use crate::config::settings::ClientLimits;

/// The burst allowance of the bandwidth limit, as a duration: a client may burst `bandwidth * BANDWIDTH_BURST_TIME` bytes. This compensates
/// for timers that fire late.
const BANDWIDTH_BURST_TIME: Duration = Duration::from_millis(100);

/// Enforces the per-client limits on request rate and bandwidth.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    request_limit: Option<RateLimit>,
    bandwidth_limit: Option<RateLimit>,
    allowances: AllowanceTable,
}

impl RateLimiter {
    /// Creates the rate limiter, or returns `None` if neither a request rate nor a bandwidth limit is configured.
    pub(crate) fn new(limits: &ClientLimits) -> Option<Box<Self>> {
        let request_limit = limits.requests.map(|rate| {
            let count = u64::from(rate.count.get());
            let steady_limit = RateLimit::new(count, rate.period, Duration::ZERO);
            let burst_ns = steady_limit.cost_ns(limits.burst.map_or(count, u64::from));
            RateLimit::new(count, rate.period, Duration::from_nanos(burst_ns))
        });
        let bandwidth_limit = limits.bandwidth.map(|bandwidth_limit| {
            RateLimit::new(bandwidth_limit, Duration::from_secs(1), BANDWIDTH_BURST_TIME)
        });
        let has_limits = request_limit.is_some() || bandwidth_limit.is_some();
        has_limits.then(|| {
            Box::new(Self { request_limit, bandwidth_limit, allowances: AllowanceTable::new() })
        })
    }

    /// Counts a request against the client's rate limit. If the limit is exceeded, the request is not counted, and the error is the time to
    /// wait.
    pub(crate) fn admit_request(&self, client: IpAddr, now_ns: u64) -> Result<(), Duration> {
        let Some(limit) = &self.request_limit else { return Ok(()) };
        self.allowances.with(client, |usage| {
            limit.check(usage.requests_until_ns, now_ns)?;
            usage.requests_until_ns = limit.charge(usage.requests_until_ns, now_ns, 1);
            Ok(())
        })
    }

    /// Returns the per-client bandwidth limit in bytes per second, or `None` if bandwidth is unlimited.
    pub(crate) fn bandwidth(&self) -> Option<u64> {
        self.bandwidth_limit.as_ref().map(RateLimit::per_second)
    }

    /// Checks whether more bytes may be sent to the client now. The error is the time to wait.
    pub(crate) fn may_send(&self, client: IpAddr, now_ns: u64) -> Result<(), Duration> {
        let Some(limit) = &self.bandwidth_limit else { return Ok(()) };
        self.allowances.with(client, |usage| limit.check(usage.bytes_until_ns, now_ns))
    }

    /// Counts bytes that were sent to the client.
    pub(crate) fn count_sent(&self, client: IpAddr, now_ns: u64, bytes: u64) {
        if let Some(limit) = &self.bandwidth_limit {
            self.allowances.with(client, |usage| {
                usage.bytes_until_ns = limit.charge(usage.bytes_until_ns, now_ns, bytes);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(requests: &str, burst: Option<u32>) -> RateLimiter {
        let requests = requests.parse().ok();
        let limits = ClientLimits { requests, burst, ..ClientLimits::default() };
        *RateLimiter::new(&limits).expect("a limit")
    }

    #[test]
    fn requests_beyond_the_burst_wait_for_their_turn() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let second = 1_000_000_000;
        let rates = rates("10/s", Some(2));
        for _ in 0..3 {
            assert_eq!(rates.admit_request(client, second), Ok(()));
        }
        assert_eq!(rates.admit_request(client, second), Err(Duration::from_millis(100)));
        assert_eq!(
            rates.admit_request(IpAddr::from([192, 0, 2, 2]), second),
            Ok(()),
            "another client"
        );
        assert_eq!(rates.admit_request(client, second + second / 10), Ok(()));
        assert!(rates.admit_request(client, second + second / 10).is_err());
        assert!(rates.bandwidth().is_none() && rates.may_send(client, 0).is_ok());
    }

    #[test]
    fn the_burst_is_that_of_the_rate_unless_it_is_set() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let rates = rates("30/m", None);
        let admitted = (0..100).filter(|_| rates.admit_request(client, 0).is_ok()).count();
        assert_eq!(admitted, 31);
        assert_eq!(rates.admit_request(client, 0), Err(Duration::from_secs(2)));
    }

    #[test]
    fn bytes_are_sent_at_the_rate_over_any_longer_time() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let limits = ClientLimits { bandwidth: Some(1000), ..ClientLimits::default() };
        let rates = RateLimiter::new(&limits).expect("a limit");
        let mut now_ns = 0;
        let mut sent = 0;
        while now_ns < 100_000_000_000 {
            match rates.may_send(client, now_ns) {
                Ok(()) => {
                    rates.count_sent(client, now_ns, 700);
                    sent += 700;
                }
                // A timer is late by up to 50 ms.
                Err(wait) => now_ns += u64::try_from(wait.as_nanos()).expect("short") + 50_000_000,
            }
        }
        assert!((100_000..=101_000).contains(&sent), "{sent}");
    }
}
