//! During an outage, answers a request from responses that are cached under other URLs.
//!
//! Only responses that the client could have requested itself are read. A file list never grants access to a body, because a gated model
//! shows its list to all clients. Access requires a name entry (a bodiless response that points to a shared body) for the same file, in any
//! revision.
use std::collections::BTreeSet;

use bytes::Bytes;
use http::header::{AGE, CACHE_CONTROL, ETAG};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use straightway_caching::CacheStatus;
use straightway_mirrors::{HubQuery, HubRequest, StorageForm, UpstreamLocation};

use super::MirrorHandler;
use super::response::{as_client, grants_access, join_name_and_body, set_body};
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::logged::LoggedResult as _;
use crate::mirror::former;
use crate::mirror::reader::{MirrorReader, NodePath};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorStep, SharedBodyId, parse_header};

/// Maximum number of revisions to search for a file. Also limits how many cached files are checked to prove that a client may read a
/// repository.
const MAX_TRIES: usize = 32;

/// Response extension that marks a response generated from a stored file list or artifact record.
#[derive(Debug, Clone, Copy)]
pub(in crate::mirror) struct GeneratedFromList;

impl MirrorHandler<'_> {
    /// Answers the request from stored file lists, or from the same file in another revision. Returns `None` if the cache has too little
    /// information.
    pub(super) async fn answer_from_known_files(&self) -> Option<ProxyResponse> {
        let hub_request = self.hub_request();
        match self.mirror_request.form() {
            StorageForm::Document(_) => Some(to_stale_response(
                self.client_request,
                self.reader().answer_from_list(&hub_request?).await?,
            )),
            StorageForm::File | StorageForm::Blob => {
                Box::pin(self.known_file(hub_request, self.node_path())).await
            }
        }
    }

    /// Answers a model request from the cache, using the stored artifact records to resolve the revision to a commit. Returns `None` if
    /// data is missing. `last_headers` holds the headers of the hub's last response. If that response is already from the resolved commit,
    /// also returns `None`.
    pub(super) async fn recorded_model(
        &self,
        last_headers: Option<&HeaderMap>,
    ) -> Option<ProxyResponse> {
        let hub_request = self.hub_request()?;
        let reader = self.reader();
        let resolved_commit = match hub_request.commit() {
            Some(commit) => Some(commit.to_owned()),
            None => reader.resolve_stored_revision(&hub_request).await.map(|(_, commit)| commit),
        };
        let last_commit = last_headers
            .and_then(|headers| HubRequest::commit_of(headers).or(resolved_commit.as_deref()));
        let commit_request = reader
            .recorded_commit(&hub_request, resolved_commit.as_deref().or(last_commit))
            .await?;
        match &commit_request.question {
            _ if last_commit == Some(&commit_request.revision) => None,
            HubQuery::File(file) => {
                let path = format!(
                    "{}{}/{file}",
                    commit_request.repository.files_path(),
                    commit_request.revision
                );
                Box::pin(self.known_file(Some(commit_request), reader.locate(&path)?)).await
            }
            _ => Some(to_stale_response(
                self.client_request,
                reader.answer_from_list(&commit_request).await?,
            )),
        }
    }

    /// Finds a cached substitute for the requested document during an outage. First tries the document's other `Accept` formats. Then tries
    /// the copy that the `warm` command stored for use under any host name.
    pub(super) async fn stored_elsewhere(&self) -> Option<ProxyResponse> {
        match Box::pin(self.stored_in_other_format()).await {
            None => Box::pin(self.stored_for_any_host()).await,
            stored => stored,
        }
    }

    /// Returns the file from the branch's newer commit, if the branch has moved since the response with the headers `stale_headers` was
    /// cached. Serving the stale response would mix files from two commits.
    pub(super) async fn file_in_newer_commit(
        &self,
        stale_headers: &HeaderMap,
    ) -> Option<ProxyResponse> {
        let hub_request = self.hub_request()?;
        let stale_commit = HubRequest::commit_of(stale_headers)?;
        let (age, commit) = self.reader().resolve_stored_revision(&hub_request).await?;
        if commit == stale_commit || Some(age) >= parse_header(stale_headers, &AGE) {
            return None;
        }
        // If the artifact records resolve this branch, they have already decided which commit to serve.
        if Box::pin(self.reader().recorded_commit(&hub_request, Some(&commit))).await.is_some() {
            return None;
        }
        let stored_files = self.stored_files(&hub_request).await;
        let commit_request = HubRequest { revision: commit, ..hub_request };
        let name_entry = self.name_in_commit(&commit_request, &stored_files).await.ok()?;
        let paths = self.candidate_paths(&commit_request, commit_request.commit(), &stored_files);
        // Require a cached body even for `HEAD`, because the stale file is better than newer headers whose body is unavailable.
        self.stored_body(name_entry, &paths).await
    }

    pub(super) fn mark_as_substitute(&self, mut response: ProxyResponse) -> ProxyResponse {
        response.override_result(ProxyCacheOutcome::Stale, Reason::OriginError);
        // Replace `Cache-Control`, because the substitute's lifetime belongs to another URL.
        let directives = if self.mirror_request.credentials.is_some() {
            "private, no-cache"
        } else {
            "no-cache"
        };
        response.head.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(directives));
        response
    }

    pub(super) fn reader(&self) -> MirrorReader<'_> {
        let host = self.mirror_request.host();
        let credentials = self.mirror_request.credentials.as_ref();
        MirrorReader {
            mirrors: self.mirrors,
            client_request: self.client_request,
            host,
            credentials,
            source: &self.source,
        }
    }

    pub(super) fn node_path(&self) -> NodePath {
        let at = self.client_request.original.path_and_query.clone();
        let located = self.mirror_request.located.clone();
        NodePath { path_and_query: at, located }
    }

    /// Builds a cache request whose response will be sent to the client. The request therefore uses the client's HTTP method.
    pub(super) fn request_for_client(
        &self,
        reader: MirrorReader<'_>,
        path: &NodePath,
        step: MirrorStep,
        headers: HeaderMap,
    ) -> ProxyRequest {
        reader.request_for_client(path, step, self.client_request.method.clone(), headers)
    }

    /// Parses the request as a model hub request. If an earlier `HEAD` has tied the download to a commit, uses that commit.
    pub(super) fn hub_request(&self) -> Option<HubRequest> {
        let preset = self.client_request.preset()?;
        let place = &self.mirror_request.located.place;
        let bound = preset.bound_path(&as_client(self.client_request, ""));
        let bound = bound.map(|path| UpstreamLocation { path, ..place.clone() });
        bound
            .and_then(|bound| HubRequest::of(preset, &bound))
            .or_else(|| HubRequest::of(preset, place))
    }

    async fn known_file(
        &self,
        hub_request: Option<HubRequest>,
        requested_path: NodePath,
    ) -> Option<ProxyResponse> {
        let mut paths = vec![requested_path.clone()];
        let mut name_entry =
            self.reader().get_stored_or_public(&requested_path, MirrorStep::Name).await;
        if let Some(hub_request) = hub_request {
            let stored_files = self.stored_files(&hub_request).await;
            if name_entry.is_none() {
                let commit = self.reader().commit_of(&hub_request).await?;
                let commit_request = HubRequest { revision: commit, ..hub_request.clone() };
                match self.name_in_commit(&commit_request, &stored_files).await {
                    Ok(entry) => name_entry = Some(entry),
                    Err(list_response) => {
                        return self
                            .answer_from_file_list(&commit_request, list_response?, &stored_files)
                            .await;
                    }
                }
            }
            let commit = HubRequest::commit_of(name_entry.as_ref()?.head.headers());
            paths.extend(self.candidate_paths(&hub_request, commit, &stored_files));
        }
        if self.client_request.method == Method::HEAD {
            return self
                .fetch_named_body(name_entry?)
                .await
                .ok_or_log("the body of a name entry is unavailable");
        }
        self.stored_body(name_entry?, &paths).await
    }

    /// Finds a file's name entry (a bodiless response that points to a shared body). Looks in the commit that `commit_request` requests,
    /// and then in other revisions where the file is identical. `stored_files` lists the cached files as `REVISION/FILE`. If no entry is
    /// found, `Err` holds a response generated from the commit's file list, or `None` without such a list.
    async fn name_in_commit(
        &self,
        commit_request: &HubRequest,
        stored_files: &[String],
    ) -> Result<ProxyResponse, Option<Response<String>>> {
        let reader = self.reader();
        let paths = self.candidate_paths(commit_request, commit_request.commit(), stored_files);
        let (commit_path, other_paths) = paths.split_first().ok_or(None)?;
        if let Some(name_entry) = reader.get_stored_or_public(commit_path, MirrorStep::Name).await {
            return Ok(name_entry);
        }
        let list_response = reader.answer_from_list(commit_request).await.ok_or(None)?;
        let Some(etag) = list_response.headers().get(ETAG) else { return Err(Some(list_response)) };
        for path in other_paths {
            let Some(mut name_entry) = reader.get_stored_or_public(path, MirrorStep::Name).await
            else {
                continue;
            };
            let headers = name_entry.head.headers_mut();
            if let Some(former_headers) = former::extract_headers(headers)
                .filter(|former_headers| former_headers.get(ETAG) == Some(etag))
            {
                *headers = former_headers;
            }
            if headers.get(ETAG) == Some(etag) {
                HubRequest::set_commit(headers, &commit_request.revision);
                return Ok(name_entry);
            }
        }
        Err(Some(list_response))
    }

    /// Handles a file that is not cached for this client. `list_response` is a response generated from the commit's file list, and is
    /// returned if the client may see it. A 404 is always returned. Any other response requires a `HEAD` request, and read access to one of
    /// the repository's cached files (`stored_files`).
    async fn answer_from_file_list(
        &self,
        commit_request: &HubRequest,
        list_response: Response<String>,
        stored_files: &[String],
    ) -> Option<ProxyResponse> {
        if list_response.status() == StatusCode::NOT_FOUND {
            return Some(to_stale_response(self.client_request, list_response));
        }
        if self.client_request.method != Method::HEAD {
            return None;
        }
        let reader = self.reader();
        let files_path = commit_request.repository.files_path();
        for file in stored_files.iter().take(MAX_TRIES) {
            let Some(path) = reader.locate(&format!("{files_path}{file}")) else { continue };
            if reader.get_stored_or_public(&path, MirrorStep::Name).await.is_some() {
                return Some(to_stale_response(self.client_request, list_response));
            }
        }
        None
    }

    /// Lists the repository's files that have local cache entries readable by this client, as `REVISION/FILE`.
    async fn stored_files(&self, hub_request: &HubRequest) -> Vec<String> {
        const ANY: &str = "revision/file";
        let reader = self.reader();
        let Some(path) = reader.locate(&(hub_request.repository.files_path() + ANY)) else {
            return Vec::new();
        };
        let Some(prefix) = path.located.target.key.strip_suffix(ANY) else { return Vec::new() };
        let readers = reader.with_anonymous_fallback().into_iter();
        let suffixes: Vec<_> =
            readers.flat_map(|reader| reader.key_suffixes(&path, MirrorStep::Name)).collect();
        let file_of_key = |key: &String| {
            let rest = key.strip_prefix(prefix)?;
            suffixes.iter().find_map(|suffix| rest.strip_suffix(suffix)).map(str::to_owned)
        };
        reader.keys(prefix).await.iter().filter_map(file_of_key).collect()
    }

    /// Returns the paths under which a file may be cached, one per revision. The order is `commit`, the default branch, and then the
    /// revisions that occur in `stored_files` (the locally cached files). The default branch is always included, because its cache entries
    /// may be on other members.
    fn candidate_paths(
        &self,
        hub_request: &HubRequest,
        commit: Option<&str>,
        stored_files: &[String],
    ) -> Vec<NodePath> {
        let HubQuery::File(file) = &hub_request.question else { return Vec::new() };
        let revisions = stored_files.iter().filter_map(|rest| Some(rest.split_once('/')?.0));
        let other_revisions: BTreeSet<_> = revisions
            .filter(|revision| Some(*revision) != commit && *revision != HubRequest::MAIN)
            .collect();
        let revisions =
            commit.into_iter().chain([HubRequest::MAIN]).chain(other_revisions).take(MAX_TRIES);
        let files_path = hub_request.repository.files_path();
        revisions
            .filter_map(|revision| self.reader().locate(&format!("{files_path}{revision}/{file}")))
            .collect()
    }

    /// Finds the cached body that the headers of `name_entry` identify, and combines both into one response. A body without a SHA-256 is
    /// stored under the path that fetched it, so each of `paths` is tried.
    pub(super) async fn stored_body(
        &self,
        name_entry: ProxyResponse,
        paths: &[NodePath],
    ) -> Option<ProxyResponse> {
        let reader = self.reader();
        let request = |reader: MirrorReader<'_>, path, step: MirrorStep| {
            let headers = self.range_and_conditions(&step);
            self.request_for_client(reader, path, step, headers)
        };
        let is_usable = |body: &ProxyResponse| {
            matches!(body.head.status().as_u16(), 200 | 206 | 304 | 412 | 416)
        };
        let Some(name) = SharedBodyId::from_headers(name_entry.head.headers()) else {
            let whole_request = request(reader.anonymous(), paths.first()?, MirrorStep::Whole);
            return reader.get_stored_for(whole_request).await.filter(is_usable);
        };
        if !self.satisfies_if_match(&name) {
            return None;
        }
        let mut tried_keys = BTreeSet::new();
        // If there is no digest, try only the first path, because an `ETag` identifies content only at its own URL.
        let max_paths = if name.digest.is_some() { paths.len() } else { 1 };
        for path in paths.iter().take(max_paths) {
            let request = request(reader, path, MirrorStep::Body(name.clone()));
            if tried_keys.insert(request.key().to_owned())
                && let Some(body) = reader.get_stored_for(request).await
                && is_usable(&body)
                && grants_access(&name_entry.head, &body.head)
            {
                return Some(join_name_and_body(name_entry, body));
            }
        }
        None
    }
}

/// Converts `generated_response`, which was built from a file list or artifact record, into a client response marked as stale.
pub(in crate::mirror) fn to_stale_response(
    request: &ProxyRequest,
    generated_response: Response<impl Into<Bytes>>,
) -> ProxyResponse {
    let (head, body) = generated_response.map(Into::into).into_parts();
    let result =
        CacheResult::new(CacheStatus::hit(0), ProxyCacheOutcome::Stale, Reason::OriginError);
    let mut response =
        ProxyResponse::new(request, Response::from_parts(head, ()), ProxyBody::Empty, result);
    response.head.extensions_mut().insert(GeneratedFromList);
    if !body.is_empty() {
        set_body(request, &mut response, body);
    }
    response
}
