//! [`XetService`]: handles Xet's requests for tokens, for reconstructions (lists of a file's byte ranges), and for those ranges (*terms*).
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use parking_lot::Mutex;
use serde::de::Error as _;
use serde_json::json;
use straightway_caching::Forward;
use straightway_caching::range::{Decision, decide};
use straightway_mirrors::{XET_FOLDER, XetRequest, XetRevision, XetTermLayout};

use super::check::{ChecksumListError, MissingChecksums, XetFileVerifier};
use super::holder::{XetError, XetMirrorClient};
use super::loss::SeenFiles;
use super::term::stream_term;
use super::ticket::{SealError, TicketCredentials, TicketKey, TicketScope, XetTicket};
use crate::body::delivery::stream::Delivery;
use crate::bounded_table::BoundedTable;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::clock::now_ms;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::MirrorEntries;
use crate::mirror::entries::keys::hash;
use crate::mirror::server_handle::ServerHandle;
use crate::payloads::xet::XetLedgerCall;
use crate::ranges::content_range;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::set_header;
use crate::route::Route;
use crate::upstream::OriginError;

/// Maximum number of files whose Xet checksums are held in memory. Each byte range of a file costs 8 bytes.
const MAX_VERIFIERS: usize = 4096;

const UNKNOWN_TOKEN: XetError = XetError::Refused(
    StatusCode::UNAUTHORIZED,
    "the token has expired, or is of another node or cluster; ask for a new one",
);
/// The error for an expired or unknown download URL. Its 403 status makes clients request new URLs.
const UNKNOWN_URL: XetError = XetError::Refused(
    StatusCode::FORBIDDEN,
    "the URL has expired, or is of another node or cluster; ask for the list of terms again",
);
const UNVERIFIED: XetError = XetError::Refused(
    StatusCode::GONE,
    "the file does not have its digest, or the checksums of this download are lost; download it again",
);
const UNKNOWN_DOWNLOAD: XetError = XetError::Refused(
    StatusCode::SERVICE_UNAVAILABLE,
    "no member that answers can continue this download; try later, or download the file again",
);
const INTERRUPTED: XetError =
    XetError::Refused(StatusCode::BAD_GATEWAY, "the file broke off before it could be verified");
const TOO_LONG: XetError =
    XetError::Refused(StatusCode::BAD_REQUEST, "the path and the login are too long for a token");
const UNSEALED: XetError = XetError::Refused(
    StatusCode::INTERNAL_SERVER_ERROR,
    "the node cannot encrypt a token; try again, or see the node's log for the cause",
);

type XetResult = Result<ProxyResponse, XetError>;

/// Serves Xet's download protocol for all mirrors of a hub.
#[derive(Debug)]
pub(crate) struct XetService {
    entries: Arc<MirrorEntries>,
    server: ServerHandle,
    /// The checksum verification state of each file, keyed by route, `ETag` and length. The lock ensures that concurrent requests for a new
    /// file create only one entry.
    checks: Mutex<BoundedTable<Arc<XetFileVerifier>, MAX_VERIFIERS>>,
    seen_files: Mutex<SeenFiles>,
}

/// Parses a request of the Xet protocol. `None` for another request, or if the route does not serve Xet.
pub(crate) fn xet_request<'a>(
    route: &Route,
    method: &Method,
    uri: &'a Uri,
) -> Option<XetRequest<'a>> {
    route.xet_threshold().filter(|_| method == Method::GET)?;
    XetRequest::of(uri.path().strip_prefix(&route.settings.path)?, uri.query())
}

impl XetService {
    pub(crate) fn new(entries: Arc<MirrorEntries>, server: ServerHandle) -> Self {
        Self {
            entries,
            server,
            checks: Mutex::default(),
            seen_files: Mutex::new(SeenFiles::new(now_ms())),
        }
    }

    /// Decrypts the Xet token in `request`, and returns the URI and `Authorization` header stored in the token. The node uses them for its
    /// access check. The token's expiry is checked later, when the request is answered.
    pub(crate) fn redeem(&self, route: &Route, request: &Parts) -> Option<(Uri, HeaderMap)> {
        let parsed_request = xet_request(route, &request.method, &request.uri)?;
        let XetTicket { target, login, .. } =
            self.decrypt_ticket(route, &parsed_request, &request.headers)?;
        let token = login
            .at_node
            .and_then(|token| Some((AUTHORIZATION, token.into_bytes().try_into().ok()?)));
        Some((
            format!("{}{target}", route.settings.path).parse().ok()?,
            token.into_iter().collect(),
        ))
    }

    /// Merges the Xet checksums that another member sent in a [`ProxyCall::XetLedger`](crate::ProxyCall::XetLedger), and returns this
    /// member's reply. Fails if no Xet file has the stated length.
    pub(crate) fn handle_member_call(
        &self,
        call: XetLedgerCall,
    ) -> serde_json::Result<serde_json::Value> {
        let XetLedgerCall(name, len, page) = call;
        let layout = XetTermLayout::of(len)
            .ok_or_else(|| serde_json::Error::custom("no Xet file has this length"))?;
        serde_json::to_value(self.get_or_create_verifier(name, layout).merge_and_reply(&page))
    }

    pub(crate) fn answer<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
        parsed_request: XetRequest<'a>,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            let ticket = self.decrypt_ticket(&request.route, &parsed_request, &request.headers);
            let result = match parsed_request {
                XetRequest::FileToken(target) => self.file_token(request, &target).await,
                XetRequest::RevisionToken(revision) => {
                    self.revision_token(request, &revision).await
                }
                XetRequest::Reconstruction(None) => {
                    Err(XetError::Refused(StatusCode::NOT_FOUND, "the node speaks only /v1/"))
                }
                XetRequest::Reconstruction(Some(hash)) => {
                    self.list_terms(request, ticket, hash).await
                }
                XetRequest::Term(term, _) => self.send_term(request, ticket, term).await,
            };
            let (status, headers, message) = match result {
                Ok(response) => return Ok(response),
                Err(XetError::Failed(error)) => return Err(error),
                Err(XetError::Refused(status, message)) => (status, HeaderMap::new(), message),
                Err(XetError::Mirror(status, headers, message)) => (status, headers, message),
            };
            let body = Delivery::from_bytes(json!({ "error": message }).to_string().into());
            let mut response = json_response(request, body);
            *response.head.status_mut() = status;
            response.head.headers_mut().extend(headers);
            Ok(response)
        })
    }

    async fn file_token(&self, request: &ProxyRequest, target: &str) -> XetResult {
        let holder = self.mirror_client(request, credentials_of(request));
        let file = holder.fetch_metadata(target).await?;
        self.issue_token(request, &XetTicket::new(file.target, TicketScope::File, holder.login))
    }

    /// Issues a Xet token for a revision, unless the hub refuses the client's credentials. Each file download has its own access check.
    /// This earlier check exists because clients show a useful error only when the token request fails.
    async fn revision_token(&self, request: &ProxyRequest, revision: &XetRevision) -> XetResult {
        let holder = self.mirror_client(request, credentials_of(request));
        // Check access with an actual file, because a gated repository shows its file list to all clients.
        match holder.find(revision, None).await {
            Err(XetError::Mirror(status, headers, message))
                if matches!(status.as_u16(), 401..=404) =>
            {
                Err(XetError::Mirror(status, headers, message))
            }
            _ => {
                let path = request.uri.path().strip_prefix(&request.route.settings.path);
                let target = path.unwrap_or_default().to_owned();
                self.issue_token(
                    request,
                    &XetTicket::new(target, TicketScope::Revision, holder.login),
                )
            }
        }
    }

    fn issue_token(&self, request: &ProxyRequest, ticket: &XetTicket) -> XetResult {
        let token = self.seal(&request.route, ticket)?;
        let expires_at = ticket.expires;
        let url = format!("{}{XET_FOLDER}", mirror_url(request));
        let body = json!({ "casUrl": url, "accessToken": token, "exp": expires_at }).to_string();
        let mut response = json_response(request, Delivery::from_bytes(body.into()));
        for (name, value) in [
            ("x-xet-cas-url", url),
            ("x-xet-access-token", token),
            ("x-xet-token-expiration", expires_at.to_string()),
        ] {
            set_header(response.head.headers_mut(), HeaderName::from_static(name), value);
        }
        Ok(response)
    }

    async fn list_terms(
        &self,
        request: &ProxyRequest,
        ticket: Option<XetTicket>,
        hash: &str,
    ) -> XetResult {
        let XetTicket { target, scope, login, id, .. } =
            ticket.filter(|ticket| !ticket.has_expired()).ok_or(UNKNOWN_TOKEN)?;
        let holder = self.mirror_client(request, login);
        let file = match (scope, XetRevision::of(&target)) {
            (TicketScope::File, _) => Some(holder.fetch_metadata(&target).await?)
                .filter(|file| file.has_hash(hash))
                .ok_or(XetError::UNKNOWN_FILE)?,
            (TicketScope::Revision, Some(revision)) => holder.find(&revision, Some(hash)).await?,
            _ => return Err(UNKNOWN_TOKEN),
        };
        let len = file.layout.file_bytes();
        let range = match evaluate_range(request, len) {
            Decision::Single(range) => range,
            Decision::Whole | Decision::Multi(_) => 0..len,
            Decision::Unsatisfiable => {
                let message = "the range begins behind the end of the file";
                return Err(XetError::Refused(StatusCode::RANGE_NOT_SATISFIABLE, message));
            }
        };
        let check = self.get_or_create_verifier(file_id(&request.route, &file.tag), file.layout);
        let list_id = match id.filter(|_| range.start > 0) {
            Some(id) => {
                let round = check.round_for(id).await.map_err(|reason| match reason {
                    MissingChecksums::Lost => UNVERIFIED,
                    MissingChecksums::Unreachable => UNKNOWN_DOWNLOAD,
                })?;
                let list_id = check.issue_checksum_list_id(None).await;
                if check.round() == round { list_id } else { Err(ChecksumListError::Discarded) }
            }
            None => check.issue_checksum_list_id(id).await,
        };
        let check = list_id.ok_or_log("Xet URLs cannot be issued").ok_or(INTERRUPTED)?;
        let scope = TicketScope::Terms { tag: file.tag, len, check };
        let token = self.seal(&request.route, &XetTicket::new(file.target, scope, holder.login))?;
        let base_url = json!(mirror_url(request)).to_string().trim_matches('"').to_owned();
        let term_url = move |term| format!("{base_url}{}", XetRequest::term_target(term, &token));
        let chunks = file.layout.reconstruction(&range, check, term_url).map(Bytes::from).map(Ok);
        Ok(json_response(request, Delivery::from_stream(stream::iter(chunks), None)))
    }

    async fn send_term(
        &self,
        request: &Arc<ProxyRequest>,
        ticket: Option<XetTicket>,
        term: u64,
    ) -> XetResult {
        let ticket = ticket.ok_or(UNKNOWN_URL)?;
        let TicketScope::Terms { tag, len, check: list_id } = &ticket.scope else {
            return Err(UNKNOWN_URL);
        };
        let layout =
            XetTermLayout::of(*len).filter(|layout| term < layout.count()).ok_or(UNKNOWN_URL)?;
        let check = self.get_or_create_verifier(file_id(&request.route, tag), layout);
        // Check the list ID before the expiry. An expiry error makes the client request new URLs, with which it could finish the download
        // against different checksums.
        if !check.find_checksum_list_id(*list_id).await.ok_or(UNKNOWN_DOWNLOAD)? {
            return Err(UNVERIFIED);
        }
        if ticket.has_expired() {
            return Err(UNKNOWN_URL);
        }
        let holder = self.mirror_client(request, ticket.login);
        // Request the range before the whole file. Otherwise the whole file would be fetched in a single response, and the requests for
        // later ranges would overtake it.
        let part = holder.read(&ticket.target, tag, Some(&layout.bytes(term))).await?;
        let open_file = || {
            let server = self.server.clone();
            let request = request.clone();
            let tag = tag.clone();
            let target = ticket.target.clone();
            let login = holder.login.clone();
            Box::pin(async move {
                let holder = XetMirrorClient { server: &server, request: &request, login };
                match holder.read(&target, &tag, None).await {
                    Ok(part) => return Some(part.body),
                    Err(XetError::Failed(error)) => {
                        tracing::debug!(%error, "a file cannot be opened to verify it");
                    }
                    Err(
                        XetError::Refused(status, reason) | XetError::Mirror(status, _, reason),
                    ) => {
                        tracing::debug!(%status, reason, "a file cannot be opened to verify it");
                    }
                }
                None
            })
        };
        check.request_verification(*list_id, term, open_file(), self.mismatch_detector(tag)).await;
        if term + 1 == layout.count() && check.wait_for_checksum(*list_id, term).await.is_none() {
            return Err(if check.has_checksum_list_id(*list_id) {
                INTERRUPTED
            } else {
                UNVERIFIED
            });
        }
        let result = part.result;
        let len = layout.framed_bytes(term);
        let body = stream_term(part, layout, term, check, *list_id, open_file());
        let mut response = respond(request, "application/octet-stream", body, result);
        // Clients always request a whole term, so ignore any other `Range`.
        if evaluate_range(request, len) == Decision::Single(0..len) {
            *response.head.status_mut() = StatusCode::PARTIAL_CONTENT;
            response.head.headers_mut().insert(CONTENT_RANGE, content_range(&(0..len), len));
        }
        Ok(response)
    }

    fn get_or_create_verifier(&self, name: String, layout: XetTermLayout) -> Arc<XetFileVerifier> {
        let key = (name, layout.file_bytes());
        let checks = self.checks.lock();
        if let Some((check, _)) = checks.get(&key) {
            return check;
        }
        let check = Arc::new(XetFileVerifier::new(
            key.0.clone(),
            layout,
            &self.entries,
            self.seen_files.lock().record_new_checksum_list(checks.hash_of(&key), now_ms()),
        ));
        checks.insert(&key, check.clone());
        check
    }

    /// Returns a predicate that tells whether a read error was caused by a digest mismatch in the file whose `ETag` is `etag`. A reader
    /// that joined another request's download gets an error without the cause, so the predicate also checks the node's record of recent
    /// mismatches.
    fn mismatch_detector(&self, etag: &str) -> impl FnOnce(&ProxyError) -> bool + Send + use<> {
        let bodies = self.entries.bodies.clone();
        let digest = format!("sha256:{}", etag.trim_matches('"'));
        move |error| {
            matches!(error, ProxyError::Origin(error) if matches!(**error, OriginError::WrongDigest))
                || bodies.corrupt_deliveries.is_recent([&digest])
        }
    }

    fn mirror_client<'a>(
        &'a self,
        request: &'a ProxyRequest,
        login: TicketCredentials,
    ) -> XetMirrorClient<'a> {
        XetMirrorClient { server: &self.server, request, login }
    }

    /// Decrypts the Xet token from the request's `Authorization` header or URL. Returns `None` if it is missing or invalid.
    fn decrypt_ticket(
        &self,
        route: &Route,
        parsed_request: &XetRequest<'_>,
        headers: &HeaderMap,
    ) -> Option<XetTicket> {
        let text = match parsed_request {
            XetRequest::FileToken(_) | XetRequest::RevisionToken(_) => return None,
            XetRequest::Reconstruction(_) => headers.get(AUTHORIZATION)?.to_str().ok()?,
            XetRequest::Term(_, token) => token,
        };
        let text = text.rsplit(' ').next()?;
        self.keys(route).find_map(|key| key.open(text))
    }

    fn seal(&self, route: &Route, ticket: &XetTicket) -> Result<String, XetError> {
        let key = self.keys(route).next().ok_or(SealError::Encryption);
        key.and_then(|key| key.seal(ticket)).map_err(|error| seal_refusal(&error))
    }

    /// Returns the encryption keys for a route's Xet tokens. The first key, derived from the cluster's oldest shared secret, encrypts new
    /// tokens. The others decrypt tokens issued before the members agreed on that secret.
    fn keys(&self, route: &Route) -> impl Iterator<Item = TicketKey> {
        let secrets = self.entries.store.all_secrets();
        let route = route_name(route);
        secrets.into_iter().filter_map(move |secret| TicketKey::new(secret, &route))
    }
}

/// Only a ticket that is too long is the client's fault. Any other failure gets a status after which clients retry.
fn seal_refusal(error: &SealError) -> XetError {
    if matches!(error, SealError::TooLong(_)) {
        return TOO_LONG;
    }
    tracing::warn!(%error, "a Xet token cannot be issued");
    UNSEALED
}

/// Returns a cluster-wide ID for the file version with this `etag`. The ID is a hash, because an origin's `ETag` can have any length.
fn file_id(route: &Route, etag: &str) -> String {
    hash([0; 16], &[route_name(route).as_bytes(), etag.as_bytes()])
}

/// A text that identifies a route across reloads: its host and path.
fn route_name(route: &Route) -> String {
    let host = route.settings.host.as_ref().map_or_default(ToString::to_string);
    format!("{host}{}", route.settings.path)
}

fn mirror_url(request: &ProxyRequest) -> String {
    format!("{}{}", request.public_url(), request.route.settings.path)
}

fn credentials_of(request: &ProxyRequest) -> TicketCredentials {
    let to_text = |value: Option<&HeaderValue>| Some(value?.to_str().ok()?.to_owned());
    let hub_credentials = request.headers.get(AUTHORIZATION);
    let node_token = request.client.token.as_ref();
    TicketCredentials { at_hub: to_text(hub_credentials), at_node: to_text(node_token) }
}

/// Evaluates the request's `Range` header against a body of `len` bytes.
fn evaluate_range(request: &ProxyRequest, len: u64) -> Decision {
    request.headers.get(RANGE).map_or(Decision::Whole, |range| decide(range.as_bytes(), len))
}

fn json_response(request: &ProxyRequest, body: Delivery) -> ProxyResponse {
    let result = CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer);
    respond(request, "application/json", body, result)
}

fn respond(
    request: &ProxyRequest,
    media_type: &'static str,
    body: Delivery,
    result: CacheResult,
) -> ProxyResponse {
    let mut head = Response::new(());
    let headers = [(CONTENT_TYPE, media_type), (CACHE_CONTROL, "no-store")];
    head.headers_mut().extend(headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
    ProxyResponse::new(request, head, ProxyBody::Stream(body), result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_ticket_is_the_fault_of_the_client() {
        for (error, expected) in [(SealError::TooLong(9000), 400), (SealError::Encryption, 500)] {
            let refusal = seal_refusal(&error);
            assert!(matches!(refusal, XetError::Refused(status, _) if status == expected));
        }
    }
}
