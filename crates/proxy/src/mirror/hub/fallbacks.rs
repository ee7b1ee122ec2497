//! During an outage, answers a request from responses that are cached under other URLs.
//!
//! Only responses that the client could have requested itself are read. A file list never grants access to a body, because a gated model
//! shows its list to all clients. Access requires a name entry (a bodiless response that points to a shared body) for the same file, in any
//! revision.
use futures_util::FutureExt as _;
use http::header::{AGE, ETAG};
use http::{HeaderMap, Method, Response, StatusCode};
use straightway_mirrors::{HubQuery, HubRepository, HubRequest, StorageForm, UpstreamLocation};

use super::reader::{Hub, HubReader};
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{NodePath, RecordReader, previous_version};
use crate::mirror::lookup::ResourceLookup;
use crate::mirror::responses::{as_client, to_stale_response};
use crate::request::mirrored::{MirrorStep, parse_header};
use crate::store::responses::ResponseStore;

/// Maximum number of revisions to search for a file. Also limits how many cached files are checked to prove that a client may read a
/// repository.
const MAX_TRIES: usize = 32;
/// Maximum number of keys that are searched for a file that a client may read.
const MAX_SEARCHED_KEYS: usize = 4096;

/// The form of the cache keys of a repository's name entries that one client may read: the prefix, `REVISION/FILE` and a suffix.
#[derive(Debug)]
pub(super) struct NameKeys {
    pub(super) prefix: String,
    pub(super) suffixes: Vec<String>,
}

impl NameKeys {
    pub(super) fn new(reader: HubReader<'_>, repository: &HubRepository) -> Option<Self> {
        const ANY: &str = "revision/file";
        let path = reader.locate(&(repository.files_path() + ANY))?;
        let prefix = path.located.target.key.strip_suffix(ANY)?.to_owned();
        let readers = reader.with_anonymous_fallback().into_iter();
        let suffixes =
            readers.flat_map(|reader| reader.key_suffixes(&path, MirrorStep::Name)).collect();
        Some(Self { prefix, suffixes })
    }

    /// Returns the revisions to search for a file: `commit`, the default branch, and then the others in this node's cache. The default
    /// branch is always included, because its cache entries may be on other members.
    pub(super) async fn revisions(
        &self,
        store: &ResponseStore,
        commit: Option<&str>,
    ) -> Vec<String> {
        let mut others = store.folders(&self.prefix, MAX_TRIES).await;
        others.retain(|revision| Some(revision.as_str()) != commit && revision != HubRequest::MAIN);
        commit.into_iter().chain([HubRequest::MAIN]).map(str::to_owned).chain(others).collect()
    }

    fn file_of<'k>(&self, key: &'k str) -> Option<&'k str> {
        let rest = key.strip_prefix(&self.prefix)?;
        self.suffixes.iter().find_map(|suffix| rest.strip_suffix(suffix))
    }
}

/// Finds the substitutes for one request in a hub's lists, records and other revisions.
pub(crate) struct ModelFallbacks<'a> {
    pub(crate) lookup: &'a ResourceLookup<'a>,
    pub(crate) hub: &'a Hub,
}

impl<'a> ModelFallbacks<'a> {
    pub(crate) fn reader(&self) -> HubReader<'a> {
        self.hub.reader(self.lookup.reader())
    }

    /// Answers from a model's records. `last_headers` holds the headers of the hub's last response that was no error.
    pub(crate) async fn answer_from_records(
        &self,
        last_headers: Option<&HeaderMap>,
    ) -> Option<ProxyResponse> {
        if last_headers.is_none() && self.hub_request().is_none() {
            let rest = self.reader().rest_of_list(&self.lookup.node_path()).boxed().await?;
            return Some(to_stale_response(self.lookup.client_request, rest));
        }
        self.recorded_model(last_headers).boxed().await
    }

    /// Answers the request from stored file lists, or from the same file in another revision. Returns `None` if the cache has too little
    /// information.
    pub(crate) async fn answer_from_known_files(&self) -> Option<ProxyResponse> {
        let hub_request = self.hub_request();
        match self.lookup.mirror_request.form() {
            StorageForm::Document(_) => Some(to_stale_response(
                self.lookup.client_request,
                self.reader().answer_from_list(&hub_request?).await?,
            )),
            StorageForm::File | StorageForm::Blob => {
                Box::pin(self.known_file(hub_request, self.lookup.node_path())).await
            }
        }
    }

    /// Answers a model request from the cache, using the stored artifact records to resolve the revision to a commit. Returns `None` if
    /// data is missing. `last_headers` holds the headers of the hub's last response. If that response is already from the resolved commit,
    /// also returns `None`.
    async fn recorded_model(&self, last_headers: Option<&HeaderMap>) -> Option<ProxyResponse> {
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
                self.lookup.client_request,
                reader.answer_from_list(&commit_request).await?,
            )),
        }
    }

    /// Returns the file from the branch's newer commit, if the branch has moved since the response with the headers `stale_headers` was
    /// cached. Serving the stale response would mix files from two commits.
    pub(crate) async fn file_in_newer_commit(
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
        let commit_request = HubRequest { revision: commit, ..hub_request };
        let name_entry = self.name_in_commit(&commit_request).await.ok()?;
        let paths = self.candidate_paths(&commit_request, commit_request.commit()).await;
        // Require a cached body even for `HEAD`, because the stale file is better than newer headers whose body is unavailable.
        self.lookup.stored_body(name_entry, &paths).await
    }

    /// Parses the request as a model hub request. If an earlier `HEAD` has tied the download to a commit, uses that commit.
    pub(crate) fn hub_request(&self) -> Option<HubRequest> {
        let preset = self.lookup.client_request.preset()?;
        let place = &self.lookup.mirror_request.located.place;
        let bound = preset.bound_path(&as_client(self.lookup.client_request, ""));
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
        let stored_entry =
            self.reader().get_stored_or_public(&requested_path, MirrorStep::Name).await;
        let name_entry = if let Some(name_entry) = stored_entry {
            name_entry
        } else {
            let hub_request = hub_request.clone()?;
            let commit = self.reader().commit_of(&hub_request).await?;
            let commit_request = HubRequest { revision: commit, ..hub_request };
            match self.name_in_commit(&commit_request).await {
                Ok(name_entry) => name_entry,
                Err(list_response) => {
                    return self.answer_from_file_list(&commit_request, list_response?).await;
                }
            }
        };
        if self.lookup.client_request.method == Method::HEAD {
            return self
                .lookup
                .send_body(name_entry)
                .await
                .ok_or_log("the body of a name entry is unavailable");
        }
        let mut paths = vec![requested_path];
        if let Some(hub_request) = &hub_request {
            let commit = HubRequest::commit_of(name_entry.head.headers());
            paths.extend(self.candidate_paths(hub_request, commit).await);
        }
        self.lookup.stored_body(name_entry, &paths).await
    }

    /// Finds a file's name entry (a bodiless response that points to a shared body). Looks in the commit that `commit_request` requests,
    /// and then in other revisions. Their entry must name that commit, or have the digest that the commit's list states. If no entry is
    /// found, `Err` holds a response generated from the list, or `None` if no list describes the file.
    async fn name_in_commit(
        &self,
        commit_request: &HubRequest,
    ) -> Result<ProxyResponse, Option<Response<String>>> {
        let reader = self.reader();
        let commit = commit_request.revision.as_str();
        let paths = self.candidate_paths(commit_request, Some(commit)).await;
        let (commit_path, other_paths) = paths.split_first().ok_or(None)?;
        if let Some(name_entry) = reader.get_stored_or_public(commit_path, MirrorStep::Name).await {
            return Ok(name_entry);
        }
        let list_response = reader.answer_from_list(commit_request).await;
        let is_same_file = |headers: &HeaderMap| match &list_response {
            Some(listed) => {
                listed.headers().get(ETAG).is_some_and(|etag| headers.get(ETAG) == Some(etag))
            }
            None => HubRequest::commit_of(headers) == Some(commit),
        };
        for path in other_paths {
            let Some(mut name_entry) = reader.get_stored_or_public(path, MirrorStep::Name).await
            else {
                continue;
            };
            let headers = name_entry.head.headers_mut();
            // A former version needs its list, because `rm` of that version leaves the entry of the present one.
            if list_response.is_some()
                && let Some(former_headers) =
                    previous_version::extract_headers(headers).filter(is_same_file)
            {
                *headers = former_headers;
            }
            if is_same_file(headers) {
                HubRequest::set_commit(headers, commit);
                return Ok(name_entry);
            }
        }
        Err(list_response)
    }

    /// Handles a file that is not cached for this client. `list_response` is a response generated from the commit's file list, and is
    /// returned if the client may see it. A 404 is always returned. Any other response requires a `HEAD` request, and read access to one of
    /// the repository's cached files.
    async fn answer_from_file_list(
        &self,
        commit_request: &HubRequest,
        list_response: Response<String>,
    ) -> Option<ProxyResponse> {
        let is_visible = list_response.status() == StatusCode::NOT_FOUND
            || self.lookup.client_request.method == Method::HEAD
                && self.may_read_a_file(&commit_request.repository).await;
        is_visible.then(|| to_stale_response(self.lookup.client_request, list_response))
    }

    /// Whether this node stores a name entry of the repository that the client may read.
    async fn may_read_a_file(&self, repository: &HubRepository) -> bool {
        let reader = self.reader();
        let Some(names) = NameKeys::new(reader, repository) else { return false };
        let files_path = repository.files_path();
        // The first keys are enough, unless they all belong to other logins.
        for max_keys in [MAX_TRIES, MAX_SEARCHED_KEYS] {
            let keys = self.lookup.entries.store.sorted_keys(&names.prefix, max_keys).await;
            let files: Vec<_> =
                keys.iter().filter_map(|key| names.file_of(key)).take(MAX_TRIES).collect();
            for file in files {
                if let Some(path) = reader.locate(&format!("{files_path}{file}"))
                    && reader.get_stored_or_public(&path, MirrorStep::Name).await.is_some()
                {
                    return true;
                }
            }
        }
        false
    }

    /// Returns the paths under which a file may be cached: at [`NameKeys::revisions`], and at the recorded commits, whose entries may all
    /// be on other members.
    async fn candidate_paths(
        &self,
        hub_request: &HubRequest,
        commit: Option<&str>,
    ) -> Vec<NodePath> {
        let HubQuery::File(file) = &hub_request.question else { return Vec::new() };
        let reader = self.reader();
        let Some(names) = NameKeys::new(reader, &hub_request.repository) else { return Vec::new() };
        let mut revisions = names.revisions(&self.lookup.entries.store, commit).await;
        let records = Box::pin(reader.records(&hub_request.repository)).await;
        for record in records.iter().flat_map(RecordReader::all).take(MAX_TRIES) {
            if !revisions.contains(&record.artifact.version) {
                revisions.push(record.artifact.version.clone());
            }
        }
        let files_path = hub_request.repository.files_path();
        revisions
            .iter()
            .filter_map(|revision| reader.locate(&format!("{files_path}{revision}/{file}")))
            .collect()
    }
}
