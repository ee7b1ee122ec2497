//! Writes the variant lists and language aliases through which a lookup finds responses that have a `Vary` header.
use std::sync::Arc;

use http::header::{ACCEPT_LANGUAGE, CONTENT_LANGUAGE, HeaderMap, VARY};
use straightway_cache::CacheError;
use straightway_caching::Stored;

use crate::request::ProxyRequest;
use crate::store::attributes::{DecodedAttributes, TYPE_ALIAS};
use crate::store::decode_cache::decode_cached;
use crate::store::responses::{ResponseStore, hidden_options, random};
use crate::store::variants::{VariantList, join_vary_lines, use_response_coding};
use crate::upstream::fields::X_FORWARDED_PROTO;

/// Maximum number of distinct `Vary` values per variant list. The oldest is dropped first.
const MAX_VARY_SETS: usize = 8;

impl ResponseStore {
    /// Creates or updates the variant list for a response, and returns the variant's key. `existing` is the entry currently stored under
    /// the request's key.
    pub(super) async fn add_variant(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        existing: Option<DecodedAttributes>,
    ) -> Result<String, CacheError> {
        let key = request.key();
        let mut vary: HeaderMap =
            head.headers().get_all(VARY).iter().map(|value| (VARY, value.clone())).collect();
        let mut request_headers = head.selecting();
        if let Some(scheme) = request.origin_headers().get(X_FORWARDED_PROTO) {
            request_headers.insert(X_FORWARDED_PROTO, scheme.clone());
        }
        if request.policy().match_encoding {
            use_response_coding(&mut request_headers, head);
        }
        // Add the scheme to the variant keys only when the URL needs separate responses for HTTP and HTTPS.
        let is_other_scheme = |other: &Stored| {
            let mut probe_headers = other.selecting();
            probe_headers.extend(
                request_headers
                    .get(X_FORWARDED_PROTO)
                    .map(|scheme| (X_FORWARDED_PROTO, scheme.clone())),
            );
            request.policy().select(&probe_headers, &[other]).is_none()
        };
        let varies_by_scheme = match existing {
            Some(DecodedAttributes::Response(other, _)) => is_other_scheme(&other),
            Some(DecodedAttributes::Variants(variants)) => {
                let existing_key = variants.key(key, &request_headers, &vary).unwrap_or_default();
                variants.varies_by_scheme()
                    || self
                        .reopen(&existing_key)
                        .await?
                        .is_some_and(|other| is_other_scheme(&other.head))
            }
            _ => false,
        };
        if varies_by_scheme {
            vary.append(VARY, X_FORWARDED_PROTO.into());
        }
        let vary = join_vary_lines(&vary);
        let variant_key = self
            .ensure_variant_list(key, &vary)
            .await?
            .key(key, &request_headers, &vary)
            .unwrap_or_else(|| key.to_owned());
        if request.policy().match_language {
            self.add_language_alias(key, &variant_key, &request_headers, head, &vary).await?;
        }
        Ok(variant_key)
    }

    /// Returns the variant list for `key`, creating it or adding `vary` to it as needed.
    pub(super) async fn ensure_variant_list(
        &self,
        key: &str,
        vary: &HeaderMap,
    ) -> Result<Arc<VariantList>, CacheError> {
        // Lock the list, or two responses could each create one. The variant in the overwritten list would be unreachable.
        let _list_guard = self.list_locks.lock(key).await;
        let object = self.cache.open_expired(key).await?;
        let existing = object.as_ref().and_then(decode_cached);
        if let (Some(DecodedAttributes::Variants(existing)), Some(object)) = (existing, &object) {
            if existing.vary_sets.first() == Some(vary)
                || vary.is_empty() && existing.vary_sets.last() == Some(vary)
            {
                return Ok(existing);
            }
            let other_sets = existing.vary_sets.iter().filter(|set| *set != vary).cloned();
            let mut vary_sets: Vec<_> =
                [vary.clone()].into_iter().chain(other_sets).take(MAX_VARY_SETS).collect();
            // Sort the entry for responses without `Vary` last, because it matches every request.
            vary_sets.sort_by_key(HeaderMap::is_empty);
            let variants = VariantList { id: existing.id, vary_sets };
            // `renew` fails if the list was purged. A writer could not detect that, because it sees hidden objects as absent.
            self.cache.renew(object, variants.to_bytes(), hidden_options().ttl, Vec::new()).await?;
            return Ok(Arc::new(variants));
        }
        let variants = VariantList { id: random()?, vary_sets: vec![vary.clone()] };
        let mut writer = self.cache.writer(key, Some(0), hidden_options()).await?;
        writer.set_attributes(variants.to_bytes())?;
        writer.keep_when_expired();
        writer.finish(None).await?;
        Ok(Arc::new(variants))
    }

    /// Stores an alias for the variant at `variant_key`. For example, if it has `Content-Language: de`, `Accept-Language: de` then finds
    /// it.
    async fn add_language_alias(
        &self,
        key: &str,
        variant_key: &str,
        request_headers: &HeaderMap,
        head: &Stored,
        vary: &HeaderMap,
    ) -> Result<(), CacheError> {
        let mut languages = head.headers().get_all(CONTENT_LANGUAGE).iter();
        let (Some(language), None) = (languages.next(), languages.next()) else { return Ok(()) };
        let mut request_headers = request_headers.clone();
        request_headers.insert(ACCEPT_LANGUAGE, language.clone());
        let Some(DecodedAttributes::Variants(variants)) =
            self.cache.open_expired(key).await?.as_ref().and_then(decode_cached)
        else {
            return Ok(());
        };
        let alias_key = variants.key(key, &request_headers, vary);
        let (Some(alias_key), Some(key_suffix)) = (alias_key, variant_key.strip_prefix(key)) else {
            return Ok(());
        };
        // Do not overwrite a variant that is already stored for exactly this language.
        if alias_key == variant_key || self.reopen(&alias_key).await?.is_some() {
            return Ok(());
        }
        let mut writer = self.cache.writer(&alias_key, Some(0), hidden_options()).await?;
        writer.set_attributes([&[TYPE_ALIAS], key_suffix.as_bytes()].concat().into())?;
        writer.keep_when_expired();
        writer.finish(None).await.map(drop)
    }
}
