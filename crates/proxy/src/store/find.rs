//! Finds the stored response that fits a request.
use std::borrow::Cow;
use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, VARY};
use http::{HeaderMap, HeaderValue};
use straightway_cache::{CacheError, Known};
use straightway_caching::{Stored, accepted_codings, with_preferred_language};

use super::attributes::{DecodedAttributes, decode_cached};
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
        let found = match decode_cached(&object) {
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
        if let Some(entry) = &found.entry {
            self.repair_head(entry);
        }
        Ok(found)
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
        let sent = request.origin_headers();
        // Also try the client's preferred language alone, because a client with a different `Accept-Language` may have fetched that
        // language.
        let by_language = with_preferred_language(sent).filter(|_| request.policy().match_language);
        let mut confirmable = None;
        for fields in [Some(sent), by_language.as_ref()].into_iter().flatten() {
            for set in &variants.sets {
                for fields in headers_per_coding(fields, set) {
                    let Some(own_key) = variants.key(key, &fields, set) else { continue };
                    let Some(entry) = self.open_variant(key, &own_key).await? else { continue };
                    if request.matches_variant(&entry.head) {
                        return Ok(Some(entry));
                    }
                    let wider = entry
                        .head
                        .for_more_codings(sent)
                        .filter(|head| request.matches_variant(head));
                    confirmable = confirmable
                        .or(wider.map(|head| StoredResponse { head: Arc::new(head), ..entry }));
                }
            }
        }
        if confirmable.is_none() && request.route.settings.bucket.is_some() {
            return Box::pin(self.find_warmed_variant(request, variants)).await;
        }
        Ok(confirmable)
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
        let mut plain = request.origin_headers().clone();
        plain.remove(ACCEPT_ENCODING);
        for set in &variants.sets {
            if let Some(own_key) = variants.key(key, &plain, set)
                && let Some(entry) = self.open_variant(key, &own_key).await?
                && policy.select(&plain, &[&*entry.head]).is_some()
            {
                let old = &entry.head;
                let mut fields = entry.head.headers().clone();
                fields.remove(VARY);
                let head = Stored::restore(policy, old.status(), fields, &plain, old.times());
                let head =
                    if old.freshness().is_fresh(now()) { head } else { head.stale_since(now()) };
                return Ok(Some(StoredResponse { head: Arc::new(head), ..entry }));
            }
        }
        Ok(None)
    }

    async fn open_variant(
        &self,
        key: &str,
        own_key: &str,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let Some(object) = self.cache.open_expired(own_key).await? else { return Ok(None) };
        match decode_cached(&object) {
            Some(DecodedAttributes::Alias(variant)) => {
                self.reopen(&format!("{key}{variant}")).await
            }
            Some(DecodedAttributes::Response(head, _)) if is_mislabelled_partial(&head) => {
                Box::pin(self.cache.discard(&[own_key.to_owned()])).await.map(|()| None)
            }
            _ => Ok(StoredResponse::from_object(object)),
        }
    }
}

/// Returns the sets of request headers with which to look up a `Vary` variant, in order. If responses vary by `Accept-Encoding`, there is
/// one set per accepted coding, which names only that coding. The original headers come last.
fn headers_per_coding<'a>(fields: &'a HeaderMap, vary: &HeaderMap) -> Vec<Cow<'a, HeaderMap>> {
    let name = ACCEPT_ENCODING.as_str().as_bytes();
    let mut names =
        vary.values().flat_map(|line| straightway_caching::structured::members(line.as_bytes()));
    let varies = names.any(|named| named.eq_ignore_ascii_case(name));
    let codings = accepted_codings(fields).filter(|_| varies).into_iter().flatten();
    let with_coding = codings.filter_map(|coding| {
        let mut fields = fields.clone();
        fields.insert(ACCEPT_ENCODING, HeaderValue::from_bytes(coding).ok()?);
        Some(Cow::Owned(fields))
    });
    with_coding.chain([Cow::Borrowed(fields)]).collect()
}
