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
use straightway_mirrors::{Form, HubQuestion, HubRequest, Place};

use super::MirrorVisit;
use super::response::{as_client, grants_access, join_name_and_body, set_body};
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::mirror::former;
use crate::mirror::reader::{NodePath, OwnReader};
use crate::reason::Reason;
use crate::reason::served::Served;
use crate::request::ProxyRequest;
use crate::request::mirrored::{BodyName, MirrorStep, parse_header};

/// Maximum number of revisions to search for a file. Also limits how many cached files are checked to prove that a client may read a
/// repository.
const MAX_TRIES: usize = 32;

/// Response extension that marks a response generated from a stored file list or artifact record.
#[derive(Debug, Clone, Copy)]
pub(in crate::mirror) struct FromList;

impl MirrorVisit<'_> {
    /// Answers the request from stored file lists, or from the same file in another revision. Returns `None` if the cache has too little
    /// information.
    pub(super) async fn answer_from_known_files(&self) -> Option<ProxyResponse> {
        let hub = self.hub_request();
        match self.mirrored.form() {
            Form::Document(_) => {
                Some(to_stale_response(self.client, self.reader().answer_from_list(&hub?).await?))
            }
            Form::File | Form::Blob => Box::pin(self.known_file(hub, self.node_path())).await,
        }
    }

    /// Answers a model request from the cache, using the stored artifact records to resolve the revision to a commit. Returns `None` if
    /// data is missing. `last` holds the headers of the hub's last response. If that response is already from the resolved commit, also
    /// returns `None`.
    pub(super) async fn recorded_model(&self, last: Option<&HeaderMap>) -> Option<ProxyResponse> {
        let hub = self.hub_request()?;
        let reader = self.reader();
        let pointer = match hub.commit() {
            Some(commit) => Some(commit.to_owned()),
            None => reader.resolve_stored_revision(&hub).await.map(|(_, commit)| commit),
        };
        let answered = last.and_then(|fields| HubRequest::commit_of(fields).or(pointer.as_deref()));
        let pinned = reader.recorded_commit(&hub, pointer.as_deref().or(answered)).await?;
        match &pinned.question {
            _ if answered == Some(&pinned.revision) => None,
            HubQuestion::File(file) => {
                let path = format!("{}{}/{file}", pinned.repository.files_path(), pinned.revision);
                Box::pin(self.known_file(Some(pinned), reader.locate(&path)?)).await
            }
            _ => Some(to_stale_response(self.client, reader.answer_from_list(&pinned).await?)),
        }
    }

    /// Finds a cached substitute for the requested document during an outage. First tries the document's other `Accept` formats. Then tries
    /// the copy that the `warm` command stored for use under any host name.
    pub(super) async fn stored_elsewhere(&self) -> Option<ProxyResponse> {
        match Box::pin(self.stored_in_other_form()).await {
            None => Box::pin(self.stored_for_any_host()).await,
            stored => stored,
        }
    }

    /// Returns the file from the branch's newer commit, if the branch has moved since the response with the headers `stale` was cached.
    /// Serving the stale response would mix files from two commits.
    pub(super) async fn file_in_newer_commit(&self, stale: &HeaderMap) -> Option<ProxyResponse> {
        let hub = self.hub_request()?;
        let former = HubRequest::commit_of(stale)?;
        let (age, commit) = self.reader().resolve_stored_revision(&hub).await?;
        if commit == former || Some(age) >= parse_header(stale, &AGE) {
            return None;
        }
        // If the artifact records resolve this branch, they have already decided which commit to serve.
        if Box::pin(self.reader().recorded_commit(&hub, Some(&commit))).await.is_some() {
            return None;
        }
        let stored = self.stored_files(&hub).await;
        let pinned = HubRequest { revision: commit, ..hub };
        let named = self.name_in_commit(&pinned, &stored).await.ok()?;
        let paths = self.candidate_paths(&pinned, pinned.commit(), &stored);
        // Require a cached body even for `HEAD`, because the stale file is better than newer headers whose body is unavailable.
        self.stored_body(named, &paths).await
    }

    pub(super) fn mark_as_substitute(&self, mut response: ProxyResponse) -> ProxyResponse {
        response.override_result(Served::Stale, Reason::OriginError);
        // Replace `Cache-Control`, because the substitute's lifetime belongs to another URL.
        let directives =
            if self.mirrored.credentials.is_some() { "private, no-cache" } else { "no-cache" };
        response.head.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(directives));
        response
    }

    pub(super) fn reader(&self) -> OwnReader<'_> {
        let host = self.mirrored.host();
        let credentials = self.mirrored.credentials.as_ref();
        OwnReader {
            mirrors: self.mirrors,
            client: self.client,
            host,
            credentials,
            source: &self.source,
        }
    }

    pub(super) fn node_path(&self) -> NodePath {
        let at = self.client.original.path_and_query.clone();
        let located = self.mirrored.located.clone();
        NodePath { at, located }
    }

    /// Builds a cache request whose response will be sent to the client. The request therefore uses the client's HTTP method.
    pub(super) fn request_for_client(
        &self,
        reader: OwnReader<'_>,
        path: &NodePath,
        step: MirrorStep,
        fields: HeaderMap,
    ) -> ProxyRequest {
        let mut request = reader.request(path, step, self.client.method.clone(), fields);
        request.client.takes_mapped = self.client.client.takes_mapped;
        request
    }

    /// Parses the request as a model hub request. If an earlier `HEAD` has tied the download to a commit, uses that commit.
    pub(super) fn hub_request(&self) -> Option<HubRequest> {
        let preset = self.client.preset()?;
        let place = &self.mirrored.located.place;
        let bound = preset.bound_path(&as_client(self.client, ""));
        let bound = bound.map(|path| Place { path, ..place.clone() });
        bound
            .and_then(|bound| HubRequest::of(preset, &bound))
            .or_else(|| HubRequest::of(preset, place))
    }

    async fn known_file(
        &self,
        hub: Option<HubRequest>,
        requested: NodePath,
    ) -> Option<ProxyResponse> {
        let mut paths = vec![requested.clone()];
        let mut named = self.reader().get_stored_or_public(&requested, MirrorStep::Name).await;
        if let Some(hub) = hub {
            let stored = self.stored_files(&hub).await;
            if named.is_none() {
                let commit = self.reader().commit_of(&hub).await?;
                let pinned = HubRequest { revision: commit, ..hub.clone() };
                match self.name_in_commit(&pinned, &stored).await {
                    Ok(found) => named = Some(found),
                    Err(listed) => {
                        return self.answer_from_file_list(&pinned, listed?, &stored).await;
                    }
                }
            }
            let commit = HubRequest::commit_of(named.as_ref()?.head.headers());
            paths.extend(self.candidate_paths(&hub, commit, &stored));
        }
        if self.client.method == Method::HEAD {
            return self.fetch_named_body(named?).await.ok();
        }
        self.stored_body(named?, &paths).await
    }

    /// Finds a file's name entry (a bodiless response that points to a shared body). Looks in the commit that `pinned` requests, and then
    /// in other revisions where the file is identical. `stored` lists the cached files as `REVISION/FILE`. If no entry is found, `Err`
    /// holds a response generated from the commit's file list, or `None` without such a list.
    async fn name_in_commit(
        &self,
        pinned: &HubRequest,
        stored: &[String],
    ) -> Result<ProxyResponse, Option<Response<String>>> {
        let reader = self.reader();
        let paths = self.candidate_paths(pinned, pinned.commit(), stored);
        let (in_commit, others) = paths.split_first().ok_or(None)?;
        if let Some(named) = reader.get_stored_or_public(in_commit, MirrorStep::Name).await {
            return Ok(named);
        }
        let listed = reader.answer_from_list(pinned).await.ok_or(None)?;
        let Some(tag) = listed.headers().get(ETAG) else { return Err(Some(listed)) };
        for path in others {
            let Some(mut named) = reader.get_stored_or_public(path, MirrorStep::Name).await else {
                continue;
            };
            let fields = named.head.headers_mut();
            if let Some(former) =
                former::extract_headers(fields).filter(|former| former.get(ETAG) == Some(tag))
            {
                *fields = former;
            }
            if fields.get(ETAG) == Some(tag) {
                HubRequest::set_commit(fields, &pinned.revision);
                return Ok(named);
            }
        }
        Err(Some(listed))
    }

    /// Handles a file that is not cached for this client. `listed` is a response generated from the commit's file list, and is returned if
    /// the client may see it. A 404 is always returned. Any other response requires a `HEAD` request, and read access to one of the
    /// repository's cached files (`stored`).
    async fn answer_from_file_list(
        &self,
        pinned: &HubRequest,
        listed: Response<String>,
        stored: &[String],
    ) -> Option<ProxyResponse> {
        if listed.status() == StatusCode::NOT_FOUND {
            return Some(to_stale_response(self.client, listed));
        }
        if self.client.method != Method::HEAD {
            return None;
        }
        let reader = self.reader();
        let files = pinned.repository.files_path();
        for file in stored.iter().take(MAX_TRIES) {
            let Some(path) = reader.locate(&format!("{files}{file}")) else { continue };
            if reader.get_stored_or_public(&path, MirrorStep::Name).await.is_some() {
                return Some(to_stale_response(self.client, listed));
            }
        }
        None
    }

    /// Lists the repository's files that have local cache entries readable by this client, as `REVISION/FILE`.
    async fn stored_files(&self, hub: &HubRequest) -> Vec<String> {
        const ANY: &str = "revision/file";
        let reader = self.reader();
        let Some(path) = reader.locate(&(hub.repository.files_path() + ANY)) else {
            return Vec::new();
        };
        let Some(prefix) = path.located.target.key.strip_suffix(ANY) else { return Vec::new() };
        let readers = reader.with_anonymous_fallback().into_iter();
        let ends: Vec<_> =
            readers.flat_map(|reader| reader.key_suffixes(&path, MirrorStep::Name)).collect();
        let file = |key: &String| {
            let rest = key.strip_prefix(prefix)?;
            ends.iter().find_map(|end| rest.strip_suffix(end)).map(str::to_owned)
        };
        reader.keys(prefix).await.iter().filter_map(file).collect()
    }

    /// Returns the paths under which a file may be cached, one per revision. The order is `commit`, the default branch, and then the
    /// revisions that occur in `stored` (the locally cached files). The default branch is always included, because its cache entries may be
    /// on other members.
    fn candidate_paths(
        &self,
        hub: &HubRequest,
        commit: Option<&str>,
        stored: &[String],
    ) -> Vec<NodePath> {
        let HubQuestion::File(file) = &hub.question else { return Vec::new() };
        let revisions = stored.iter().filter_map(|rest| Some(rest.split_once('/')?.0));
        let others: BTreeSet<_> = revisions
            .filter(|revision| Some(*revision) != commit && *revision != HubRequest::MAIN)
            .collect();
        let revisions = commit.into_iter().chain([HubRequest::MAIN]).chain(others).take(MAX_TRIES);
        let files = hub.repository.files_path();
        revisions
            .filter_map(|revision| self.reader().locate(&format!("{files}{revision}/{file}")))
            .collect()
    }

    /// Finds the cached body that the headers of `named` identify, and combines both into one response. A body without a SHA-256 is stored
    /// under the path that fetched it, so each of `paths` is tried.
    pub(super) async fn stored_body(
        &self,
        named: ProxyResponse,
        paths: &[NodePath],
    ) -> Option<ProxyResponse> {
        let reader = self.reader();
        let request = |reader: OwnReader<'_>, path, step: MirrorStep| {
            let fields = self.range_and_conditions(&step);
            self.request_for_client(reader, path, step, fields)
        };
        let is_bytes =
            |body: &ProxyResponse| matches!(body.head.status().as_u16(), 200 | 206 | 304 | 416);
        let Some(name) = BodyName::from_headers(named.head.headers()) else {
            let whole = request(reader.anonymous(), paths.first()?, MirrorStep::Whole);
            return reader.get_stored_for(whole).await.filter(is_bytes);
        };
        if !self.satisfies_if_match(&name) {
            return None;
        }
        let mut tried = BTreeSet::new();
        // If there is no digest, try only the first path, because an `ETag` identifies content only at its own URL.
        let count = if name.digest.is_some() { paths.len() } else { 1 };
        for path in paths.iter().take(count) {
            let request = request(reader, path, MirrorStep::Body(name.clone()));
            if tried.insert(request.key().to_owned())
                && let Some(body) = reader.get_stored_for(request).await
                && is_bytes(&body)
                && grants_access(&named.head, &body.head)
            {
                return Some(join_name_and_body(named, body));
            }
        }
        None
    }
}

/// Converts `answer`, which was generated from a file list or artifact record, into a client response marked as stale.
pub(in crate::mirror) fn to_stale_response(
    request: &ProxyRequest,
    answer: Response<impl Into<Bytes>>,
) -> ProxyResponse {
    let (head, text) = answer.map(Into::into).into_parts();
    let result = CacheResult::new(CacheStatus::hit(0), Served::Stale, Reason::OriginError);
    let mut response =
        ProxyResponse::new(request, Response::from_parts(head, ()), ProxyBody::Empty, result);
    response.head.extensions_mut().insert(FromList);
    if !text.is_empty() {
        set_body(request, &mut response, text);
    }
    response
}
