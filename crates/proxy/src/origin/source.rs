//! [`ResponseSource`]: who has answered a fetch. The cache hides that, but a mirror must not take every answer for that of its service.
use http::header::{HeaderMap, HeaderName};
use http::response::Parts;
use straightway_caching::CACHE_STATUS;
use straightway_caching::structured::split;

use crate::reason::Reason;
use crate::upstream::FromBackup;

/// The header with which a member tells another that its stand-in replaces a 404 or 410.
pub(crate) const GONE_HEADER: HeaderName = HeaderName::from_static("straightway-gone");

/// A response extension that means that another member has answered, perhaps from its cache or from a backup origin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromMember;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseSource {
    Origin,
    /// A further origin, because an earlier one has failed.
    Backup,
    Member,
    /// Another member has sent a stale response, because the origin fails or no longer has the content.
    MemberStandIn {
        is_gone: bool,
    },
}

impl ResponseSource {
    /// Also removes [`GONE_HEADER`], which must not be stored.
    pub(super) fn take_from(head: &mut Parts, is_from_member: bool) -> Self {
        if !is_from_member {
            let is_backup = head.extensions.get::<FromBackup>().is_some();
            return if is_backup { Self::Backup } else { Self::Origin };
        }
        let is_gone = head.headers.remove(GONE_HEADER).is_some();
        if sender_reports(&head.headers, Reason::OriginError) && !head.status.is_server_error() {
            Self::MemberStandIn { is_gone }
        } else {
            Self::Member
        }
    }
}

/// Whether the last entry of `Cache-Status` has `reason` as its detail.
pub(super) fn sender_reports(headers: &HeaderMap, reason: Reason) -> bool {
    let status = headers.get_all(CACHE_STATUS).iter().next_back();
    let parameters = status.into_iter().flat_map(|line| split(line.as_bytes(), b';'));
    parameters
        .filter_map(|parameter| parameter.trim_ascii().strip_prefix(b"detail="))
        .any(|detail| detail == reason.name().as_bytes())
}
