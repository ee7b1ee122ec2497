//! Reads a hub commit's file list, and resolves branches to commits, from cached responses or artifact records.
use std::sync::Arc;

use http::header::{ACCEPT, CONTENT_TYPE, ETAG};
use http::{HeaderValue, Response, StatusCode};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{ArtifactRecord, ServiceEntry, description_in, hub_response};
use straightway_mirrors::{
    FileTable, HubQuery, HubRepository, HubRequest, ListingScanner, SortedFiles, UpstreamLocation,
};

use super::document_reader::MAX_DESCRIPTION_BYTES;
use super::documents::OnMissingPage;
use super::list_table::{ListEnd, ListTable};
use super::reader::HubReader;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{ACCEPT_TABLE, NodePath, RecordReader, read_to_vec};
use crate::records::Revocation;
use crate::request::mirrored::MirrorStep;

impl HubReader<'_> {
    /// Answers a hub request from the commit's stored file list or artifact record. If the request is for a listed file, the response has
    /// headers but no body. A file whose digest is masked gets no answer, because clients name their files by the `ETag`.
    pub(super) async fn answer_from_list(self, request: &HubRequest) -> Option<Response<String>> {
        let commit = self.commit_of(request).await?;
        let mut description = None;
        if let HubQuery::Info { with_digests } = request.question {
            description = match Box::pin(self.description(request, &commit)).await {
                Some(stored) if !with_digests => return Some(stored),
                Some(stored) => description_in(stored.body().as_bytes(), &commit),
                None => Box::pin(self.recorded_description(request, &commit)).await,
            };
        }
        for reader in self.with_anonymous_fallback() {
            let answer = reader.answer_from_pages(request, &commit, description.as_ref());
            if let Some(response) = Box::pin(answer).await {
                return Some(response);
            }
        }
        let records = self.records(&request.repository).await?;
        let record = records.all().into_iter().find(|record| record.artifact.version == commit)?;
        Box::pin(self.answer_from_record(&records, &record.artifact, request)).await
    }

    /// Answers for the first missing `page` of a commit's list, with all recorded entries that the stored pages before it lack. Only the
    /// hub can interpret a cursor, so those pages must link to this one.
    pub(super) async fn rest_of_list(self, page: &NodePath) -> Option<Response<String>> {
        let request = self.list_of_page(page)?;
        let commit = request.commit()?;
        let records = self.records(&request.repository).await?;
        let model = &records.version(commit).await?.artifact;
        let recorded = records.table(model).await?;
        let _permit = self.hub.acquire_search_permit().await.ok()?;
        let stored = self.read_list(&request.repository, commit, OnMissingPage::Fail).await;
        let ListEnd::Missing(missing) = &stored.end else { return None };
        if self.locate(missing)?.located.target.key != page.located.target.key {
            return None;
        }
        let rest = recorded.files.without(&stored.files);
        Some(hub_response(model, &rest, &request, self.client_request.route.xet_threshold()))
    }

    /// The request for the whole list to which `page` belongs. A URL with a cursor is no [`HubRequest`] itself.
    pub(crate) fn list_of_page(self, page: &NodePath) -> Option<HubRequest> {
        let list = UpstreamLocation {
            query: Some("recursive=true".to_owned()),
            ..page.located.place.clone()
        };
        HubRequest::of(self.client_request.preset()?, &list)
            .filter(|request| matches!(request.question, HubQuery::Tree { .. }))
    }

    /// Answers from the record of `model`, if the client can read its files. Routes to the same service share their records, but may not
    /// share the files.
    pub(super) async fn answer_from_record(
        self,
        records: &RecordReader<'_>,
        model: &ArtifactRecord,
        request: &HubRequest,
    ) -> Option<Response<String>> {
        records.version(&model.version).await?;
        let files = &records.table(model).await?.files;
        let xet_threshold = self.client_request.route.xet_threshold();
        self.table_response(files, request)
            .or_else(|| Some(hub_response(model, files, request, xet_threshold)))
    }

    async fn answer_from_pages(
        self,
        request: &HubRequest,
        commit: &str,
        description: Option<&ServiceEntry>,
    ) -> Option<Response<String>> {
        let table = self.list_table(&request.repository, commit).await?;
        if let Some(response) = file_response(&table, request, commit) {
            let is_masked =
                response.status() == StatusCode::OK && !response.headers().contains_key(ETAG);
            return (!is_masked).then_some(response);
        }
        if table.end != ListEnd::Complete {
            return None;
        }
        if let Some(response) = self.table_response(&table.files, request) {
            return Some(response);
        }
        let _permit = self.hub.acquire_search_permit().await.ok()?;
        let mut search = ListingScanner::new(request, commit);
        search.set_description(description);
        for index in table.files.pages_for(&request.question) {
            let page = self.page(&table.pages[index], OnMissingPage::Fail).await?;
            let page = read_to_vec(page, ListingScanner::MAX_PAGE_BYTES).await;
            search
                .feed(&page.ok_or_log("a stored list cannot be read")?)
                .ok_or_log("a stored list gives no answer")?;
            tokio::task::yield_now().await;
        }
        Some(search.finish())
    }

    fn table_response(
        self,
        files: &Arc<FileTable>,
        request: &HubRequest,
    ) -> Option<Response<String>> {
        let HubQuery::Tree { .. } = request.question else { return None };
        if self.client_request.headers.get(ACCEPT)? != ACCEPT_TABLE {
            return None;
        }
        let mut response = Response::default();
        response.extensions_mut().insert(SortedFiles::new(files.clone()));
        Some(response)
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
        let records = self.records(&request.repository).await?;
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
            if self.page(&list_path, OnMissingPage::Fail).await.is_some() {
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
                if let Some((age_secs, Some((commit, _)))) =
                    reader.commit_in(&path, &request.revision).await
                {
                    candidates.push((age_secs, commit));
                }
            }
        }
        candidates.into_iter().min_by_key(|(age_secs, _)| *age_secs)
    }

    /// Finds the hub's stored description of `commit`, whether it was fetched by branch or by commit ID. Unlike the file list, it includes
    /// tags and the model card.
    async fn description(self, request: &HubRequest, commit: &str) -> Option<Response<String>> {
        let _permit = self.hub.acquire_search_permit().await.ok()?;
        for revision in [&request.revision, commit, HubRequest::MAIN] {
            for path in request.repository.pointer_paths(revision) {
                let Some(path) = self.locate(&path) else { continue };
                let Some(response) = self.get_stored_or_public(&path, MirrorStep::Whole).await
                else {
                    continue;
                };
                let document = read_to_vec(response, MAX_DESCRIPTION_BYTES)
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
        let records = self.records(&request.repository).await?;
        records.version(commit).await?.artifact.description.clone()
    }

    /// Whether the file list of the requested commit is kept (protected from eviction).
    pub(crate) async fn is_kept_commit(self, request: &HubRequest) -> bool {
        let commit = self.commit_of(request).await;
        let list_path =
            commit.and_then(|commit| self.locate(&request.repository.list_path(&commit)));
        list_path.is_some_and(|list_path| {
            self.entries.store.is_kept_anywhere(&list_path.located.target.key)
        })
    }

    /// Removes the repository descriptions and file lists cached for this reader's credentials, so that they are not served after the hub
    /// has refused access. If `spares_kept` is true, responses that are protected from eviction are not removed.
    pub(crate) async fn remove_cached_metadata(
        self,
        repository: &HubRepository,
        spares_kept: bool,
    ) {
        let Some(path) = self.locate(&repository.api_path()) else { return };
        let suffixes = self.key_suffixes(&path, MirrorStep::Whole);
        let prefix = &path.located.target.key;
        let store = &self.entries.store;
        for spelling in store.capitalizations(&path.located.root, prefix).await {
            for key in self.keys(&spelling).await {
                let rest = key.strip_prefix(&spelling).unwrap_or_default();
                if rest.starts_with(['/', '?', '#'])
                    && suffixes.iter().any(|suffix| rest.ends_with(suffix))
                    && !store.is_kept_anywhere(&key)
                {
                    store.remove(&key).await;
                }
            }
        }
        if !spares_kept {
            let prefixes = ['/', '?', '#'].map(|separator| format!("{prefix}{separator}")).into();
            let hub_root = Some(path.located.root.clone());
            self.entries.cache.revoke(Revocation { prefixes, ends: suffixes, hub_root }).await;
        }
    }
}

/// Answers a request for a file from a list's table. Returns `None` if a missing page may have the file.
fn file_response(
    table: &ListTable,
    request: &HubRequest,
    commit: &str,
) -> Option<Response<String>> {
    let HubQuery::File(path) = &request.question else { return None };
    let row = table.files.file(&percent_decode_str(path).decode_utf8_lossy());
    let mut search = ListingScanner::new(request, commit);
    search.set_file(row.map(|row| row.file.clone()));
    (row.is_some() || table.end == ListEnd::Complete).then(|| search.finish())
}
