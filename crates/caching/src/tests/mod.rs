//! Helpers shared by the tests of several rules.
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use proptest::test_runner::{Config, RngSeed};

use crate::{Policy, Stored, Times, Timestamp};

/// The same cases in every run.
pub(crate) fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(9111), failure_persistence: None, ..Config::default() }
}

/// Fields from lines such as `Vary: Accept`.
pub(crate) fn fields(lines: &str) -> HeaderMap {
    let mut fields = HeaderMap::new();
    for line in lines.lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once(':').expect("a colon");
        let name: HeaderName = name.trim().parse().expect("a field name");
        fields.append(name, HeaderValue::from_str(value.trim()).expect("a field value"));
    }
    fields
}

/// A response that was requested and arrived at the Unix epoch, for a request without fields.
pub(crate) fn stored(response: &str) -> Stored {
    stored_as(200, response)
}

/// As `stored`, but the head arrived on 7 November 1994, after all dates in the tests.
pub(crate) fn stored_in_1994(response: &str) -> Stored {
    let at = Timestamp::from_unix_ms(784_200_000_000);
    let policy = Policy::default();
    let times = Times::new(at, at);
    Stored::restore(&policy, StatusCode::OK, fields(response), &HeaderMap::new(), times)
}

/// A response with another status, at the epoch.
pub(crate) fn stored_as(status: u16, response: &str) -> Stored {
    let epoch = Timestamp::from_unix_ms(0);
    let times = Times::new(epoch, epoch);
    let status = StatusCode::from_u16(status).expect("a status");
    Stored::restore(&Policy::default(), status, fields(response), &HeaderMap::new(), times)
}
