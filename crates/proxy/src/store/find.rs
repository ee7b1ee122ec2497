//! Finds the stored response that fits a request.
use std::borrow::Cow;
use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, VARY};
use http::{HeaderMap, HeaderValue};
use straightway_cache::{CacheError, Known};
use straightway_caching::{Stored, accepted_codings, with_preferred_language};

use super::attributes::DecodedAttributes;
use super::decode_cache::decode_cached;
use super::responses::{ResponseStore, now};
use super::stored_response::{StoredResponse, is_mislabelled_partial};
use super::variants::VariantList;
use crate::request::ProxyRequest;

/// The result of a lookup in the cache.
#[derive(Debug, Default)]
pub(crate) struct StoreLookup {
    /// The response that fits the request.
    pub(crate) entry: Option<StoredResponse>,
    /// The list of `Vary` variants for this key, with a handle to the cache object that stores the list. `None` if responses do not vary.
    pub(crate) variants: Option<(Arc<VariantList>, Known)>,
}

impl ResponseStore {
    pub(crate) async fn find(&self, request: &ProxyRequest) -> Result<StoreLookup, CacheError> {
        let Some(object) = self.cache.open_expired(request.key()).await? else {
            return Ok(StoreLookup::default());
        };
        let lookup = match decode_cached(&object) {
            Some(DecodedAttributes::Response(head, _)) if is_mislabelled_partial(&head) => {
                Box::pin(self.cache.discard(&[request.key().to_owned()])).await?;
                StoreLookup::default()
            }
            Some(DecodedAttributes::Response(head, slices)) => {
                let entry = request.matches_variant(&head).then_some(StoredResponse {
                    head,
                    object,
                    slices,
                });
                StoreLookup { entry, variants: None }
            }
            Some(DecodedAttributes::Variants(variants)) => {
                let entry = Box::pin(self.find_variant(request, &variants)).await?;
                StoreLookup { entry, variants: Some((variants, object.known())) }
            }
            _ => StoreLookup::default(),
        };
        if let Some(entry) = &lookup.entry {
            self.repair_head(entry);
        }
        Ok(lookup)
    }

    /// Whether `entry` has been replaced or removed since it was looked up.
    pub(crate) fn has_replaced(&self, entry: &StoredResponse) -> bool {
        !self.cache.is_current(&entry.object.known())
    }

    async fn find_variant(
        &self,
        request: &ProxyRequest,
        variants: &VariantList,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let key = request.key();
        let origin_headers = request.origin_headers();
        // Also try the client's preferred language alone, because a client with a different `Accept-Language` may have fetched that
        // language.
        let language_headers =
            with_preferred_language(origin_headers).filter(|_| request.policy().match_language);
        let mut fallback_entry = None;
        for headers in [Some(origin_headers), language_headers.as_ref()].into_iter().flatten() {
            for vary in &variants.vary_sets {
                for headers in headers_per_coding(headers, vary) {
                    let Some(variant_key) = variants.key(key, &headers, vary) else { continue };
                    let Some(entry) = self.open_variant(key, &variant_key).await? else { continue };
                    if request.matches_variant(&entry.head) {
                        return Ok(Some(entry));
                    }
                    let widened_head = entry
                        .head
                        .for_more_codings(origin_headers)
                        .filter(|head| request.matches_variant(head));
                    fallback_entry = fallback_entry
                        .or(widened_head
                            .map(|head| StoredResponse { head: Arc::new(head), ..entry }));
                }
            }
        }
        if fallback_entry.is_none() && request.route.settings.bucket.is_some() {
            return Box::pin(self.find_warmed_variant(request, variants)).await;
        }
        Ok(fallback_entry)
    }

    /// Finds the variant of an S3 object that the `warm` command fetched without `Accept-Encoding`. A cache written by an older release has
    /// one variant per value of that header. The bucket would send the same bytes for `request`, so the warmed variant can answer it.
    async fn find_warmed_variant(
        &self,
        request: &ProxyRequest,
        variants: &VariantList,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let key = request.key();
        let policy = request.policy();
        let mut request_headers = request.origin_headers().clone();
        request_headers.remove(ACCEPT_ENCODING);
        for vary in &variants.vary_sets {
            if let Some(variant_key) = variants.key(key, &request_headers, vary)
                && let Some(entry) = self.open_variant(key, &variant_key).await?
                && policy.select(&request_headers, &[&*entry.head]).is_some()
            {
                let old_head = &entry.head;
                let mut response_headers = entry.head.headers().clone();
                response_headers.remove(VARY);
                let head = Stored::restore(
                    policy,
                    old_head.status(),
                    response_headers,
                    &request_headers,
                    old_head.times(),
                );
                let head = if old_head.freshness().is_fresh(now()) {
                    head
                } else {
                    head.stale_since(now())
                };
                return Ok(Some(StoredResponse { head: Arc::new(head), ..entry }));
            }
        }
        Ok(None)
    }

    async fn open_variant(
        &self,
        key: &str,
        variant_key: &str,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let Some(object) = self.cache.open_expired(variant_key).await? else { return Ok(None) };
        match decode_cached(&object) {
            Some(DecodedAttributes::Alias(key_suffix)) => {
                self.reopen(&format!("{key}{key_suffix}")).await
            }
            Some(DecodedAttributes::Response(head, _)) if is_mislabelled_partial(&head) => {
                Box::pin(self.cache.discard(&[variant_key.to_owned()])).await.map(|()| None)
            }
            _ => Ok(StoredResponse::from_object(object)),
        }
    }
}

/// Returns the sets of request headers with which to look up a `Vary` variant, in order. If responses vary by `Accept-Encoding`, there is
/// one set per accepted coding, which names only that coding. The original headers come last.
fn headers_per_coding<'a>(headers: &'a HeaderMap, vary: &HeaderMap) -> Vec<Cow<'a, HeaderMap>> {
    let name = ACCEPT_ENCODING.as_str().as_bytes();
    let mut vary_names =
        vary.values().flat_map(|line| straightway_caching::structured::members(line.as_bytes()));
    let varies_by_encoding = vary_names.any(|vary_name| vary_name.eq_ignore_ascii_case(name));
    let codings = accepted_codings(headers).filter(|_| varies_by_encoding).into_iter().flatten();
    let header_sets = codings.filter_map(|coding| {
        let mut headers = headers.clone();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_bytes(coding).ok()?);
        Some(Cow::Owned(headers))
    });
    header_sets.chain([Cow::Borrowed(headers)]).collect()
}
