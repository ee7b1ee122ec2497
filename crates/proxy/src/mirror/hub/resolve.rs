//! The step *resolve* at a hub: which commit and which bytes does a file's URL mean?
//!
//! Many URLs and logins lead to one file, and each has its own name entry. A missing or stale entry is derived from another one of the same
//! commit, if [`permit`](super::permit) allows it. Only otherwise does it cost a request of the hub's quota.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AGE, DATE};
use http::{HeaderMap, Method, Response, StatusCode};
use straightway_caching::{CACHE_STATUS, ResponseDirectives};
use straightway_mirrors::HubRequest;
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit};

use super::facts::BranchHead;
use super::permit::{HubAccess, commit_of_name};
use crate::clock::now_ms;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::set_lifetime;
use crate::mirror::entries::read_to_vec;
use crate::request::mirrored::{
    DIGEST_HEADER, MirrorRequest, MirrorStep, SharedBodyId, VERIFIED_HEADER, parse_header,
};
use crate::route::LocatedResource;
use crate::upstream::{FromBackup, OriginBody};

/// How long a request waits for another one to resolve their branch.
const BRANCH_WAIT: Duration = Duration::from_secs(1);
/// The hub keeps no longer files in Git.
const MAX_SMALL_FILE_BYTES: usize = 10 << 20;

/// Where a name entry comes from.
pub(crate) enum Resolution {
    /// From stored entries.
    Derived(HeaderMap),
    /// From the hub, at the commit to which the requested branch has pointed at `asked_ms`.
    AtCommit { located: Arc<LocatedResource>, asked_ms: u64 },
    /// From the hub, at the requested URL. Other files of the branch wait while the guard is held.
    AsRequested(Option<OwnedMutexGuard<()>>),
}

/// A small file on its way from one cache entry to another.
struct CopiedBody {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl HubAccess<'_> {
    /// Decides how to get the name entry `wanted`. `is_stale` is true if the cache has an outdated one.
    pub(crate) async fn resolve(self, wanted: &MirrorRequest, is_stale: bool) -> Resolution {
        let denials = &self.reader.hub.calls.denials;
        if self.validity().ttl.is_zero()
            || wanted.is_private()
                && denials.awaits_answer(
                    self.reader.client_request,
                    &wanted.located.root,
                    self.request,
                )
        {
            return Resolution::AsRequested(None);
        }
        if let Some(commit) = self.request.commit() {
            // An anonymous entry of a commit does not expire, so a purge has asked for the hub's answer.
            let is_purged = is_stale && self.reader.credentials.is_none();
            let head = BranchHead { commit: commit.to_owned(), asked_ms: now_ms() };
            let name = if is_purged {
                None
            } else {
                self.derive_from_stored(wanted, &head, HubRequest::MAIN).await
            };
            return name.map_or(Resolution::AsRequested(None), Resolution::Derived);
        }
        let mut head = self.branch_head().await;
        if head.is_none() {
            let lock = self
                .reader
                .hub
                .facts
                .branch_locks
                .share((self.fact_key(), &self.request.revision), Mutex::default);
            if let Ok(guard) = lock.clone().try_lock_owned() {
                return Resolution::AsRequested(Some(guard));
            }
            drop(tokio::time::timeout(BRANCH_WAIT, lock.lock()).await);
            head = self.branch_head().await;
        }
        let Some(head) = head else { return Resolution::AsRequested(None) };
        if let Some(name) = self.derive_from_stored(wanted, &head, &self.request.revision).await {
            return Resolution::Derived(name);
        }
        let file = self.file_in(&head.commit);
        let located = file.and_then(|file| {
            self.reader
                .client_request
                .route
                .relocate(&wanted.located, file.located.place.path.clone())
        });
        located.map_or(Resolution::AsRequested(None), |located| Resolution::AtCommit {
            located: Arc::new(located),
            asked_ms: head.asked_ms,
        })
    }

    async fn branch_head(self) -> Option<BranchHead> {
        let described = self.reader.resolve_stored_revision(self.request).await;
        let by_file = self.reader.hub.facts.branches.get((self.fact_key(), &self.request.revision));
        let validity = self.validity();
        let described = described
            .map(|(age_secs, commit)| BranchHead { commit, asked_ms: validity.asked_ms(age_secs) });
        // A description alone does not do if a forgotten purge may have outdated it, or if a centre may have given it a shorter lifetime.
        let started_ms = self.reader.hub.facts.started_ms;
        let is_from_earlier_run =
            described.as_ref().is_some_and(|head| head.asked_ms + 1000 < started_ms);
        if by_file.is_none()
            && (is_from_earlier_run || self.reader.client_request.route.has_centre())
        {
            return None;
        }
        validity.branch_head(by_file.map(|(head, _)| head), described)
    }

    /// Learns the requested branch's commit from the hub's answer for one of its files.
    pub(crate) fn note_branch(self, name: &Response<OriginBody>, asked_ms: u64) {
        let headers = name.headers();
        if let Some(commit) = HubRequest::commit_of(headers)
            && self.request.commit().is_none()
            && name.extensions().get::<FromBackup>().is_none()
            && ResponseDirectives::of(headers, &[]).max_age >= Some(self.validity().ttl)
        {
            let age_ms = parse_header::<u64>(headers, &AGE).unwrap_or(0).saturating_mul(1000);
            let head =
                BranchHead { commit: commit.to_owned(), asked_ms: asked_ms.saturating_sub(age_ms) };
            let branches = &self.reader.hub.facts.branches;
            let key = (self.fact_key(), &self.request.revision);
            // A slow answer must not move the branch back.
            if branches.get(&key).is_none_or(|(known, _)| {
                known.asked_ms <= asked_ms || !self.validity().holds(known.asked_ms)
            }) {
                branches.insert(key, head);
            }
        }
    }

    /// Makes the hub's answer for a commit expire with the branch, which was resolved at `asked_ms`.
    pub(crate) fn expire_with_branch(self, name: &mut Response<OriginBody>, asked_ms: u64) {
        let status = name.status();
        let headers = name.headers_mut();
        let Some(lifetime) = ResponseDirectives::of(headers, &[]).max_age else { return };
        let age_secs = now_ms().saturating_sub(asked_ms) / 1000;
        headers.insert(AGE, age_secs.into());
        let lifetime = self.validity().ttl.min(lifetime + Duration::from_secs(age_secs));
        set_lifetime(headers, self.reader.client_request.policy(), status, Some(lifetime));
    }

    /// Looks for the file of `head`'s commit under that commit and under `branch`. Public entries come first, because one proof serves all
    /// their readers. The entry of one login never serves another.
    async fn derive_from_stored(
        self,
        wanted: &MirrorRequest,
        head: &BranchHead,
        branch: &str,
    ) -> Option<HeaderMap> {
        let mut old_names = Vec::new();
        for reader in self.reader.with_anonymous_fallback().into_iter().rev() {
            let owner = Self { reader, ..self };
            for revision in [&head.commit, branch] {
                let path = self.file_in(revision)?;
                let request =
                    reader.request(&path, MirrorStep::Name, Method::GET, HeaderMap::new());
                // The cache still has the former entry while one with a corrected digest is being stored.
                let arriving = reader.entries.in_flight.find_arriving_body(request.key(), |_| true);
                let Some(name) = reader.get_stored_for(request).await else { continue };
                let (name, ()) = name.head.into_parts();
                let is_outdated = arriving.is_some_and(|arriving| {
                    arriving.head.headers().get(DIGEST_HEADER) != name.headers.get(DIGEST_HEADER)
                });
                if is_outdated
                    || name.status != StatusCode::OK
                    || commit_of_name(&name.headers) != Some(&head.commit)
                {
                    continue;
                }
                let validity = owner.validity();
                let asked_ms =
                    validity.asked_ms(parse_header(&name.headers, &AGE).unwrap_or(u64::MAX));
                if validity.holds(asked_ms) {
                    return Some(self.derive_name(
                        name.headers,
                        wanted,
                        asked_ms.min(head.asked_ms),
                    ));
                }
                old_names.push((owner, name.headers));
            }
        }
        for (owner, name) in old_names {
            if let Some(asked_ms) = owner.permit(&name, self.reader).await {
                return Some(self.derive_name(name, wanted, asked_ms.min(head.asked_ms)));
            }
        }
        None
    }

    /// Copies a small file that is stored under its commit or its default branch. Git's IDs name no body that all paths share, because
    /// SHA-1 is too weak for that, so each URL has its own.
    pub(crate) async fn copy_small_file(self, body: &SharedBodyId) -> Option<Response<OriginBody>> {
        body.digest.as_ref().filter(|digest| digest.algorithm().is_git())?;
        let path = match &body.versioned_path {
            Some(path) => self.reader.locate(path)?,
            None => self.request.commit().and_then(|_| self.file_in(HubRequest::MAIN))?,
        };
        let copy = self.reader.get_stored(&path, MirrorStep::Body(body.clone())).await?;
        let memory = self.reader.entries.bodies.memory.reserve_prefetch(body.len?)?;
        let mut headers = copy.head.headers().clone();
        for name in [AGE, CACHE_STATUS, DATE, VERIFIED_HEADER] {
            headers.remove(name);
        }
        let bytes = read_to_vec(copy, MAX_SMALL_FILE_BYTES)
            .await
            .ok_or_log("a stored file cannot be copied")?;
        let mut response = Response::new(OriginBody::from_bytes(Bytes::from_owner(CopiedBody {
            bytes,
            _memory: memory,
        })));
        *response.headers_mut() = headers;
        Some(response)
    }
}

impl AsRef<[u8]> for CopiedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
