//! Decides which check a mirror's range request gets. No I/O.
use std::ops::Range;
use std::time::Duration;

use straightway_caching::range::{Decision, decide};

use crate::request::RangeClient;
use crate::shared::corrupt_deliveries::RETRY_PERIOD;

/// An open-ended range of up to this length may be a read of a file's footer, which must not wait for the whole file.
pub(super) const MAX_FOOTER_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeCheck {
    /// Serve the range like any other.
    None,
    /// Withhold the end of the range until the file is verified, if it [completes a download](completes_download).
    Verify,
    /// Answer with the whole file, so that the client discards the bytes that it has.
    SendWhole,
    /// Answer 412, because the client would keep its bytes.
    Refuse,
}

impl RangeCheck {
    /// Chooses the check for the `Range` header `range`. `len` is the file's length, if it is known yet. `corruption_age` is the time since
    /// clients may have received wrong bytes of the file.
    pub(super) fn choose(
        range: &[u8],
        len: Option<u64>,
        client: RangeClient,
        corruption_age: Option<Duration>,
    ) -> Self {
        let is_single = !range.contains(&b',');
        if client == RangeClient::Verifier || is_single && range.starts_with(b"bytes=0-") {
            return Self::None;
        }
        // No client with wrong bytes has the whole length, so one that asks for more only learns that its file is complete.
        if len.is_some_and(|len| decide(range, len) == Decision::Unsatisfiable) {
            return Self::None;
        }
        let may_resume = is_single && (range.ends_with(b"-") || client != RangeClient::Ordinary);
        // The length does not matter here, because a download with a wrong digest is cut just before its end.
        if corruption_age.is_some_and(|age| may_resume || age < RETRY_PERIOD) {
            return if client == RangeClient::Wget { Self::Refuse } else { Self::SendWhole };
        }
        let completes = |len| match decide(range, len) {
            Decision::Single(bytes) => completes_download(&bytes, len, client),
            _ => false,
        };
        if may_resume && len.is_none_or(completes) { Self::Verify } else { Self::None }
    }
}

/// Whether a client that may be resuming probably has all of a file of `len` bytes once it has `range`.
pub(super) fn completes_download(range: &Range<u64>, len: u64, client: RangeClient) -> bool {
    let may_be_footer =
        client == RangeClient::Ordinary && len - range.start <= MAX_FOOTER_BYTES as u64;
    range.end == len && !may_be_footer
}

/// Whether the `Range` header `range` comes from a client that has exactly `len` bytes. One with more has got a longer, wrong file.
pub(super) fn resumes_at_end(range: &[u8], len: u64) -> bool {
    range == format!("bytes={len}-").as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_gets_its_check_before_just_after_and_long_after_wrong_bytes() {
        use RangeCheck::{None as Plain, Refuse, SendWhole, Verify};
        use RangeClient::{Aria2, Ordinary, Verifier, Wget};
        for (range, client, expected) in [
            ("0-", Ordinary, [Plain; 3]),
            ("0-9", Aria2, [Plain; 3]),
            ("9-", Verifier, [Plain; 3]),
            ("1048575-", Ordinary, [Verify, SendWhole, SendWhole]),
            ("1048576-", Ordinary, [Plain, SendWhole, SendWhole]),
            ("2097152-", Wget, [Plain; 3]),
            ("9-2097151", Ordinary, [Plain, SendWhole, Plain]),
            ("-2000000", Ordinary, [Plain, SendWhole, Plain]),
            ("0-1,9-", Ordinary, [Plain, SendWhole, Plain]),
            ("2097151-", Wget, [Verify, Refuse, Refuse]),
            ("9-99", Aria2, [Plain, SendWhole, SendWhole]),
            ("2097000-2097151", Aria2, [Verify, SendWhole, SendWhole]),
        ] {
            let range = format!("bytes={range}");
            let choose = |age| RangeCheck::choose(range.as_bytes(), Some(2 << 20), client, age);
            assert_eq!(
                [None, Some(Duration::ZERO), Some(RETRY_PERIOD)].map(choose),
                expected,
                "{range} {client:?}"
            );
        }
    }
}
