//! Carries out a [`HolderCall`] on this node's cache.
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use http::header::{CACHE_CONTROL, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_cache::CacheError;
use straightway_caching::{ResponseHead, Storable, Stored};
use straightway_mirrors::{Class, Digest};

use super::call::{FoundBody, HolderCall, WantedFile};
use super::error::{TransferError, TransferStream};
use super::hashing::BodyHasher;
use crate::body::delivery::stream::Delivery;
use crate::key::{KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::mirror::fields;
use crate::mirror::service::MirrorService;
use crate::reason::too_large::size_to_hold;
use crate::request::ProxyRequest;
use crate::request::mirrored::{BodyName, DIGEST_HEADER, IMPORTED_HEADER, MirrorStep};
use crate::store::attributes::SliceLayout;
use crate::store::complete::ResponseUpload;
use crate::store::responses::now;
use crate::store::stored_response::{SlicedBody, StoredResponse};
use crate::upstream::IMMUTABLE_LIFETIME;
use crate::upstream::fields::apply_response_headers;

/// Maximum number of cache keys to scan when searching for any stored variant of a URL. Slice keys count towards the limit.
const MAX_SCANNED_KEYS: usize = 65_536;

/// Runs an import or export operation on this node's cache.
pub(super) async fn run(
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
    // A blob is stored only under its digest, not under the URL, so there are no other keys to search.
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
        // Suggest twice the required size, to leave room for other objects.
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
