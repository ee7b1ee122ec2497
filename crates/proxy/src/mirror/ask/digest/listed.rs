//! Asks a commit's list what the tag of a hub's large file is.
//!
//! The tag of a file that has only a Xet hash may look like a SHA-256, and the headers need not show the difference. Taken for one, it would
//! fail each download, or open the blob of another repository.
use std::time::Duration;

use http::header::CONTENT_RANGE;
use percent_encoding::percent_decode_str;
use straightway_mirrors::{
    Algorithm, Digest, HubQuery, HubRequest, ListedFile, is_linked_file, list_overrides,
};
use tokio::time::timeout;

use super::MirrorFetch;
use crate::mirror::hub_documents::OnMissingPage;
use crate::mirror::permit::HubAccess;
use crate::mirror::reader::MirrorReader;
use crate::mirror::recorded::file_len;
use crate::mirror::tables::{ListEnd, ListTable};
use crate::request::mirrored::{MirrorStep, SharedBodyId};
use crate::upstream::FollowedResponse;

/// How long a file waits for the list. It is less than the silence that counts as an outage.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the other files of a commit do not wait for a list of which nothing has arrived in time.
const SLOW_LIST_PAUSE: Duration = Duration::from_mins(1);

impl MirrorFetch<'_> {
    /// Returns the file's entry in its commit's list, if the digest there overrides the `stated` one.
    pub(super) async fn overriding_entry(
        &self,
        followed: &FollowedResponse,
        stated: Option<&Digest>,
    ) -> Option<ListedFile> {
        let hub_request = self.hub_request?;
        let mut hops = followed.first_server_headers().chain(followed.other_server_headers());
        let (commit, headers) =
            hops.find_map(|headers| Some((HubRequest::commit_of(headers)?, headers)))?;
        // Only large files are redirected to the hub's storage.
        let is_in_storage = followed.is_cross_server
            && HubRequest::commit_of(followed.response.headers()).is_none();
        // An earlier release has taken Git's SHA-256 for the plain one.
        let may_be_git_id = stated.is_some_and(|digest| {
            digest.algorithm() == Algorithm::Sha256 && digest.hex().len() == commit.len()
        });
        if !is_linked_file(headers) && !is_in_storage && !may_be_git_id {
            return None;
        }
        let reader = MirrorReader::for_step(self.mirrors, self.request, self.mirror_request);
        let key = || (HubAccess { reader, request: hub_request }.fact_key(), commit);
        let slow_lists = &self.mirrors.hub_facts.slow_lists;
        let may_fetch = !matches!(self.mirror_request.step, MirrorStep::Body(_))
            && slow_lists.get(key()).is_none_or(|((), age)| age >= SLOW_LIST_PAUSE);
        let search = Box::pin(find_in_list(reader, hub_request, commit, may_fetch));
        let Ok(file) = timeout(LIST_TIMEOUT, search).await else {
            // The next search of a long list goes on behind the pages that have arrived.
            if reader.list_table(&hub_request.repository, commit).await.is_none() {
                slow_lists.insert(key(), ());
            }
            return None;
        };
        let file = file?;
        list_overrides(file.digest.as_ref()?, stated).then_some(file)
    }

    /// Whether the response for a body shows that its name entry has to be made again. That entry may be older than the stored list.
    pub(super) async fn refutes_name(
        &self,
        followed: &FollowedResponse,
        name: &SharedBodyId,
    ) -> bool {
        let headers = followed.response.headers();
        if name.digest.as_ref().is_some_and(|digest| !digest.is_verifiable()) {
            return name.len.zip(file_len(headers)).is_some_and(|(stated, sent)| stated != sent);
        }
        let is_start = headers
            .get(CONTENT_RANGE)
            .is_none_or(|range| range.as_bytes().starts_with(b"bytes 0-"));
        is_start && self.overriding_entry(followed, name.digest.as_ref()).await.is_some()
    }
}

/// Finds the requested file in a list that does not hide its digest.
async fn find_in_list(
    client: MirrorReader<'_>,
    hub_request: &HubRequest,
    commit: &str,
    may_fetch: bool,
) -> Option<ListedFile> {
    let HubRequest { repository, question: HubQuery::File(path), .. } = hub_request else {
        return None;
    };
    let path = percent_decode_str(path).decode_utf8_lossy();
    let find = |list: &ListTable| {
        list.files.file(&path).map(|row| row.file.clone()).filter(|file| file.digest.is_some())
    };
    for reader in client.with_anonymous_fallback() {
        let Some(list) = reader.list_table(repository, commit).await else { continue };
        let file = find(&list);
        if file.is_some() || states_sha256(&list) {
            return file;
        }
    }
    if !may_fetch {
        return None;
    }
    let list = client.read_list(repository, commit, OnMissingPage::Fetch).await;
    match find(&list) {
        None if list.end == ListEnd::TooLong && !states_sha256(&list) => {
            find(&client.read_list(repository, commit, OnMissingPage::FetchMore).await)
        }
        file => file,
    }
}

/// A repository states the SHA-256 of all its large files or of none, so the beginning of a long list can settle it.
fn states_sha256(list: &ListTable) -> bool {
    list.files.has_digest_by(Algorithm::Sha256) && !list.files.has_digest_by(Algorithm::Xet)
}
