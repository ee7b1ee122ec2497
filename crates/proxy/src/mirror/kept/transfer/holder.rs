//! Stores, checks and reads one response for an import or export, on this node or on another member.
//!
//! The member that stores the response computes its cache key, because keys include a keyed hash and only that member knows which secret it
//! used.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{self, BoxFuture};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::ACCEPT;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use straightway_caching::Forward;
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::BundleError;
use tokio::sync::mpsc;

use super::call::{ExpectedFile, FoundBody, HolderCall};
use super::error::{TransferError, TransferStream};
use super::local::{read_verified, run};
use super::placement::{Holder, ImportPlacement};
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorEntries, keys};
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::{LENGTH_HEADER, MirrorRequest, MirrorStep, parse_header};
use crate::route::MirrorRouting;
use crate::upstream::{OriginClient, RequestBody, no_body};

/// The header in a member's `PUT` that carries a [`HolderCall`] for an import or an export.
pub const BUNDLE_CALL_HEADER: HeaderName = HeaderName::from_static("straightway-bundle");
/// A header that is sent along with [`BUNDLE_CALL_HEADER`]. A member that does not support such calls then rejects the `PUT`, instead of
/// forwarding it to the origin.
const NO_FORWARD_HEADER: (&str, &str) = ("straightway-command", "own");
const MAX_MESSAGE_BYTES: usize = 16 * 1024;

/// Stores and reads the responses of one import or export, on the members that hold them.
#[derive(Debug)]
pub struct HolderClient {
    pub(crate) entries: Arc<MirrorEntries>,
    origins: Arc<OriginService>,
    /// Chooses the members that store imported files. If `None`, each file goes to the member that owns its cache key.
    pub placement: Option<Box<dyn ImportPlacement>>,
    /// A separate HTTP client for calls to other members. Connections are tied to the event loop that opened them, and transfers do not run
    /// on the network threads.
    client: std::sync::OnceLock<OriginClient>,
}

impl HolderClient {
    pub(crate) fn new(entries: &Arc<MirrorEntries>) -> Self {
        Self {
            entries: entries.clone(),
            origins: entries.origins.clone(),
            placement: None,
            client: std::sync::OnceLock::new(),
        }
    }

    /// Chooses the member that stores this byte range of an imported body. Prefers the key's owner, because requests go to the owner first.
    pub(super) fn holder_of(&self, request: &ProxyRequest, range: Range<u64>) -> Holder {
        let owner = self.owner_of(request);
        let planned_holders = self.placement_holders(request, range).unwrap_or_default();
        planned_holders
            .first()
            .copied()
            .filter(|_| !planned_holders.contains(&owner))
            .unwrap_or(owner)
    }

    pub(super) fn placement_holders(
        &self,
        request: &ProxyRequest,
        range: Range<u64>,
    ) -> Option<Vec<Holder>> {
        self.placement
            .as_ref()
            .filter(|_| !range.is_empty())?
            .holders(request.placement_key(), range)
    }

    pub(super) fn owner_of(&self, request: &ProxyRequest) -> Holder {
        let members = self.origins.members.as_ref();
        let owner = members.and_then(|members| members.owner_id(&request.owner_key()));
        owner.map_or(Holder::Local, Holder::Member)
    }

    /// Marks the mutable responses (such as branches and tags) and 404s under the key prefix `root` as stale on all members.
    pub fn mark_mutable_stale<'a>(&'a self, root: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(self.entries.cache.mark_mutable_stale(root))
    }

    /// Runs `call` on the member that owns the request's cache key. A read may also try other members. For a read or check, returns `None`
    /// if the response is not stored.
    pub fn ask<'a>(
        &'a self,
        request: &'a ProxyRequest,
        call: HolderCall,
    ) -> BoxFuture<'a, Result<Option<FoundBody>, TransferError>> {
        Box::pin(async move {
            // Try the local cache first, because this member may have owned the key when the file was fetched.
            if matches!(call, HolderCall::ReadAny { file: Some(_), .. })
                && let Some(result) =
                    run(&self.entries, request, &call, stream::empty().boxed()).await?
            {
                return Ok(Some(result));
            }
            let result = self.send(self.owner_of(request), request, &call, None).await;
            let members = self.origins.members.as_ref();
            // Try the other members that hold a copy, because a new owner may not have received its replica yet.
            if let Some(members) = members
                && matches!(call, HolderCall::Read | HolderCall::ReadAny { skip: 0, .. })
                && !matches!(result, Ok(Some(_)))
            {
                for (holder, _) in members.holders(request.placement_key(), &request.route.settings)
                {
                    if let Ok(Some(holder_body)) =
                        self.ask_member(holder, request, &call, no_body()).await
                    {
                        return Ok(Some(holder_body));
                    }
                }
            }
            result
        })
    }

    /// Opens `file` if this node can vouch for its digest, so that the caller has to check only the stream's length.
    #[inline(never)]
    pub fn read_verified<'a>(
        &'a self,
        request: &'a ProxyRequest,
        file: &'a ExpectedFile,
    ) -> BoxFuture<'a, Option<FoundBody>> {
        Box::pin(read_verified(&self.entries, request, file))
    }

    /// Whether any member passes `check`. Asks `holder` first, and then all members, because the assignment may have changed since the
    /// response was written. Fails only if `holder` does.
    #[inline(never)]
    pub fn is_stored_anywhere<'a>(
        &'a self,
        holder: Holder,
        request: &'a ProxyRequest,
        check: HolderCall,
    ) -> BoxFuture<'a, Result<bool, TransferError>> {
        Box::pin(async move {
            let result =
                self.send(holder, request, &check, None).await.map(|found| found.is_some());
            if !matches!(result, Ok(true)) {
                for holder in self.all() {
                    if let Ok(Some(_)) = self.send(holder, request, &check, None).await {
                        return Ok(true);
                    }
                }
            }
            result
        })
    }

    /// Returns this node and all other reachable members.
    pub fn all(&self) -> Vec<Holder> {
        let members = self.origins.members.iter();
        members.flat_map(Peers::other_ids).map(Holder::Member).chain([Holder::Local]).collect()
    }

    /// Stores a response. When this returns, it survives a crash of the process.
    pub fn store<'a>(
        &'a self,
        request: &'a ProxyRequest,
        (headers, digests): (&'a HeaderMap, &'a [Digest]),
        (len, body): (u64, TransferStream<'a>),
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(async move {
            let to_string_pair = |(name, value): (&HeaderName, &HeaderValue)| {
                Some((name.to_string(), value.to_str().ok()?.to_owned()))
            };
            let headers = headers.iter().filter_map(to_string_pair).collect();
            if self.is_striped(request, len) {
                return self.store_striped(request, (headers, digests), (len, body)).await;
            }
            let digests = digests.iter().map(ToString::to_string).collect();
            let call = HolderCall::Store { fields: headers, len, digests };
            self.send(self.holder_of(request, 0..len), request, &call, Some(body)).await.map(drop)
        })
    }

    /// Runs `call` on the node `holder`. For a read or check, returns `None` if the response is not stored there. Calls that store data or
    /// check for room always return `None` on success.
    pub fn send<'a>(
        &'a self,
        holder: Holder,
        request: &'a ProxyRequest,
        call: &'a HolderCall,
        body: Option<TransferStream<'a>>,
    ) -> BoxFuture<'a, Result<Option<FoundBody>, TransferError>> {
        Box::pin(async move {
            let Holder::Member(member) = holder else {
                return run(
                    &self.entries,
                    request,
                    call,
                    body.unwrap_or_else(|| stream::empty().boxed()),
                )
                .await;
            };
            let Some(mut body) = body else {
                return self.ask_member(member, request, call, no_body()).await;
            };
            let (sender, mut receiver) = mpsc::channel(4);
            let frames = stream::poll_fn(move |cx| receiver.poll_recv(cx));
            let upload = StreamBody::new(frames.map(|bytes| Ok(Frame::data(bytes)))).boxed_unsync();
            let feed_upload = async move {
                // Ignore a failed send. If the member stops reading the upload, its response gives the reason.
                while let Some(bytes) = body.try_next().await?
                    && sender.send(bytes).await.is_ok()
                {}
                Ok(())
            };
            Ok(future::try_join(feed_upload, self.ask_member(member, request, call, upload))
                .await?
                .1)
        })
    }

    async fn ask_member(
        &self,
        member: u64,
        request: &ProxyRequest,
        call: &HolderCall,
        body: RequestBody,
    ) -> Result<Option<FoundBody>, TransferError> {
        let origins = &self.origins;
        let members = origins.members.as_ref().ok_or(TransferError::Interrupted)?;
        let member_info = members.name_and_route(member, &request.route.settings);
        let name = member_info
            .as_ref()
            .map_or(member.to_string(), |(name, _)| format!("{member} ({name})"));
        let member_error =
            |message: String| TransferError::Member(name.clone(), StatusCode::BAD_GATEWAY, message);
        let (_, member_route) =
            member_info.ok_or_else(|| member_error("it cannot be reached".into()))?;
        let call =
            serde_json::to_vec(call).ok().and_then(|json| HeaderValue::from_bytes(&json).ok());
        let mut outgoing = request.to_member(&request.to_origin(
            Method::PUT,
            request.forwarded_headers(),
            no_body(),
        ));
        *outgoing.body_mut() = body;
        let request_headers = outgoing.headers_mut();
        request_headers.insert(BUNDLE_CALL_HEADER, call.ok_or(TransferError::Interrupted)?);
        request_headers.insert(NO_FORWARD_HEADER.0, HeaderValue::from_static(NO_FORWARD_HEADER.1));
        let client = self.client.get_or_init(|| origins.client_for(request).for_another_thread());
        let client = members.authenticate_to(client, member, request_headers);
        let response = client
            .send(&member_route, outgoing)
            .await
            .map_err(|error| member_error(error.to_string()))?;
        let (head, body) = response.into_parts();
        if !head.headers.contains_key(BUNDLE_CALL_HEADER) {
            let status = head.status;
            return Err(member_error(format!(
                "it answers {status}; give all members this version and the same mirrors"
            )));
        }
        match head.status {
            StatusCode::OK => {
                let len = parse_header(&head.headers, &LENGTH_HEADER).unwrap_or_default();
                let body_error = move |error: crate::upstream::OriginError| {
                    TransferError::Member(name.clone(), StatusCode::BAD_GATEWAY, error.to_string())
                };
                Ok(Some((len, body.into_data_stream().map_err(body_error).boxed())))
            }
            StatusCode::NO_CONTENT => Ok(None),
            status => {
                let text = Limited::new(body, MAX_MESSAGE_BYTES).collect().await;
                let text = text.map_or_default(http_body_util::Collected::to_bytes);
                Err(TransferError::Member(
                    name,
                    status,
                    String::from_utf8_lossy(&text).into_owned(),
                ))
            }
        }
    }
}

/// Handles another member's import or export request, whose operation is in the [`BUNDLE_CALL_HEADER`] header.
pub(crate) async fn handle_member_call(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
    body: RequestBody,
) -> ProxyResponse {
    let body = body.into_data_stream().map_err(|_| BundleError::Truncated.into()).boxed();
    let mut head = Response::new(());
    let outcome = match parse_member_call(entries, request) {
        Some((step_request, call)) => {
            head.headers_mut().insert(BUNDLE_CALL_HEADER, HeaderValue::from_static("1"));
            run(entries, &step_request, &call, body)
                .await
                .map_err(|error| (error.status(), error.to_string()))
        }
        None => {
            Err((StatusCode::FORBIDDEN, "only a member of the cluster may ask this".to_owned()))
        }
    };
    let (status, body) = match outcome {
        Ok(Some((0, _))) => (StatusCode::OK, ProxyBody::Empty),
        Ok(Some((len, bytes))) => {
            head.headers_mut().insert(LENGTH_HEADER, len.into());
            let bytes = bytes.map_err(|_| ProxyError::NotStored);
            (StatusCode::OK, ProxyBody::Stream(Delivery::from_stream(bytes, Some(len))))
        }
        Ok(None) => (StatusCode::NO_CONTENT, ProxyBody::Empty),
        Err((status, message)) => {
            (status, ProxyBody::Stream(Delivery::from_bytes(Bytes::from(message))))
        }
    };
    *head.status_mut() = status;
    ProxyResponse::new(request, head, body, CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer))
}

fn parse_member_call(
    entries: &Arc<MirrorEntries>,
    member_request: &ProxyRequest,
) -> Option<(ProxyRequest, HolderCall)> {
    let headers = &member_request.headers;
    let path = member_request.original.path_and_query.clone();
    let call = headers.get(BUNDLE_CALL_HEADER).filter(|_| member_request.client.is_member)?;
    let accept = headers.get(ACCEPT)?.to_str().ok()?;
    let MirrorRouting::Cached(mut located) =
        member_request.route.locate(&path.clone().into(), accept)
    else {
        return None;
    };
    let step = MirrorStep::from_member_headers(headers, &mut located)?;
    let mirror_request = MirrorRequest {
        located: located.into(),
        step,
        credentials: None,
        index_entry: Arc::default(),
    };
    let request = keys::build_request(
        entries,
        member_request,
        path,
        mirror_request,
        Method::GET,
        HeaderMap::new(),
    );
    Some((request, serde_json::from_slice(call.as_bytes()).ok()?))
}

/// Reads a whole body into memory. Returns `None` if the body is missing, unreadable, or longer than `limit` bytes.
pub async fn collect(found_body: Option<FoundBody>, limit: u64) -> Option<Vec<u8>> {
    let (len, mut body) = found_body.filter(|(len, _)| *len <= limit)?;
    let mut buffer = Vec::new();
    while let Some(bytes) = body.try_next().await.ok_or_log("a file cannot be read")? {
        buffer.extend_from_slice(&bytes);
    }
    (buffer.len() as u64 == len).then_some(buffer)
}
