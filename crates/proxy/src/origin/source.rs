//! [`ResponseSource`]: the source of a fetch's response. The cache hides it, but a mirror must not take every answer for its service's.
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{Response, response};
use straightway_caching::CACHE_STATUS;
use straightway_caching::structured::split;

use crate::reason::Reason;
use crate::upstream::{FromBackup, StatusClass};

/// The header with which a member tells another what `Cache-Status` does not show: [`GONE`] or [`SECOND_HAND`].
const SOURCE_HEADER: HeaderName = HeaderName::from_static("straightway-source");
const GONE: HeaderValue = HeaderValue::from_static("gone");
const SECOND_HAND: HeaderValue = HeaderValue::from_static("second-hand");

/// The response extension for [`ResponseSource::SecondHand`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct SecondHand;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseSource {
    /// The origin has sent the response for this very request, perhaps through another member.
    Origin,
    /// A further origin, because an earlier one has failed.
    Backup,
    /// Another member, which has the response from a cache, an earlier request or a backup origin.
    SecondHand,
    /// Another member's stale response, because the origin fails or has withdrawn the content. `is_gone` stands for a 404 or 410.
    MemberStandIn { is_gone: bool },
}

impl ResponseSource {
    /// Also removes what [`tell_member`] has added, which must not be stored.
    pub(super) fn take_from(head: &mut response::Parts, is_from_member: bool) -> Self {
        if !is_from_member {
            let is_backup = head.extensions.get::<FromBackup>().is_some();
            return if is_backup { Self::Backup } else { Self::Origin };
        }
        let note = head.headers.remove(SOURCE_HEADER);
        let is_shared = |parameter: &[u8]| matches!(parameter, b"hit" | b"collapsed");
        if sender_reports(&head.headers, Reason::OriginError)
            && StatusClass::from_status(head.status) != StatusClass::Outage
        {
            Self::MemberStandIn { is_gone: note == Some(GONE) }
        } else if note.is_some() || sender_parameters(&head.headers).any(is_shared) {
            Self::SecondHand
        } else {
            Self::Origin
        }
    }
}

/// Passes the source of a response on to another member. `is_gone`: the response stands in for a 404 or 410.
pub(crate) fn tell_member(head: &mut Response<()>, is_gone: bool) {
    let marks = head.extensions();
    if is_gone {
        head.headers_mut().insert(SOURCE_HEADER, GONE);
    } else if marks.get::<FromBackup>().is_some() || marks.get::<SecondHand>().is_some() {
        head.headers_mut().insert(SOURCE_HEADER, SECOND_HAND);
    }
}

/// Whether the last entry of `Cache-Status` has `reason` as its detail.
pub(super) fn sender_reports(headers: &HeaderMap, reason: Reason) -> bool {
    sender_parameters(headers)
        .any(|parameter| parameter.strip_prefix(b"detail=") == Some(reason.name().as_bytes()))
}

fn sender_parameters(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let status = headers.get_all(CACHE_STATUS).iter().next_back();
    status.into_iter().flat_map(|line| split(line.as_bytes(), b';')).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_entry_of_cache_status_gives_the_source_of_a_members_answer() {
        let stand_in = ResponseSource::MemberStandIn { is_gone: false };
        for (status, parameters, expected) in [
            (200, "fwd=uri-miss; stored", ResponseSource::Origin),
            (304, "fwd=stale; fwd-status=304; collapsed=?0", ResponseSource::Origin),
            (200, "fwd=uri-miss; collapsed", ResponseSource::SecondHand),
            (200, "hit; ttl=3", ResponseSource::SecondHand),
            (304, "hit; ttl=-3; detail=origin-error", stand_in),
            (429, "fwd=uri-miss; detail=origin-error", ResponseSource::Origin),
        ] {
            let response = Response::builder()
                .status(status)
                .header(CACHE_STATUS, "straightway; hit; detail=origin-error")
                .header(CACHE_STATUS, format!("straightway; {parameters}"));
            let (mut head, ()) = response.body(()).unwrap().into_parts();
            assert_eq!(ResponseSource::take_from(&mut head, true), expected, "{parameters}");
        }
    }
}
