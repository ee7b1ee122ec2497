//! [`TargetLister`]: fetches the metadata of one `warm` target, and collects the responses that its clients need.
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Uri};
use serde::de::DeserializeOwned;
use straightway_mirrors::lock::{LockHash, WheelGap};

use super::error::WarmError;
use super::indexes::IndexPlan;
use super::platform::Platform;
use super::requests::{ClientRequest, ResponseSummary, WarmClient};
use super::retry::RetryState;
use super::selection::FileSelection;
use crate::keep::messages::KeptChoice;

/// Maximum size in bytes of a file listing or manifest. It equals a mirror's limit for the page of a package.
const MAX_DOCUMENT_BYTES: usize = 256 << 20;

/// The options of `warm` that apply to all targets.
#[derive(Debug, Default)]
pub struct WarmOptions {
    /// The platforms to fetch container images for. If empty, defaults to Linux on this machine's architecture.
    pub platforms: Vec<Platform>,
    /// The `--include` and `--exclude` filters for the files of models, Python releases and buckets.
    pub selection: FileSelection,
    /// Whether to also warm the repositories that models depend on, such as base models. File filters do not apply to these dependencies.
    pub with_needed: bool,
    /// Whether the keep of a branch or tag ignores the files and platforms that are kept of its last version.
    pub skips_carry_over: bool,
    /// Overrides the Hugging Face mirror path that the node reports. Ends with a slash.
    pub huggingface_path: Option<String>,
    /// Paths of indexes, registries and repositories on the node, each with a trailing slash. Packages from a lock file use them in addition to
    /// the default index, and in place of an unknown one. Other packages use them instead of the default index.
    pub indexes: Vec<String>,
    /// The `Authorization` header for requests for models.
    pub hub_login: Option<HeaderValue>,
    /// The `Authorization` header for requests for container images.
    pub registry_login: Option<HeaderValue>,
    /// Maximum number of concurrent requests.
    pub jobs: usize,
    /// The limit of each wait for the service. `None` means 15 minutes.
    pub max_wait: Option<Duration>,
}

/// A response that the node is to store.
#[derive(Debug, Clone)]
pub(crate) struct WantedResponse {
    pub(crate) request: ClientRequest,
    /// An additional request that caches the file under a second path, such as by branch name as well as by commit.
    pub(crate) alias: Option<ClientRequest>,
    /// True for an artifact's file. False for metadata such as a listing or manifest, which is excluded from file counts.
    pub(crate) is_file: bool,
    pub(crate) len: Option<u64>,
    /// The file's name within the model, if it is a configuration file that may refer to other repositories.
    pub(crate) config_file_name: Option<String>,
    /// The file's digest as `sha256:HEX` or `xet:HEX`. Set only if the node stores the file once for all its paths.
    pub(crate) digest: Option<String>,
    /// The hashes that the lock file allows for this file. Empty if any content is accepted.
    pub(crate) allowed_hashes: Vec<LockHash>,
    /// Whether the node needs the response only until it has made the records, so that a keep leaves it out.
    pub(crate) is_only_for_records: bool,
    /// Whether it is the file of a version, which its service may replace.
    pub(crate) is_replaceable: bool,
    /// The results of fetching the request and its `alias`. Empty until both responses have been received.
    pub(crate) receipts: Vec<ResponseSummary>,
}

/// A downloaded metadata document, such as a file listing or an image manifest.
pub(crate) struct FetchedDocument {
    /// The document's path after redirects. Relative links are resolved against this path.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) bytes: Vec<u8>,
}

/// Queries a mirror to find the responses that must be cached for one `warm` target.
pub(crate) struct TargetLister<'a> {
    pub(crate) requests: WarmClient<'a>,
    pub(crate) retries: &'a RetryState<'a>,
    pub(crate) options: &'a WarmOptions,
    pub(crate) indexes: &'a IndexPlan,
    /// The path of the mirror, which ends with a slash.
    pub(crate) mirror_path: &'a str,
    pub(crate) login: Option<&'a HeaderValue>,
    /// The files that are kept for the target's branch or tag so far.
    pub(crate) kept_choices: &'a [KeptChoice],
    /// Warnings for the user, worded to follow the target's name.
    pub(crate) warnings: Vec<String>,
    pub(crate) wanted_responses: Vec<WantedResponse>,
    /// The first error that occurred while fetching an optional document.
    pub(crate) optional_error: Option<WarmError>,
    /// The target machines for which a package from a lock file has no compatible wheel, if any.
    pub(crate) wheel_gap: Option<WheelGap>,
}

impl WantedResponse {
    pub(crate) fn file(request: ClientRequest, len: Option<u64>) -> Self {
        Self {
            request,
            alias: None,
            is_file: true,
            len,
            config_file_name: None,
            digest: None,
            allowed_hashes: Vec::new(),
            is_only_for_records: false,
            is_replaceable: false,
            receipts: Vec::new(),
        }
    }
}

impl FetchedDocument {
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, WarmError> {
        serde_json::from_slice(&self.bytes).map_err(|error| {
            let reason =
                format!("is not the expected JSON ({error}); has the node a mirror there?");
            WarmError::unusable(&self.path, reason)
        })
    }
}

impl TargetLister<'_> {
    /// Builds a `GET` request with the user's credentials.
    pub(crate) fn build_get(&self, path: String) -> ClientRequest {
        ClientRequest::get(path, self.login)
    }

    /// Fetches a listing or manifest, and adds it to the responses that must be cached.
    pub(crate) async fn fetch_document(
        &mut self,
        request: ClientRequest,
    ) -> Result<FetchedDocument, WarmError> {
        self.fetch_document_with(request, true).await
    }

    /// Fetches a listing or manifest, and adds it to the responses that must be cached. Retries transient errors only if `may_retry` is
    /// true.
    pub(crate) async fn fetch_document_with(
        &mut self,
        request: ClientRequest,
        may_retry: bool,
    ) -> Result<FetchedDocument, WarmError> {
        let attempt = || self.fetch_once(&request);
        let (receipt, document) =
            if may_retry { self.retries.run(attempt).await? } else { attempt().await? };
        let len = Some(receipt.body_len);
        let receipts = vec![receipt];
        self.wanted_responses.push(WantedResponse {
            is_file: false,
            receipts,
            ..WantedResponse::file(request, len)
        });
        Ok(document)
    }

    async fn fetch_once(
        &self,
        request: &ClientRequest,
    ) -> Result<(ResponseSummary, FetchedDocument), WarmError> {
        let mut bytes = Vec::new();
        let append_chunk = |chunk: &[u8]| {
            if bytes.len() + chunk.len() > MAX_DOCUMENT_BYTES {
                let reason = format!("is longer than {} MiB", MAX_DOCUMENT_BYTES >> 20);
                return Err(WarmError::unusable(&request.path, reason));
            }
            bytes.extend_from_slice(chunk);
            Ok(())
        };
        let (receipt, headers) =
            self.retries.open(self.requests, request).await?.read(append_chunk).await?;
        let path = receipt.request.path.clone();
        Ok((receipt, FetchedDocument { path, headers, bytes }))
    }

    /// Fetches and parses an optional JSON document. Returns `None` if the document is unavailable or invalid. If the node reports that it
    /// has stored the document, also adds the document to the responses that `warm` must cache.
    pub(crate) async fn fetch_optional<T: DeserializeOwned>(
        &mut self,
        request: ClientRequest,
    ) -> Result<Option<(T, FetchedDocument)>, WarmError> {
        // Stop retrying once one optional document has failed, because some services answer every request for such documents with 500.
        match self.fetch_document_with(request, self.optional_error.is_none()).await {
            Ok(document) => {
                let parsed_document = document.json().ok().map(|json| (json, document));
                self.wanted_responses.pop_if(|response| {
                    parsed_document.is_none()
                        || !response.receipts.iter().all(ResponseSummary::is_reported_stored)
                });
                return Ok(parsed_document);
            }
            Err(error) if error.is_fatal() => return Err(error),
            Err(WarmError::Refused { status, .. })
                if matches!(status.as_u16(), 400..=406 | 410 | 501) => {}
            Err(error) => self.optional_error = self.optional_error.take().or(Some(error)),
        }
        Ok(None)
    }

    /// Resolves a `link` in `document` to a path on the node. Fails if the link points outside the mirror.
    pub(crate) fn resolve_link(
        &self,
        document: &FetchedDocument,
        link: &str,
    ) -> Result<String, WarmError> {
        let server = match self.requests.resolve_link(&document.path, link) {
            Some(path) if path.starts_with(self.mirror_path) => return Ok(path),
            Some(_) => None,
            None => server_of(link),
        };
        let server = server.as_deref().unwrap_or("their host");
        let reason = format!(
            "links to files that the mirror does not serve; add {server} to allow_hosts in its route"
        );
        Err(WarmError::unusable(&document.path, reason))
    }
}

/// Returns the server of an HTTP `link` as `allow_hosts` takes it, so without a login.
fn server_of(link: &str) -> Option<String> {
    let url = link.parse::<Uri>().ok()?;
    let scheme = url.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    Some(format!("{scheme}://{}", url.authority()?.as_str().rsplit('@').next()?))
}
