//! Asks a commit's list what the tag of a hub's large file is.
//!
//! The tag of a file that has only a Xet hash may look like a SHA-256, and the headers need not show the difference. Taken for one, it would
//! fail each download, or open the blob of another repository.
use std::time::Duration;

use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG};
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::percent_decode_str;
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{
    Algorithm, Digest, HubQuery, HubRequest, ListedFile, is_linked_file, list_overrides,
};
use tokio::time::timeout;

use super::documents::OnMissingPage;
use super::list_table::{ListEnd, ListTable};
use super::permit::HubAccess;
use super::reader::HubReader;
use crate::mirror::entries::{fields, file_len};
use crate::mirror::service_calls::{IndexReadError, SkippedRedirect};
use crate::request::mirrored::{
    DIGEST_HEADER, MirrorRequest, MirrorStep, SharedBodyId, UNCONFIRMED_PREFIX, WITNESS_HEADER,
    parse_header, set_header,
};
use crate::upstream::FollowedResponse;

/// How long a file waits for the list. It is less than the silence that counts as an outage.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the other files of a commit do not wait for a list of which nothing has arrived in time.
const SLOW_LIST_PAUSE: Duration = Duration::from_mins(1);
/// The witness that no blob has.
const NO_ETAG: &[u8] = b"-";

/// What a commit's list says about the digest in a file's headers.
enum ListVerdict {
    /// The headers are right, or the hub has nothing else to say.
    Holds,
    /// The file has the digest of this entry instead.
    Overridden(ListedFile),
    /// The file's page of the list has not been read.
    Unconfirmed,
}

/// A request for an entry of a hub's file, whose digest the list may correct.
pub(crate) struct ListCheck<'a> {
    pub(crate) access: HubAccess<'a>,
    pub(crate) mirror_request: &'a MirrorRequest,
}

impl ListCheck<'_> {
    /// Corrects the `stated` digest of a hub's file by its commit's list, and returns whether it stays unconfirmed. Fails with 409 if a
    /// body's name entry is wrong.
    pub(crate) async fn apply_list(
        &self,
        followed: &FollowedResponse,
        stated: &mut Option<Digest>,
        stored_headers: &mut HeaderMap,
    ) -> Result<bool, IndexReadError> {
        let step = &self.mirror_request.step;
        if let MirrorStep::Body(name) = step {
            if self.refutes_name(followed, name).await {
                return Err(IndexReadError::Status(StatusCode::CONFLICT));
            }
            return Ok(false);
        }
        let mut len = stored_headers.get("x-linked-size").cloned();
        let verdict = self.consult_list(followed, stated.as_ref()).await;
        if let ListVerdict::Overridden(file) = &verdict {
            stated.clone_from(&file.digest);
            len = Some(file.len.into());
        }
        // Only the hub's length tells such a file from an error page of its storage.
        if matches!(step, MirrorStep::Name)
            && stated.as_ref().is_some_and(|digest| !digest.is_verifiable())
            && let Some(len) = len
        {
            stored_headers.insert(CONTENT_LENGTH, len);
        }
        Ok(matches!(verdict, ListVerdict::Unconfirmed))
    }

    /// Compares the `stated` digest with the file's entry in its commit's list.
    async fn consult_list(
        &self,
        followed: &FollowedResponse,
        stated: Option<&Digest>,
    ) -> ListVerdict {
        let mut hops = followed.first_server_headers().chain(followed.other_server_headers());
        let hub_hop = hops.find_map(|headers| Some((HubRequest::commit_of(headers)?, headers)));
        let Some((commit, headers)) = hub_hop else {
            return ListVerdict::Holds;
        };
        // Only large files are redirected to the hub's storage.
        let is_in_storage = followed.is_cross_server
            && HubRequest::commit_of(followed.response.headers()).is_none();
        // An earlier release has taken Git's SHA-256 for the plain one.
        let may_be_git_id = stated.is_some_and(|digest| {
            digest.algorithm() == Algorithm::Sha256 && digest.hex().len() == commit.len()
        });
        if !is_linked_file(headers) && !is_in_storage && !may_be_git_id {
            return ListVerdict::Holds;
        }
        let HubAccess { reader, request: hub_request } = self.access;
        let key = || (self.access.fact_key(), commit);
        let slow_lists = &reader.hub.facts.slow_lists;
        let may_fetch = !matches!(self.mirror_request.step, MirrorStep::Body(_))
            && slow_lists.get(key()).is_none_or(|((), age)| age >= SLOW_LIST_PAUSE);
        let search = Box::pin(search_list(reader, hub_request, commit, stated, may_fetch));
        let Ok(verdict) = timeout(LIST_TIMEOUT, search).await else {
            // The next search of a long list goes on behind the pages that have arrived.
            if reader.list_table(&hub_request.repository, commit).await.is_none() {
                slow_lists.insert(key(), ());
            }
            return ListVerdict::Unconfirmed;
        };
        verdict
    }

    /// Lets a name entry with an unconfirmed SHA-256 open only a blob that has come from the same object of the hub's storage. If the
    /// storage does not name its object, the file is stored under its own URL.
    pub(crate) fn restrict_name(&self, followed: &FollowedResponse, name: &mut HeaderMap) {
        let Some(digest) = parse_header::<Digest>(name, &DIGEST_HEADER) else { return };
        let headers = followed.response.headers();
        let is_skipped = followed.response.extensions().get::<SkippedRedirect>().is_some();
        if self.mirror_request.blob_key(Some(&digest)).is_none()
            || is_skipped && !headers.contains_key(WITNESS_HEADER)
        {
            return;
        }
        let is_from_storage = HubRequest::commit_of(headers).is_none();
        let etag = match headers.get(WITNESS_HEADER) {
            Some(earlier) if is_skipped => earlier.as_bytes().strip_prefix(UNCONFIRMED_PREFIX),
            _ if is_from_storage => headers.get(ETAG).map(HeaderValue::as_bytes),
            _ => None,
        };
        let etag = etag.unwrap_or(NO_ETAG);
        if etag == NO_ETAG {
            set_header(name, ETAG, format!("W/\"{}\"", digest.hex()));
        }
        let witness = HeaderValue::from_bytes(&[UNCONFIRMED_PREFIX, etag].concat());
        name.insert(WITNESS_HEADER, witness.unwrap_or(HeaderValue::from_static("unconfirmed -")));
        // The next entry may find the list.
        if ResponseDirectives::of(name, &[]).immutable {
            let policy = self.access.reader.client_request.policy();
            fields::set_lifetime(name, policy, StatusCode::OK, policy.default_lifetime);
        }
    }

    /// Whether the response for a body shows that its name entry has to be made again. That entry may be older than the stored list.
    async fn refutes_name(&self, followed: &FollowedResponse, name: &SharedBodyId) -> bool {
        let headers = followed.response.headers();
        if name.digest.as_ref().is_some_and(|digest| !digest.is_verifiable()) {
            return name.len.zip(file_len(headers)).is_some_and(|(stated, sent)| stated != sent);
        }
        let is_start = headers
            .get(CONTENT_RANGE)
            .is_none_or(|range| range.as_bytes().starts_with(b"bytes 0-"));
        is_start
            && matches!(
                self.consult_list(followed, name.digest.as_ref()).await,
                ListVerdict::Overridden(_)
            )
    }
}

/// Looks for the requested file in a list that does not hide its digest.
async fn search_list(
    client: HubReader<'_>,
    hub_request: &HubRequest,
    commit: &str,
    stated: Option<&Digest>,
    may_fetch: bool,
) -> ListVerdict {
    let HubRequest { repository, question: HubQuery::File(path), .. } = hub_request else {
        return ListVerdict::Holds;
    };
    let path = percent_decode_str(path).decode_utf8_lossy();
    for reader in client.with_anonymous_fallback() {
        if let Some(list) = reader.list_table(repository, commit).await
            && let Some(verdict) = verdict_of(&list, &path, stated)
        {
            return verdict;
        }
    }
    if !may_fetch {
        return ListVerdict::Unconfirmed;
    }
    let mut list = client.read_list(repository, commit, OnMissingPage::Fetch).await;
    if list.end == ListEnd::TooLong && verdict_of(&list, &path, stated).is_none() {
        list = client.read_list(repository, commit, OnMissingPage::FetchMore).await;
    }
    verdict_of(&list, &path, stated).unwrap_or(ListVerdict::Unconfirmed)
}

/// Returns `None` if these pages do not settle the digest of the file at `path`.
fn verdict_of(list: &ListTable, path: &str, stated: Option<&Digest>) -> Option<ListVerdict> {
    if let Some(row) = list.files.file(path)
        && let Some(listed) = &row.file.digest
    {
        return Some(if list_overrides(listed, stated) {
            ListVerdict::Overridden(row.file.clone())
        } else {
            ListVerdict::Holds
        });
    }
    if list.is_not_found {
        return Some(ListVerdict::Holds);
    }
    is_long_with_sha256(list).then_some(ListVerdict::Unconfirmed)
}

/// Whether the rest of a list is not worth the hub's quota, because the tags of such a repository are almost surely right.
fn is_long_with_sha256(list: &ListTable) -> bool {
    let is_long = list.end == ListEnd::TooLong
        || OnMissingPage::Fetch.is_at_limit(list.pages.len(), list.files.memory_bytes());
    is_long
        && list.files.has_digest_by(Algorithm::Sha256)
        && !list.files.has_digest_by(Algorithm::Xet)
}
