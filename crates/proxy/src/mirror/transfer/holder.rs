//! Stores, checks and reads one response for an import or export, on this node or on another member.
//!
//! That member computes the cache key itself, because keys include a keyed hash and only that member knows which secret it used.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_LENGTH};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use serde::{Deserialize, Serialize};
use straightway_cache::CacheError;
use straightway_caching::{Forward, ResponseHead, Storable, Stored};
use straightway_mirrors::bundle::BundleError;
use straightway_mirrors::{Class, Digest};
use tokio::sync::mpsc;

use super::error::{TransferError, TransferStream};
use super::hashing::BodyHasher;
use super::placement::{Holder, ImportPlacement};
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::key::{KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::mirror::service::MirrorService;
use crate::mirror::{fields, keys};
use crate::origin::peers::Peers;
use crate::reason::Reason;
use crate::reason::too_large::size_to_hold;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    BodyName, DIGEST_HEADER, IMPORTED_HEADER, LENGTH_HEADER, MirrorRequest, MirrorStep,
    parse_header,
};
use crate::route::MirrorRouting;
use crate::store::attributes::SliceLayout;
use crate::store::complete::ResponseUpload;
use crate::store::responses::now;
use crate::store::stored_response::{SlicedBody, StoredResponse};
use crate::upstream::fields::apply_response_headers;
use crate::upstream::{IMMUTABLE_LIFETIME, OriginClient, RequestBody, no_body};

/// The header in a member's `PUT` that carries a [`HolderCall`] for an import or an export.
pub const BUNDLE_CALL: HeaderName = HeaderName::from_static("straightway-bundle");
/// A header that makes a member without support for [`BUNDLE_CALL`] reject the `PUT` instead of forwarding it to the origin.
const NO_FORWARD_HEADER: (&str, &str) = ("straightway-command", "own");
/// Maximum number of cache keys to scan when searching for any stored variant of a URL. Slice keys count towards the limit.
const MAX_SCANNED_KEYS: usize = 65_536;
const MAX_MESSAGE_BYTES: usize = 16 * 1024;

/// An operation on one response, for an import or an export. The member that holds the response carries it out.
#[derive(Debug, Serialize, Deserialize)]
pub enum HolderCall {
    /// Store the response, unless its body fails one of the digests.
    Store {
        /// The header fields of the response.
        fields: Vec<(String, String)>,
        /// The length of the body in bytes.
        len: u64,
        /// The digests that the body must have, as `ALGORITHM:HEX`.
        digests: Vec<String>,
    },
    /// Store one slice of a body that is spread across members. If `index` is `None`, store the response headers instead, which makes this
    /// member's slices readable.
    StoreStriped {
        /// The header fields of the response.
        fields: Vec<(String, String)>,
        /// The length of the whole body in bytes.
        len: u64,
        /// The body's ID, which is part of each slice key, and the slice length in bytes.
        slices: (u64, u64),
        /// The index of the slice to store, or `None` to store the response headers.
        index: Option<u64>,
    },
    /// Check whether the whole response is stored.
    Check {
        /// The digest and length that the response must have. If `None`, any 200 response matches.
        file: Option<WantedFile>,
        /// Whether the check counts as a use, which delays the response's eviction.
        is_use: bool,
    },
    /// Read the response's body.
    Read,
    /// Read a stored response for the request's URL, regardless of the credentials that fetched it. Considers only responses that match
    /// `file`, if it is set, and skips the first `skip` of them.
    ReadAny {
        /// The digest and length that the response must have. If `None`, any complete 200 response matches.
        file: Option<WantedFile>,
        /// The number of matching responses to skip, so that the caller can read each variant in turn.
        skip: usize,
    },
    /// Check whether the response is kept (protected from eviction). Only members running the previous release send this call.
    IsKept,
    /// Check that the cache has room for `bytes` in addition to its kept files, and that it accepts a file of `longest` bytes.
    Room {
        /// The total length of all files in bytes.
        bytes: u64,
        /// The length of the longest file in bytes.
        longest: u64,
    },
}

/// The digest and length that a stored file must have.
#[derive(Debug, Serialize, Deserialize)]
pub struct WantedFile {
    /// The expected digest. `None`: the service states no digest.
    pub digest: Option<String>,
    /// The expected length in bytes. `None`: any length will do.
    pub len: Option<u64>,
    /// The cache key under which the body was last found. It is tried before scanning the URL's other keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<String>,
}

/// A body's length and byte stream. The stream ends early on a read error.
pub type FoundBody = (u64, TransferStream<'static>);

/// Stores and reads the responses of one import or export, on the members that hold them.
#[derive(Debug)]
pub struct ResponseHolders {
    pub(super) mirrors: Arc<MirrorService>,
    /// Chooses the members that store imported files. If `None`, each file goes to the member that owns its cache key.
    pub placement: Option<Box<dyn ImportPlacement>>,
    /// A separate HTTP client for calls to other members. Connections are tied to the event loop that opened them, and transfers do not run
    /// on the network threads.
    client: std::sync::OnceLock<OriginClient>,
}

impl ResponseHolders {
    pub(crate) fn new(mirrors: &Arc<MirrorService>) -> Self {
        Self { mirrors: mirrors.clone(), placement: None, client: std::sync::OnceLock::new() }
    }

    /// Chooses the member that stores this byte range of an imported body. Prefers the key's owner, because requests go to the owner first.
    pub(super) fn holder_of(&self, request: &ProxyRequest, bytes: Range<u64>) -> Holder {
        let owner = self.owner_of(request);
        let placed = self.placement_holders(request, bytes).unwrap_or_default();
        placed.first().copied().filter(|_| !placed.contains(&owner)).unwrap_or(owner)
    }

    pub(super) fn placement_holders(
        &self,
        request: &ProxyRequest,
        bytes: Range<u64>,
    ) -> Option<Vec<Holder>> {
        self.placement
            .as_ref()
            .filter(|_| !bytes.is_empty())?
            .holders(request.placement_key(), bytes)
    }

    pub(super) fn owner_of(&self, request: &ProxyRequest) -> Holder {
        let members = self.mirrors.origins.members.as_ref();
        let owner = members.and_then(|members| members.owner_id(&request.owner_key()));
        owner.map_or(Holder::Here, Holder::Member)
    }

    /// Marks the mutable responses (such as branches and tags) and 404s under the key prefix `root` as stale on all members.
    pub fn outdate_pointers<'a>(&'a self, root: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(self.mirrors.cache.mark_mutable_stale(root))
    }

    /// Runs `call` on the member that owns the request's cache key. A read may also try other members. For a read or check, returns `None`
    /// if the response is not stored.
    pub fn ask<'a>(
        &'a self,
        request: &'a ProxyRequest,
        call: HolderCall,
    ) -> BoxFuture<'a, Result<Option<FoundBody>, TransferError>> {
        Box::pin(async move {
            // This member may have owned it when it was fetched.
            if matches!(call, HolderCall::ReadAny { file: Some(_), .. })
                && let Some(found) =
                    run(&self.mirrors, request, &call, stream::empty().boxed()).await?
            {
                return Ok(Some(found));
            }
            let found = self.send(self.owner_of(request), request, &call, None).await;
            let members = self.mirrors.origins.members.as_ref();
            // A new owner may not have its replica yet.
            if let Some(members) = members
                && matches!(call, HolderCall::Read | HolderCall::ReadAny { skip: 0, .. })
                && !matches!(found, Ok(Some(_)))
            {
                for (holder, _) in members.holders(request.placement_key(), &request.route.settings)
                {
                    if let Ok(Some(held)) = self.ask_member(holder, request, &call, no_body()).await
                    {
                        return Ok(Some(held));
                    }
                }
            }
            found
        })
    }

    /// Returns this node and all other reachable members.
    pub fn all(&self) -> Vec<Holder> {
        let members = self.mirrors.origins.members.iter();
        members.flat_map(Peers::other_ids).map(Holder::Member).chain([Holder::Here]).collect()
    }

    /// Stores a response. When this returns, it survives a crash of the process.
    pub fn store<'a>(
        &'a self,
        request: &'a ProxyRequest,
        (fields, digests): (&'a HeaderMap, &'a [Digest]),
        (len, body): (u64, TransferStream<'a>),
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(async move {
            let text = |(name, value): (&HeaderName, &HeaderValue)| {
                Some((name.to_string(), value.to_str().ok()?.to_owned()))
            };
            let fields = fields.iter().filter_map(text).collect();
            if self.is_striped(request, len) {
                return self.store_striped(request, (fields, digests), (len, body)).await;
            }
            let digests = digests.iter().map(ToString::to_string).collect();
            let call = HolderCall::Store { fields, len, digests };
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
                    &self.mirrors,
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
            let feeding = async move {
                // If the member takes no more, its answer says why.
                while let Some(bytes) = body.try_next().await?
                    && sender.send(bytes).await.is_ok()
                {}
                Ok(())
            };
            Ok(future::try_join(feeding, self.ask_member(member, request, call, upload)).await?.1)
        })
    }

    async fn ask_member(
        &self,
        member: u64,
        request: &ProxyRequest,
        call: &HolderCall,
        body: RequestBody,
    ) -> Result<Option<FoundBody>, TransferError> {
        let origins = &self.mirrors.origins;
        let members = origins.members.as_ref().ok_or(TransferError::Interrupted)?;
        let found = members.name_and_route(member, &request.route.settings);
        let name =
            found.as_ref().map_or(member.to_string(), |(name, _)| format!("{member} ({name})"));
        let failed =
            |why: String| TransferError::Member(name.clone(), StatusCode::BAD_GATEWAY, why);
        let (_, way) = found.ok_or_else(|| failed("it cannot be reached".into()))?;
        let call =
            serde_json::to_vec(call).ok().and_then(|json| HeaderValue::from_bytes(&json).ok());
        let mut outgoing = request.to_member(&request.to_origin(
            Method::PUT,
            request.forwarded_headers(),
            no_body(),
        ));
        *outgoing.body_mut() = body;
        let sent = outgoing.headers_mut();
        sent.insert(BUNDLE_CALL, call.ok_or(TransferError::Interrupted)?);
        sent.insert(NO_FORWARD_HEADER.0, HeaderValue::from_static(NO_FORWARD_HEADER.1));
        let client = self.client.get_or_init(|| origins.client_for(request).another());
        let client = members.authenticate_to(client, member, sent);
        let response =
            client.send(&way, outgoing).await.map_err(|error| failed(error.to_string()))?;
        let (head, body) = response.into_parts();
        if !head.headers.contains_key(BUNDLE_CALL) {
            let status = head.status;
            return Err(failed(format!(
                "it answers {status}; give all members this version and the same mirrors"
            )));
        }
        match head.status {
            StatusCode::OK => {
                let len = parse_header(&head.headers, &LENGTH_HEADER).unwrap_or_default();
                let broken = move |error: crate::upstream::OriginError| {
                    TransferError::Member(name.clone(), StatusCode::BAD_GATEWAY, error.to_string())
                };
                Ok(Some((len, body.into_data_stream().map_err(broken).boxed())))
            }
            StatusCode::NO_CONTENT => Ok(None),
            status => {
                let text = Limited::new(body, MAX_MESSAGE_BYTES).collect().await;
                let text = text.map(http_body_util::Collected::to_bytes).unwrap_or_default();
                Err(TransferError::Member(
                    name,
                    status,
                    String::from_utf8_lossy(&text).into_owned(),
                ))
            }
        }
    }
}

/// Handles another member's import or export request, whose operation is in the [`BUNDLE_CALL`] header.
pub(crate) async fn answer_member(
    mirrors: &Arc<MirrorService>,
    request: &ProxyRequest,
    body: RequestBody,
) -> ProxyResponse {
    let body = body.into_data_stream().map_err(|_| BundleError::Cut.into()).boxed();
    let mut head = Response::new(());
    let outcome = match parse_member_call(mirrors, request) {
        Some((step, call)) => {
            head.headers_mut().insert(BUNDLE_CALL, HeaderValue::from_static("1"));
            run(mirrors, &step, &call, body)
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
        Err((status, text)) => (status, ProxyBody::Stream(Delivery::from_bytes(Bytes::from(text)))),
    };
    *head.status_mut() = status;
    ProxyResponse::new(request, head, body, CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer))
}

fn parse_member_call(
    mirrors: &Arc<MirrorService>,
    member: &ProxyRequest,
) -> Option<(ProxyRequest, HolderCall)> {
    let sent = &member.headers;
    let at = member.original.path_and_query.clone();
    let call = sent.get(BUNDLE_CALL).filter(|_| member.client.is_member)?;
    let accept = sent.get(ACCEPT)?.to_str().ok()?;
    let MirrorRouting::Cached(mut located) = member.route.locate(&at.clone().into(), accept) else {
        return None;
    };
    let step = MirrorStep::from_member_headers(sent, &mut located)?;
    let mirrored =
        MirrorRequest { located: located.into(), step, credentials: None, listed: Arc::default() };
    let request = keys::build_request(mirrors, member, at, mirrored, Method::GET, HeaderMap::new());
    Some((request, serde_json::from_slice(call.as_bytes()).ok()?))
}

/// Runs an import or export operation on this node's cache.
async fn run(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    call: &HolderCall,
    body: TransferStream<'_>,
) -> Result<Option<FoundBody>, TransferError> {
    let counted = &mirrors.store;
    let done = || (0, stream::empty().boxed());
    let store = counted.uncounted();
    let found = match call {
        HolderCall::Store { fields, len, digests } => {
            let digests: Vec<_> = digests.iter().filter_map(|digest| digest.parse().ok()).collect();
            return Box::pin(store_here(mirrors, request, (fields, &digests), (*len, body)))
                .await
                .map(|()| None);
        }
        HolderCall::StoreStriped { fields, len, slices: (number, slice_len), index } => {
            let slices =
                SliceLayout { number: *number, len: (*slice_len).max(1), is_striped: true };
            let upload = ResponseUpload::striped(
                &store,
                request,
                head_of(request, fields, *len)?,
                (slices, *len),
            );
            let bytes = body.scan((), |(), next| future::ready(next.ok()));
            let stored = match index {
                Some(index) => upload.store_slice(*index, bytes).await,
                None => upload.finish().await,
            };
            return stored.map(|()| None).map_err(|error| {
                TransferError::Cache(request.original.path_and_query.path().to_owned(), error)
            });
        }
        HolderCall::IsKept => return Ok(store.is_kept_anywhere(request.key()).then(done)),
        HolderCall::Room { bytes, longest } => {
            return check_capacity(mirrors, request, *bytes, *longest).map(|()| None);
        }
        HolderCall::Check { file, is_use } => {
            let store = if *is_use { counted } else { &store };
            let entry =
                store.reopen(request.key()).await.ok_or_log("a file cannot be opened").flatten();
            let Some(entry) = entry.filter(|entry| matches_wanted_file(entry, file.as_ref()))
            else {
                return Ok(None);
            };
            return Ok(is_complete(mirrors, request, &entry).await.then(done));
        }
        HolderCall::Read => {
            let entry = store.reopen(request.key()).await.ok_or_log("a file cannot be opened");
            entry.flatten().filter(|entry| matches_wanted_file(entry, None))
        }
        HolderCall::ReadAny { file, skip } => {
            find_any_variant(mirrors, request, file.as_ref(), *skip).await
        }
    };
    let Some(entry) = found else { return Ok(None) };
    let Some((request, body)) = prepare_striped_read(mirrors, request, &entry) else {
        return Ok(Some((entry.len(), store.stream_body(entry).map(Ok).boxed())));
    };
    let opened =
        mirrors.cache.read_stripes(&request, (&body.head, body.stripe_layout()), 0..body.len);
    let until_error = |bytes: Delivery| bytes.scan((), |(), next| future::ready(next.ok().map(Ok)));
    Ok(opened.await.map(|bytes| (body.len, until_error(bytes).boxed())))
}

/// Whether the whole body is stored: on this member or, for a striped body, across the cluster.
async fn is_complete(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    entry: &StoredResponse,
) -> bool {
    match prepare_striped_read(mirrors, request, entry) {
        Some((request, body)) => mirrors
            .cache
            .query_held_slices(&request, &body.head, body.stripe_layout())
            .await
            .is_whole(),
        None => mirrors.store.uncounted().is_fully_stored(entry).await,
    }
}

/// If the body of `entry` is striped (spread across members), returns a request for reading its slices from the members, and the body's
/// layout.
fn prepare_striped_read(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    entry: &StoredResponse,
) -> Option<(Arc<ProxyRequest>, SlicedBody)> {
    let body = mirrors.cache.striped_body(entry)?;
    let mut derived = request.subrequest(Method::GET, request.headers.clone());
    derived.headers.insert(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
    if ResponseKey::parse(&body.head_key).form == KeyForm::Body {
        derived.mirrored.as_mut()?.step =
            MirrorStep::Body(BodyName::from_headers(body.head.headers())?);
        derived.target.key = body.head_key.to_string();
    }
    (derived.key() == &*body.head_key).then(|| (Arc::new(derived), body))
}

fn matches_wanted_file(entry: &StoredResponse, file: Option<&WantedFile>) -> bool {
    let has_digest = |wanted: &String| {
        entry.head.headers().get(DIGEST_HEADER).is_some_and(|digest| digest == wanted)
    };
    entry.head.status() == StatusCode::OK
        && file.is_none_or(|file| {
            file.len.is_none_or(|len| len == entry.len())
                && file.digest.as_ref().is_none_or(has_digest)
        })
}

async fn find_any_variant(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    file: Option<&WantedFile>,
    mut skip: usize,
) -> Option<StoredResponse> {
    let store = mirrors.store.uncounted();
    let url = &request.mirrored.as_ref()?.located.target.key;
    let whole_response = async |key: &str| {
        let entry = store.reopen(key).await.ok_or_log("a file cannot be opened")??;
        (matches_wanted_file(&entry, file) && is_complete(mirrors, request, &entry).await)
            .then_some(entry)
    };
    let seen_at = file.and_then(|file| file.seen_at.as_ref()).filter(|_| skip == 0);
    let mut is_next = || skip.checked_sub(1).map(|fewer| skip = fewer).is_none();
    let exact = whole_response(request.key()).await.filter(|_| is_next());
    // A blob has one key.
    if exact.is_some() || !request.key().starts_with(url) {
        return exact;
    }
    let is_other_body = |key: &String| {
        let parsed = ResponseKey::parse(key);
        parsed.form != KeyForm::Name && !parsed.is_slice() && key != request.key()
    };
    let prefix = format!("{url}#");
    if let Some(key) = seen_at.filter(|key| key.starts_with(&prefix) && is_other_body(key))
        && let Some(entry) = whole_response(key).await
    {
        return Some(entry);
    }
    let mut others = store.sorted_keys(&prefix, MAX_SCANNED_KEYS).await;
    others.push(url.clone());
    others.retain(is_other_body);
    for key in others {
        if let Some(entry) = whole_response(&key).await.filter(|_| is_next()) {
            return Some(entry);
        }
    }
    None
}

async fn store_here(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    (lines, digests): (&[(String, String)], &[Digest]),
    (len, mut body): (u64, TransferStream<'_>),
) -> Result<(), TransferError> {
    let name = request.original.path_and_query.path();
    let failed = |error: CacheError| TransferError::Cache(name.to_owned(), error);
    let store = mirrors.store.uncounted();
    let head = head_of(request, lines, len)?;
    let mut upload = ResponseUpload::begin(&store, request, head, len).await.map_err(failed)?;
    let mut hasher = BodyHasher::new(digests, len);
    while let Some(bytes) = body.try_next().await? {
        hasher.update(bytes.clone()).await?;
        upload.write(&bytes).await.map_err(failed)?;
    }
    hasher.verify(name).await?;
    upload.finish().await.map_err(failed)
}

fn head_of(
    request: &ProxyRequest,
    lines: &[(String, String)],
    len: u64,
) -> Result<Stored, TransferError> {
    let mirrored = request.mirrored.as_ref().ok_or(TransferError::Interrupted)?;
    let field = |(name, value): &(String, String)| Some((name.parse().ok()?, value.parse().ok()?));
    let mut fields: HeaderMap = lines.iter().filter_map(field).collect();
    fields.insert(CONTENT_LENGTH, len.into());
    if request.is_for_shared_body() {
        fields.insert(IMPORTED_HEADER, HeaderValue::from_static("1"));
    }
    let policy = request.policy();
    let status = StatusCode::OK;
    let is_final = request.is_for_shared_body() || mirrored.class() == Class::Immutable;
    let lifetime =
        if is_final { IMMUTABLE_LIFETIME } else { policy.default_lifetime.unwrap_or_default() };
    fields::set_lifetime(&mut fields, policy, status, Some(lifetime));
    apply_response_headers(status, &mut fields, &request.route.settings.response_headers);
    let stored =
        policy.store(&request.head(), &ResponseHead { status, headers: &fields }, now(), now());
    let Ok(Storable::Whole(head)) = stored else {
        return Err(TransferError::NotServed(request.original.path_and_query.path().to_owned()));
    };
    Ok(head)
}

fn check_capacity(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    bytes: u64,
    longest: u64,
) -> Result<(), TransferError> {
    let bodies = &mirrors.bodies;
    let kept = bodies.store.kept_bytes();
    let limit = bodies.max_object_bytes(request, Some(longest));
    let room = bodies.store.unkept_capacity();
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let why = if bytes > room {
        // Twice the length leaves room for other objects.
        let all = bytes.saturating_add(kept);
        let size = if all < 1 << 29 { format!("{}MiB", mib(2 * all)) } else { size_to_hold(all) };
        let beside = if kept > 0 {
            format!(" beside {} MiB that are kept", mib(kept))
        } else {
            String::new()
        };
        format!(
            "the import needs {} MiB, but the cache has room for {} MiB{beside}; --size {size} would hold it",
            mib(bytes),
            room >> 20
        )
    } else if longest > limit {
        format!(
            "a file has {} MiB, but the cache takes objects of up to {} MiB; raise --max-object, or max_object of the route",
            mib(longest),
            limit >> 20
        )
    } else {
        return Ok(());
    };
    Err(TransferError::NoRoom(why))
}

/// Reads a whole body into memory. Returns `None` if the body is missing, unreadable, or longer than `limit` bytes.
pub async fn collect(found: Option<FoundBody>, limit: u64) -> Option<Vec<u8>> {
    let (len, mut body) = found.filter(|(len, _)| *len <= limit)?;
    let mut all = Vec::new();
    while let Some(bytes) = body.try_next().await.ok_or_log("a file cannot be read")? {
        all.extend_from_slice(&bytes);
    }
    (all.len() as u64 == len).then_some(all)
}
