//! The names under which the cache keeps objects of a cluster.
//!
//! They begin with a character that no client's key begins with. The cache of a node outside a cluster may hold some too, if the
//! node was a member before.
use straightway_cluster::ObjectId;
use straightway_proxy::key::{KeyForm, ResponseKey};

/// The name prefix of the cluster's objects in the cache. No client's key starts with it.
pub(crate) const MARK: &str = "\u{1}";

/// The key prefix of the records of keeps among the cluster's objects.
pub(crate) const KEEP_PREFIX: &str = "\u{1}keep:";

/// A key that sorts after the names of all objects of the cluster, and before the keys of clients.
pub(crate) const AFTER_OBJECTS: &str = "\u{1}\u{10ffff}";

/// Under which name the cache keeps an object of the cluster.
pub(crate) fn object_key(object: ObjectId) -> String {
    format!("{MARK}{:016x}{:016x}", object.node, object.serial)
}

/// The object that is kept under a name, if it is the cluster's.
pub(crate) fn object_of_key(key: &str) -> Option<ObjectId> {
    let digits = key.strip_prefix(MARK)?;
    let (node, serial) = digits.split_at_checked(16)?;
    let parse = |text| u64::from_str_radix(text, 16).ok();
    Some(ObjectId { node: parse(node)?, serial: parse(serial)? })
}

/// Whether a name in the cache is that of a cluster's object.
pub(crate) fn is_object_key(key: &str) -> bool {
    key.starts_with(MARK)
}

/// Whether a key is that of a response of an origin, or belongs to one.
pub(crate) fn is_url(key: &str) -> bool {
    ResponseKey::of_response(key).is_some()
}

/// The URL that a response of an origin was stored for. Variants have more in their keys.
pub(crate) fn url_of_key(key: &str) -> &str {
    let parsed = ResponseKey::of_response(key).filter(|parsed| !parsed.is_slice());
    parsed
        .and_then(|parsed| parsed.variant.filter(|variant| variant.list == parsed.url))
        .map_or(key, |variant| variant.list)
}

/// `URL#`, if the key is that of a variant or another form of a URL. The rest of such a key may differ between the members of a cluster.
/// `None` for a mirror's blob, whose key is the same on all members and sorts after the other forms.
pub(super) fn family_of_key(key: &str) -> Option<&str> {
    key.get(
        ..=ResponseKey::of_response(key).filter(|parsed| parsed.form != KeyForm::Blob)?.url.len(),
    )
}

/// The key without the parts that each member chooses itself: the number of a list of variants, and a mirror's keyed hashes.
pub(super) fn common_key(key: &str) -> String {
    let Some(parsed) = ResponseKey::of_response(key).filter(|parsed| parsed.form != KeyForm::Blob)
    else {
        return key.to_owned();
    };
    let selector =
        parsed.variant.map(|variant| format!("#{}", variant.selector)).unwrap_or_default();
    format!("{}{selector}{}", parsed.without_hash(), &key[parsed.head.len()..])
}

/// The name of a cached object in events. `None`: it is one of the pieces of a large response, which has an event of its own.
pub(crate) fn name_of_key(key: &str) -> Option<&str> {
    ResponseKey::of_response(key).is_none_or(|parsed| !parsed.is_slice()).then(|| url_of_key(key))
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
            assert_eq!(common_key(&format!("http://a/{rest}")), format!("http://a/{common}"));
        }
        assert_eq!(["http://a/#name", "a#name"].map(family_of_key), [Some("http://a/#"), None]);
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
