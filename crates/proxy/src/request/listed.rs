//! Checks whether a mirror's cached response is outdated, judging by the package index that the client received and by uploads through the
//! node.
use http::StatusCode;
use http::header::{ETAG, LAST_MODIFIED};
use percent_encoding::percent_decode_str;
use straightway_caching::Stored;
use straightway_mirrors::FreshnessClass;

use super::ProxyRequest;
use super::mirrored::{DIGEST_HEADER, MirrorStep};
use crate::route::{LifetimeRule, LocatedResource};

/// The result of comparing a cached response with the package index that the client has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexComparison {
    /// The response matches the client's index version, so it is served even if it is stale.
    Matches,
    /// The response must be revalidated, because it predates a change to the package index. Holds the time of that change in Unix
    /// milliseconds.
    NeedsRevalidation(u64),
    /// The index lists a different digest than the stored response has.
    Replaced,
}

impl ProxyRequest {
    /// Compares a stored response with the index version that the client has received. Returns `None` if the normal freshness rules apply.
    pub(crate) fn compare_with_index(&self, head: &Stored) -> Option<IndexComparison> {
        let mirror_request = self.mirror_request.as_ref()?;
        let listing = mirror_request.located.listing.as_ref()?;
        let requested_ms = head.times().requested.unix_ms();
        match listing.rule {
            // Skip a shared body, because the name entry that points to it is compared with the index instead.
            _ if matches!(mirror_request.step, MirrorStep::Body(_)) => return None,
            // The index must not override a required revalidation, which follows a purge that this member may have missed.
            _ if head.freshness().must_validate() => return None,
            LifetimeRule::Stored => return Some(IndexComparison::Matches),
            LifetimeRule::Since(changed_ms) => {
                return (requested_ms < changed_ms)
                    .then_some(IndexComparison::NeedsRevalidation(changed_ms));
            }
            _ => {}
        }
        let headers = head.headers();
        let since_ms = listing.since_ms;
        let digests = listing
            .digest
            .as_deref()
            .zip(headers.get(DIGEST_HEADER).and_then(|stored_digest| stored_digest.to_str().ok()));
        match digests.filter(|(a, b)| a.split(':').next() == b.split(':').next()) {
            Some((listed_digest, stored_digest)) if listed_digest == stored_digest => {
                (listing.rule == LifetimeRule::Listed).then_some(IndexComparison::Matches)
            }
            // The digests differ. Ignore that if the cached file is newer than the index, because the index then describes an earlier
            // version.
            Some(_) => (requested_ms <= since_ms).then_some(IndexComparison::Replaced),
            None => {
                // Revalidate only if that is cheap. Files without a validator would all be downloaded again after every change to the
                // index.
                let is_cheap = head.status() != StatusCode::OK
                    || headers.contains_key(ETAG)
                    || headers.contains_key(LAST_MODIFIED);
                (requested_ms < since_ms && is_cheap)
                    .then_some(IndexComparison::NeedsRevalidation(since_ms))
            }
        }
    }

    /// Whether `link`, taken from a package index that this node has rewritten, points to the requested path. Ignores the query.
    pub(crate) fn is_target_of(&self, link: &str) -> bool {
        let path = link.strip_prefix(&self.node_url()).unwrap_or(link).split('?').next();
        percent_decode_str(path.unwrap_or_default())
            .eq(percent_decode_str(self.original.path_and_query.path()))
    }

    /// Whether a write to the repository could invalidate a response with `status`. That is the case for a mirror's mutable resources,
    /// such as tags, and for cached errors such as 404.
    pub(crate) fn is_for_pointer(&self, status: StatusCode) -> bool {
        self.located_resource().is_some_and(|located| {
            located.resource.class == FreshnessClass::Revalidate || status != StatusCode::OK
        })
    }

    /// Returns the mirror's resource, unless the request is for the shared body to which that leads.
    pub(crate) fn located_resource(&self) -> Option<&LocatedResource> {
        let located = &self.mirror_request.as_ref()?.located;
        (!self.is_for_shared_body()).then_some(located)
    }
}
