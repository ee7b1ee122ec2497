//! The local cache keys under which cluster objects are stored.
//!
//! These keys start with U+0001, which client keys cannot. A standalone node may have such keys too, if it was once a cluster member.
use straightway_cluster::ObjectId;
use straightway_proxy::key::{KeyForm, ResponseKey};

/// The name prefix of the cluster's objects in the cache. No client's key starts with it.
pub(crate) const OBJECT_KEY_PREFIX: &str = "\u{1}";

/// The key prefix of keep records, which protect files from eviction, in the cluster's replicated object catalogue.
pub(crate) const KEEP_PREFIX: &str = "\u{1}keep:";

/// A listing cursor that skips internal keys. It sorts after every key with the cluster's U+0001 prefix, and before every client key.
pub(crate) const AFTER_OBJECTS: &str = "\u{1}\u{10ffff}";

/// Returns the local cache key for a cluster object.
pub(crate) fn object_key(object: ObjectId) -> String {
    format!("{OBJECT_KEY_PREFIX}{:016x}{:016x}", object.node, object.serial)
}

/// Parses a local cache key into a cluster object ID. Returns `None` for other keys.
pub(crate) fn object_of_key(key: &str) -> Option<ObjectId> {
    let digits = key.strip_prefix(OBJECT_KEY_PREFIX)?;
    let (node, serial) = digits.split_at_checked(16)?;
    let parse = |text| u64::from_str_radix(text, 16).ok();
    Some(ObjectId { node: parse(node)?, serial: parse(serial)? })
}

/// Whether `key` is in the cache's namespace for cluster objects.
pub(crate) fn is_object_key(key: &str) -> bool {
    key.starts_with(OBJECT_KEY_PREFIX)
}

/// Whether `key` belongs to a cached origin response, or to a variant or slice of such a response.
pub(crate) fn is_url(key: &str) -> bool {
    ResponseKey::parse_if_response(key).is_some()
}

/// Strips the variant suffix from a cached response's key, leaving the URL. Other keys are returned unchanged.
pub(crate) fn url_of_key(key: &str) -> &str {
    let parsed = ResponseKey::parse_if_response(key).filter(|parsed| !parsed.is_slice());
    parsed
        .and_then(|parsed| parsed.variant.filter(|variant| variant.list == parsed.url))
        .map_or(key, |variant| variant.list)
}

/// Returns the `URL#` prefix of a response key that has a `#` suffix, such as a `Vary` variant. The suffix may differ between cluster
/// members, but the prefix does not.
///
/// Returns `None` for a key without a suffix. Also returns `None` for a mirror's blob key, which is identical on all members and sorts
/// after the URL's other keys.
pub(super) fn variant_prefix_of_key(key: &str) -> Option<&str> {
    key.get(
        ..=ResponseKey::parse_if_response(key)
            .filter(|parsed| parsed.form != KeyForm::Blob)?
            .url
            .len(),
    )
}

/// Normalizes a response key so that it can be compared between cluster members. Removes the parts that differ per member: the ID of the
/// list of `Vary` variants, and any hash computed with a mirror's secret.
pub(super) fn cluster_wide_key(key: &str) -> String {
    let Some(parsed) =
        ResponseKey::parse_if_response(key).filter(|parsed| parsed.form != KeyForm::Blob)
    else {
        return key.to_owned();
    };
    let selector = parsed.variant.map_or_default(|variant| format!("#{}", variant.selector));
    format!("{}{selector}{}", parsed.without_hash(), &key[parsed.head.len()..])
}

/// Returns the name to report for `key` in events. Returns `None` for a slice of a large response, because only the whole response is
/// reported.
pub(crate) fn name_of_key(key: &str) -> Option<&str> {
    ResponseKey::parse_if_response(key)
        .is_none_or(|parsed| !parsed.is_slice())
        .then(|| url_of_key(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_are_named_by_their_url() {
        let digest = "0123456789abcdef0123456789abcdef";
        let variant = format!("http://a/b?c#0123456789abcdef-{digest}");
        assert_eq!(url_of_key(&variant), "http://a/b?c");
        let uploaded = format!("c#0123456789abcdef-{digest}");
        for other in
            [&uploaded, "http://a/b", "c#", "release#0123456789abcdef", "a#0123456789abcdef-z"]
        {
            assert_eq!((url_of_key(other), name_of_key(other)), (other, Some(other)));
        }
        assert_eq!(name_of_key(&variant), Some("http://a/b?c"));
        let piece = "#fedcba9876543210.1f";
        for response in ["http://a/b?c", &variant] {
            assert_eq!(name_of_key(&format!("{response}{piece}")), None);
        }
        assert_eq!(name_of_key(&format!("c{piece}")), Some("c#fedcba9876543210.1f"));
    }

    #[test]
    fn members_agree_on_the_common_key_of_a_response() {
        let hash = "0123456789abcdef0123456789abcdef";
        for (rest, common) in [
            (String::new(), String::new()),
            (format!("#fedcba9876543210-{hash}"), format!("#{hash}")),
            (format!("#{hash}"), "#".to_owned()),
            ("#name".to_owned(), "#name".to_owned()),
            (format!("#body-{hash}"), "#body-".to_owned()),
            (format!("#{hash}{hash}"), format!("#{hash}{hash}")),
            (format!("#sha256:{hash}{hash}"), format!("#sha256:{hash}{hash}")),
        ] {
            assert_eq!(cluster_wide_key(&format!("http://a/{rest}")), format!("http://a/{common}"));
        }
        assert_eq!(
            ["http://a/#name", "a#name"].map(variant_prefix_of_key),
            [Some("http://a/#"), None]
        );
    }

    #[test]
    fn names_in_the_cache_are_objects_and_back() {
        let object = ObjectId { node: 7, serial: 1 << 63 };
        let key = object_key(object);
        assert!(is_object_key(&key));
        assert_eq!(object_of_key(&key), Some(object));
        for other in ["", "a", "\u{1}", "\u{1}0123", "\u{1}zz000000000000000000000000000000"] {
            assert_eq!(object_of_key(other), None, "{other:?}");
        }
    }
}
