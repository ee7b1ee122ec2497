//! Carries out a [`HolderCall`] on this node's cache.
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use http::header::{CACHE_CONTROL, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_cache::CacheError;
use straightway_caching::{ResponseHead, Storable, Stored};
use straightway_mirrors::{Digest, DocumentFilter, FreshnessClass};

use super::call::{ExpectedFile, FoundBody, HolderCall};
use super::error::{TransferError, TransferStream};
use super::hashing::BodyHasher;
use crate::body::delivery::stream::Delivery;
use crate::checksums::VerifiedChecksums;
use crate::key::{KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorEntries, coding, fields};
use crate::reason::too_large::recommended_cache_size;
use crate::request::ProxyRequest;
use crate::request::mirrored::{DIGEST_HEADER, IMPORTED_HEADER, MirrorStep, SharedBodyId};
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
    entries: &MirrorEntries,
    request: &ProxyRequest,
    call: &HolderCall,
    body: TransferStream<'_>,
) -> Result<Option<FoundBody>, TransferError> {
    let counting_store = &entries.store;
    let empty_body = || (0, stream::empty().boxed());
    let store = counting_store.uncounted();
    let found_entry = match call {
        HolderCall::Store { fields: headers, len, digests } => {
            let digests: Vec<_> = digests.iter().filter_map(|digest| digest.parse().ok()).collect();
            return Box::pin(store_locally(entries, request, (headers, &digests), (*len, body)))
                .await
                .map(|()| None);
        }
        HolderCall::StoreStriped { fields, len, slices: (body_id, slice_len), index, checksum } => {
            let path = request.original.path_and_query.path();
            let cache_error = |error| TransferError::Cache(path.to_owned(), error);
            let layout =
                SliceLayout { body_id: *body_id, len: (*slice_len).max(1), is_striped: true };
            let store = store.for_import();
            let head = head_of(request, fields, *len)?;
            let upload = ResponseUpload::striped(&store, request, head, (layout, *len));
            let Some(index) = *index else {
                return upload.finish().await.map(|()| None).map_err(cache_error);
            };
            let mut verifier = checksum.map(|checksum| {
                VerifiedChecksums::new(layout.range(index, *len), layout.len, [checksum].into())
                    .into_verifier()
            });
            let mut is_intact = true;
            // A slice is committed with its last chunk, which a mismatch holds back.
            let bytes = body.scan((), |(), next| {
                future::ready(next.ok_or_log("an upload broke off").filter(|chunk| {
                    is_intact = verifier.as_mut().is_none_or(|check| check.verify_next(chunk));
                    is_intact
                }))
            });
            upload.store_slice(index, bytes).await.map_err(cache_error)?;
            return if is_intact {
                Ok(None)
            } else {
                Err(TransferError::DamagedInTransit(path.to_owned()))
            };
        }
        HolderCall::Room { bytes, longest: max_file_len } => {
            return check_capacity(entries, request, *bytes, *max_file_len).map(|()| None);
        }
        HolderCall::Check { file, is_use: marks_used } => {
            let store = if *marks_used { counting_store } else { &store };
            let entry =
                store.reopen(request.key()).await.ok_or_log("a file cannot be opened").flatten();
            let Some(entry) = entry.filter(|entry| matches_expected_file(entry, file.as_ref()))
            else {
                return Ok(None);
            };
            return Ok(is_complete(entries, request, &entry).await.then(empty_body));
        }
        HolderCall::Read => {
            let entry = store.reopen(request.key()).await.ok_or_log("a file cannot be opened");
            entry.flatten().filter(|entry| matches_expected_file(entry, None))
        }
        HolderCall::ReadAny { file, skip } => {
            find_any_variant(entries, request, file.as_ref(), *skip).await
        }
    };
    let Some(entry) = found_entry else { return Ok(None) };
    if request.is_document_step() && coding::is_gzip(entry.head.headers()) {
        let text = || {
            let gzip = Delivery::from_stream(store.stream_body(entry.clone()).map(Ok), None);
            coding::filtered(gzip, DocumentFilter::new(true, None).trusted())
        };
        // Decode twice, because the caller needs the length first and a page may not fit into memory.
        let len = text().try_fold(0, |len, chunk| future::ok(len + chunk.len() as u64)).await;
        return Ok(len.ok_or_log("a page cannot be read").map(|len| (len, until_error(text()))));
    }
    Ok(match prepare_striped_read(entries, request, &entry) {
        Some((request, body)) => read_striped(entries, &request, &body).await,
        None => Some((entry.len(), store.stream_body(entry).map(Ok).boxed())),
    })
}

/// Opens `file` if this node can vouch for its digest. The stream then reaches its full length only with the right bytes.
pub(super) async fn read_verified(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    file: &ExpectedFile,
) -> Option<FoundBody> {
    let store = entries.store.uncounted();
    let url = &request.mirror_request.as_ref()?.located.target.key;
    let seen_key = file.seen_at.as_deref().filter(|key| key.starts_with(&format!("{url}#")));
    let key = seen_key.unwrap_or(request.key());
    let entry = store.reopen(key).await.ok_or_log("a file cannot be opened")??;
    let hasher = request.hasher(entry.head.headers(), Some(entry.len()))?;
    if !hasher.is_mandatory() || !matches_expected_file(&entry, Some(file)) {
        return None;
    }
    if let Some((request, body)) = prepare_striped_read(entries, request, &entry) {
        // This reader compares each slice with a verified checksum, or else hashes the body.
        return read_striped(entries, &request, &body).await;
    }
    let is_verified = store.is_verified(&entry).await;
    is_verified.then(|| (entry.len(), store.stream_slices(entry, true).map(Ok).boxed()))
}

async fn read_striped(
    entries: &MirrorEntries,
    request: &Arc<ProxyRequest>,
    body: &SlicedBody,
) -> Option<FoundBody> {
    let reading =
        entries.cache.read_stripes(request, (&body.head, body.stripe_layout()), 0..body.len);
    Some((body.len, until_error(reading.await?)))
}

fn until_error(bytes: Delivery) -> TransferStream<'static> {
    bytes
        .scan((), |(), next| future::ready(next.ok_or_log("a file cannot be read").map(Ok)))
        .boxed()
}

/// Whether the whole body is stored: on this member or, for a striped body, across the cluster.
async fn is_complete(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    entry: &StoredResponse,
) -> bool {
    match prepare_striped_read(entries, request, entry) {
        Some((request, body)) => entries
            .cache
            .query_held_slices(&request, &body.head, body.stripe_layout())
            .await
            .is_whole(),
        None => entries.store.uncounted().is_fully_stored(entry).await,
    }
}

/// If the body of `entry` is striped (spread across members), returns a request for reading its slices from the members, and the body's
/// layout.
fn prepare_striped_read(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    entry: &StoredResponse,
) -> Option<(Arc<ProxyRequest>, SlicedBody)> {
    let body = entries.cache.striped_body(entry)?;
    let mut subrequest = request.subrequest(Method::GET, request.headers.clone());
    subrequest.headers.insert(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
    if ResponseKey::parse(&body.head_key).form == KeyForm::Body {
        subrequest.mirror_request.as_mut()?.step =
            MirrorStep::Body(SharedBodyId::from_headers(body.head.headers())?);
        subrequest.target.key = body.head_key.to_string();
    }
    (subrequest.key() == &*body.head_key).then(|| (Arc::new(subrequest), body))
}

fn matches_expected_file(entry: &StoredResponse, file: Option<&ExpectedFile>) -> bool {
    let has_digest = |expected_digest: &String| {
        entry.head.headers().get(DIGEST_HEADER).is_some_and(|digest| digest == expected_digest)
    };
    entry.head.status() == StatusCode::OK
        && file.is_none_or(|file| {
            file.len.is_none_or(|len| len == entry.len())
                && file.digest.as_ref().is_none_or(has_digest)
        })
}

async fn find_any_variant(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    file: Option<&ExpectedFile>,
    mut skip: usize,
) -> Option<StoredResponse> {
    let store = entries.store.uncounted();
    let url = &request.mirror_request.as_ref()?.located.target.key;
    let open_if_complete = async |key: &str| {
        let entry = store.reopen(key).await.ok_or_log("a file cannot be opened")??;
        (matches_expected_file(&entry, file) && is_complete(entries, request, &entry).await)
            .then_some(entry)
    };
    let last_seen_key = file.and_then(|file| file.seen_at.as_ref()).filter(|_| skip == 0);
    let mut is_next = || skip.checked_sub(1).map(|remaining| skip = remaining).is_none();
    let exact_match = open_if_complete(request.key()).await.filter(|_| is_next());
    // A blob is stored only under its digest, not under the URL, so there are no other keys to search.
    if exact_match.is_some() || !request.key().starts_with(url) {
        return exact_match;
    }
    let is_other_body = |key: &String| {
        let parsed = ResponseKey::parse(key);
        parsed.form != KeyForm::Name && !parsed.is_slice() && key != request.key()
    };
    let prefix = format!("{url}#");
    if let Some(key) = last_seen_key.filter(|key| key.starts_with(&prefix) && is_other_body(key))
        && let Some(entry) = open_if_complete(key).await
    {
        return Some(entry);
    }
    let mut other_keys = store.sorted_keys(&prefix, MAX_SCANNED_KEYS).await;
    other_keys.push(url.clone());
    other_keys.retain(is_other_body);
    for key in other_keys {
        if let Some(entry) = open_if_complete(&key).await.filter(|_| is_next()) {
            return Some(entry);
        }
    }
    None
}

async fn store_locally(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    (header_lines, digests): (&[(String, String)], &[Digest]),
    (len, mut body): (u64, TransferStream<'_>),
) -> Result<(), TransferError> {
    let path = request.original.path_and_query.path();
    let cache_error = |error: CacheError| TransferError::Cache(path.to_owned(), error);
    let store = entries.store.for_import();
    let head = head_of(request, header_lines, len)?;
    let mut upload =
        ResponseUpload::begin(&store, request, head, len).await.map_err(cache_error)?;
    let mut hasher = BodyHasher::new(digests, len);
    while let Some(bytes) = body.try_next().await? {
        hasher.update(bytes.clone()).await?;
        upload.write(&bytes).await.map_err(cache_error)?;
    }
    hasher.verify(path).await?;
    upload.finish().await.map_err(cache_error)
}

fn head_of(
    request: &ProxyRequest,
    header_lines: &[(String, String)],
    len: u64,
) -> Result<Stored, TransferError> {
    let mirror_request = request.mirror_request.as_ref().ok_or(TransferError::Interrupted)?;
    let parse_line = |(name, value): &(String, String)| {
        Some((name.parse().ok()?, value.as_bytes().try_into().ok()?))
    };
    let mut headers: HeaderMap = header_lines.iter().filter_map(parse_line).collect();
    headers.insert(CONTENT_LENGTH, len.into());
    headers.entry(IMPORTED_HEADER).or_insert(HeaderValue::from_static("1"));
    let policy = request.policy();
    let status = StatusCode::OK;
    let is_immutable =
        request.is_for_shared_body() || mirror_request.class() == FreshnessClass::Immutable;
    let lifetime =
        if is_immutable { IMMUTABLE_LIFETIME } else { policy.default_lifetime.unwrap_or_default() };
    fields::set_lifetime(&mut headers, policy, status, Some(lifetime));
    apply_response_headers(status, &mut headers, &request.route.settings.response_headers);
    let storable =
        policy.store(&request.head(), &ResponseHead { status, headers: &headers }, now(), now());
    let Ok(Storable::Whole(head)) = storable else {
        return Err(TransferError::NotServed(request.original.path_and_query.path().to_owned()));
    };
    Ok(head)
}

fn check_capacity(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    bytes: u64,
    max_file_len: u64,
) -> Result<(), TransferError> {
    let bodies = &entries.bodies;
    let kept_bytes = bodies.store.kept_bytes();
    let max_object_bytes = bodies.max_object_bytes(request, Some(max_file_len));
    let available_bytes = bodies.store.unkept_capacity();
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let message = if bytes > available_bytes {
        // Suggest twice the required size, to leave room for other objects.
        let total_bytes = bytes.saturating_add(kept_bytes);
        let suggested_size = if total_bytes < 1 << 29 {
            format!("{}MiB", mib(2 * total_bytes))
        } else {
            recommended_cache_size(total_bytes)
        };
        let kept_note = if kept_bytes > 0 {
            format!(" beside {} MiB that are kept", mib(kept_bytes))
        } else {
            String::new()
        };
        format!(
            "the import needs {} MiB, but the cache has room for {} MiB{kept_note}; --size {suggested_size} would hold it",
            mib(bytes),
            available_bytes >> 20
        )
    } else if max_file_len > max_object_bytes {
        format!(
            "a file has {} MiB, but the cache takes objects of up to {} MiB; raise --max-object, or max_object of the route",
            mib(max_file_len),
            max_object_bytes >> 20
        )
    } else {
        return Ok(());
    };
    Err(TransferError::NoSpace(message))
}
