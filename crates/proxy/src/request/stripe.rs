//! The headers that cluster members exchange about a *striped* body, whose slices are spread across members.
use http::{HeaderName, HeaderValue};

/// The header that carries the [`StripeRole`] in requests between members. Clients must not be able to forge it. Its name begins with
/// `x-forwarded-` because even members on older releases strip such headers from client requests.
pub(crate) const STRIPE_ROLE_HEADER: HeaderName = HeaderName::from_static("x-forwarded-stripe");
/// The header that carries the [`StripeLayout`] in a response to a member. Such a response has the headers for the whole body, but no
/// content.
pub(crate) const STRIPE_LAYOUT_HEADER: HeaderName = HeaderName::from_static("straightway-striped");
/// Request header with which a member marks an `only-if-cached` request as likely to miss. A miss then returns 204 and is not counted as an
/// error.
pub(crate) const MISS_EXPECTED_HEADER: HeaderName = HeaderName::from_static("straightway-optional");

/// The purpose of a request for a striped body (one whose slices are spread across cluster members).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum StripeRole {
    /// An ordinary request for the body, regardless of which members store its slices.
    #[default]
    None,
    /// Asks for only the response headers if the body is spread across members, because the requester fetches the slices itself.
    AcceptsHeadOnly,
    /// Requests bytes from the slice `index`. If `is_use` is true, a hit counts as an access for the eviction policy.
    Slice { index: u64, is_use: bool },
    /// Asks which slices the member has.
    ListSlices,
    /// Asks which slices the member has, and for the checksums of the slices that have not yet passed the body's digest check.
    Checksums,
    /// Asks for the checksums of the slices that have passed the body's digest check.
    VerifiedChecksums,
    /// Reports that a client has received corrupt bytes, so no member may let that download complete.
    Damaged,
    /// Tells the member that its slices of a body have passed the digest check. `number` is the body's ID. Slices stored after the time
    /// `until_ms` are not covered.
    Verified { number: u64, until_ms: u64 },
    /// Tells the member to remove its slices, because the body failed its digest check.
    WrongDigest,
    /// Tells the member to remove its slices, because the origin has changed or removed the file.
    Outdated,
}

/// How a body that is spread across members is divided into slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StripeLayout {
    /// Length of the whole body in bytes.
    pub(crate) len: u64,
    /// Length of each slice but the last. Never 0.
    pub(crate) slice_len: u64,
    /// Whether this request started caching the body. If so, the download is completed even if the client disconnects.
    pub(crate) is_new: bool,
}

impl StripeRole {
    pub(crate) fn parse(value: &HeaderValue) -> Option<Self> {
        Some(match value.to_str().ok()? {
            "head" => Self::AcceptsHeadOnly,
            "survey" => Self::ListSlices,
            // The value is not "checksums", because older releases use that word to request a different kind of checksum.
            "crc32c" => Self::Checksums,
            "right-sums" => Self::VerifiedChecksums,
            "damaged" => Self::Damaged,
            "wrong-digest" => Self::WrongDigest,
            "outdated" => Self::Outdated,
            other => match other.split_once('=')? {
                (kind @ ("use" | "fill"), index) => {
                    Self::Slice { index: index.parse().ok()?, is_use: kind == "use" }
                }
                ("verified", arguments) => {
                    let (number, until_ms) = arguments.split_once(' ')?;
                    Self::Verified {
                        number: number.parse().ok()?,
                        until_ms: until_ms.parse().ok()?,
                    }
                }
                _ => return None,
            },
        })
    }

    pub(crate) fn to_value(self) -> Option<HeaderValue> {
        Some(HeaderValue::from_static(match self {
            Self::None => return None,
            Self::Slice { index, is_use } => {
                return format!("{}={index}", if is_use { "use" } else { "fill" }).try_into().ok();
            }
            Self::Verified { number, until_ms } => {
                return format!("verified={number} {until_ms}").try_into().ok();
            }
            Self::Checksums => "crc32c",
            Self::VerifiedChecksums => "right-sums",
            Self::Damaged => "damaged",
            Self::AcceptsHeadOnly => "head",
            Self::ListSlices => "survey",
            Self::WrongDigest => "wrong-digest",
            Self::Outdated => "outdated",
        }))
    }

    pub(crate) fn is_slice(self) -> bool {
        matches!(self, Self::Slice { .. })
    }

    /// Whether this is a control request about a member's slices, rather than a read of the body.
    pub(crate) fn is_control(self) -> bool {
        !matches!(self, Self::None | Self::AcceptsHeadOnly | Self::Slice { .. })
    }
}

impl StripeLayout {
    pub(crate) fn parse(value: &HeaderValue) -> Option<Self> {
        let mut words = value.to_str().ok()?.split(' ');
        let len = words.next()?.parse().ok()?;
        let slice_len = words.next()?.parse().ok()?;
        (slice_len > 0).then(|| Self { len, slice_len, is_new: words.next() == Some("new") })
    }

    pub(crate) fn to_value(self) -> Option<HeaderValue> {
        let suffix = if self.is_new { " new" } else { "" };
        format!("{} {}{suffix}", self.len, self.slice_len).try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_read_what_they_write() {
        for role in [
            StripeRole::AcceptsHeadOnly,
            StripeRole::Slice { index: 7, is_use: true },
            StripeRole::Slice { index: 0, is_use: false },
            StripeRole::ListSlices,
            StripeRole::Checksums,
            StripeRole::VerifiedChecksums,
            StripeRole::Damaged,
            StripeRole::Verified { number: u64::MAX, until_ms: 7 },
            StripeRole::WrongDigest,
            StripeRole::Outdated,
        ] {
            assert_eq!(StripeRole::parse(&role.to_value().unwrap()), Some(role));
        }
        for is_new in [true, false] {
            let stripes = StripeLayout { len: 100, slice_len: 8, is_new };
            assert_eq!(StripeLayout::parse(&stripes.to_value().unwrap()), Some(stripes));
        }
        assert_eq!(StripeLayout::parse(&HeaderValue::from_static("100 0")), None);
    }
}
