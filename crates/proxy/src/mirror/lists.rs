//! Reads a hub commit's file list, and resolves branches to commits, from cached responses or artifact records.
use http::header::{AGE, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{ServiceEntry, description_in, hub_response};
use straightway_mirrors::{HubQuery, HubRepository, HubRequest, ListError, ListingScanner};

use super::reader::{MirrorReader, ReadFailure, read_body};
use super::recorded::RecordReader;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::records::Revocation;
use crate::request::mirrored::{MirrorStep, parse_header};

/// Maximum length of a repository description or branch list that is read to resolve a branch.
const MAX_BRANCH_INFO_BYTES: usize = 4 << 20;

/// Whether to fetch an uncached page of a commit's file list from the hub, or to fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnMissingPage {
    Fetch,
    Fail,
}

impl MirrorReader<'_> {
    /// Answers a hub request from the commit's stored file list or artifact record. If the request is for a listed file, the response has
    /// headers but no body.
    pub(super) async fn answer_from_list(self, request: &HubRequest) -> Option<Response<String>> {
        let commit = self.commit_of(request).await?;
        let mut search = ListingScanner::new(request, &commit);
        if let HubQuery::Info { has_blobs } = request.question {
            let description = match self.description(request, &commit).await {
                Some(stored) if !has_blobs => return Some(stored),
                Some(stored) => description_in(stored.body().as_bytes(), &commit),
                None => Box::pin(self.recorded_description(request, &commit)).await,
            };
            search.set_description(description.as_ref());
        }
        let _permit = self.mirrors.prefetches.acquire_search_permit().await.ok()?;
        if let Ok(response) = self.read_list(search, request, &commit, OnMissingPage::Fail).await {
            return Some(response);
        }
        let records = RecordReader::load_for_model(self, &request.repository).await?;
        let model = &Box::pin(records.version(&commit)).await?.artifact;
        Some(hub_response(model, request, self.client_request.route.xet_threshold()))
    }

    /// Resolves the request's revision to a commit ID from local data, without contacting the hub.
    pub(super) async fn commit_of(self, request: &HubRequest) -> Option<String> {
        if let Some(commit) = request.commit() {
            return Some(commit.to_owned());
        }
        let last_commit = self.resolve_stored_revision(request).await.map(|(_, commit)| commit);
        let resolved_request =
            Box::pin(self.recorded_commit(request, last_commit.as_deref())).await;
        resolved_request.map(|resolved_request| resolved_request.revision).or(last_commit)
    }

    /// Resolves the requested revision to a commit during an outage, using the node's artifact records. Returns a copy of `request` with
    /// that commit ID, and with the repository name spelled as in the record. `last_commit` is the commit that the hub last reported for
    /// the branch.
    pub(super) async fn recorded_commit(
        self,
        request: &HubRequest,
        last_commit: Option<&str>,
    ) -> Option<HubRequest> {
        let records = RecordReader::load_for_model(self, &request.repository).await?;
        let mut branch = percent_decode_str(&request.revision).decode_utf8_lossy();
        // `warm NAME@HEAD` records the default branch as `HEAD`, so prefer `HEAD` to `main` if it was assigned more recently.
        if branch == HubRequest::MAIN
            && records.last_assigned_ms(HubRequest::HEAD) > records.last_assigned_ms(&branch)
        {
            branch = HubRequest::HEAD.into();
        }
        let mut revision = match request.commit() {
            Some(commit) => commit.to_owned(),
            None => records.resolve_tag(&branch, last_commit).await?,
        };
        // The branch may resolve to a commit that clients have pulled but that has no artifact record. Use that commit only if its file
        // list is cached for this client.
        if request.commit().is_none()
            && last_commit != Some(&revision)
            && !records.has_version(&revision)
        {
            let list_path = request.repository.list_path(&revision);
            if matches!(self.page(&list_path, OnMissingPage::Fail).await, Ok(Some(_))) {
                return Some(HubRequest { revision, ..request.clone() });
            }
            revision = records.last_assigned_version(&branch)?.to_owned();
        }
        let repository =
            HubRepository::from_name(&records.version(&revision).await?.artifact.repository);
        Some(HubRequest { repository, revision, question: request.question.clone() })
    }

    /// Resolves the request's branch or tag from the newest stored response. Returns `(response age in seconds, commit ID)`.
    pub(super) async fn resolve_stored_revision(
        self,
        request: &HubRequest,
    ) -> Option<(u64, String)> {
        let mut candidates = Vec::new();
        for path in request.repository.pointer_paths(&request.revision) {
            let Some(path) = self.locate(&path) else { continue };
            for reader in self.with_anonymous_fallback() {
                let Some(response) = reader.get_stored(&path, MirrorStep::Whole).await else {
                    continue;
                };
                let age_secs: u64 = parse_header(response.head.headers(), &AGE).unwrap_or_default();
                let _permit = self.mirrors.prefetches.acquire_search_permit().await.ok()?;
                let document = read_to_vec(response, MAX_BRANCH_INFO_BYTES)
                    .await
                    .ok_or_log("a stored revision cannot be read")
                    .unwrap_or_default();
                let commit = HubRepository::commit_in(&document, &request.revision);
                candidates.extend(commit.map(|(commit, _)| (age_secs, commit)));
            }
        }
        candidates.into_iter().min_by_key(|(age_secs, _)| *age_secs)
    }

    /// Finds the hub's stored description of `commit`, whether it was fetched by branch or by commit ID. Unlike the file list, it includes
    /// tags and the model card.
    async fn description(self, request: &HubRequest, commit: &str) -> Option<Response<String>> {
        let _permit = self.mirrors.prefetches.acquire_search_permit().await.ok()?;
        for revision in [&request.revision, commit, HubRequest::MAIN] {
            for path in request.repository.pointer_paths(revision) {
                let Some(path) = self.locate(&path) else { continue };
                let Some(response) = self.get_stored_or_public(&path, MirrorStep::Whole).await
                else {
                    continue;
                };
                let document = read_to_vec(response, MAX_BRANCH_INFO_BYTES)
                    .await
                    .ok_or_log("a stored revision cannot be read")
                    .unwrap_or_default();
                if HubRepository::commit_in(&document, revision) == Some((commit.to_owned(), true))
                {
                    let mut response = Response::new(String::from_utf8(document).ok()?);
                    let json = HeaderValue::from_static("application/json");
                    response.headers_mut().insert(CONTENT_TYPE, json);
                    return Some(response);
                }
            }
        }
        None
    }

    async fn recorded_description(
        self,
        request: &HubRequest,
        commit: &str,
    ) -> Option<ServiceEntry> {
        let records = RecordReader::load_for_model(self, &request.repository).await?;
        records.version(commit).await?.artifact.description.clone()
    }

    /// Answers `request` from the commit's file list. Reads all pages, because a partial list cannot prove that a file is absent.
    pub(super) async fn search(
        self,
        request: &HubRequest,
        commit: &str,
        on_missing: OnMissingPage,
    ) -> Result<Response<String>, ReadFailure> {
        self.read_list(ListingScanner::new(request, commit), request, commit, on_missing).await
    }

    async fn read_list(
        self,
        mut search: ListingScanner<'_>,
        request: &HubRequest,
        commit: &str,
        on_missing: OnMissingPage,
    ) -> Result<Response<String>, ReadFailure> {
        let mut next_path = Some(request.repository.list_path(commit));
        while let Some(path) = next_path {
            if search.max_next_page_bytes() == 0 {
                return Err(ReadFailure::TooLong);
            }
            let page = self
                .page(&path, on_missing)
                .await
                .ok_or_log("a page of a list cannot be fetched")
                .flatten()
                .ok_or(ReadFailure::Unavailable)?;
            next_path = request.repository.next_page(commit, page.head.headers());
            search.feed(&read_to_vec(page, search.max_next_page_bytes()).await?).map_err(
                |error| match error {
                    ListError::TooLong => ReadFailure::TooLong,
                    ListError::Malformed => ReadFailure::Unavailable,
                },
            )?;
            tokio::task::yield_now().await;
        }
        Ok(search.finish())
    }

    /// Gets one page of a commit's file list. The list of a commit never changes, so a stored page is not revalidated.
    async fn page(
        self,
        path: &str,
        on_missing: OnMissingPage,
    ) -> Result<Option<ProxyResponse>, ReadFailure> {
        let Some(path) = self.locate(path) else { return Ok(None) };
        match self.get_stored_or_public(&path, MirrorStep::Whole).await {
            None if on_missing == OnMissingPage::Fetch => self
                .send(self.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new()))
                .await
                .map(Some),
            stored_page => Ok(stored_page),
        }
    }

    /// Whether the file list of the requested commit is kept (protected from eviction).
    pub(super) async fn is_kept_commit(self, request: &HubRequest) -> bool {
        let commit = self.commit_of(request).await;
        let list_path =
            commit.and_then(|commit| self.locate(&request.repository.list_path(&commit)));
        list_path.is_some_and(|list_path| {
            self.mirrors.store.is_kept_anywhere(&list_path.located.target.key)
        })
    }

    /// Removes the repository descriptions and file lists cached for this reader's credentials, so that they are not served after the hub
    /// has refused access. If `spares_kept` is true, responses that are protected from eviction are not removed.
    pub(super) async fn remove_cached_metadata(
        self,
        repository: &HubRepository,
        spares_kept: bool,
    ) {
        let Some(path) = self.locate(&repository.api_path()) else { return };
        let suffixes = self.key_suffixes(&path, MirrorStep::Whole);
        let prefix = &path.located.target.key;
        let store = &self.mirrors.store;
        for key in self.keys(prefix).await {
            let rest = key.strip_prefix(prefix).unwrap_or_default();
            if rest.starts_with(['/', '?', '#'])
                && suffixes.iter().any(|suffix| rest.ends_with(suffix))
                && !store.is_kept_anywhere(&key)
            {
                store.remove(&key).await;
            }
        }
        if !spares_kept {
            let prefixes = ['/', '?', '#'].map(|separator| format!("{prefix}{separator}")).into();
            self.mirrors.cache.revoke(Revocation { prefixes, ends: suffixes }).await;
        }
    }
}

pub(super) async fn read_to_vec(
    response: ProxyResponse,
    limit: usize,
) -> Result<Vec<u8>, ReadFailure> {
    if response.head.status() != StatusCode::OK {
        return Err(ReadFailure::Status(response.head.status()));
    }
    let mut bytes = Vec::new();
    read_body(response, limit, |chunk| bytes.extend_from_slice(chunk)).await?;
    Ok(bytes)
}
