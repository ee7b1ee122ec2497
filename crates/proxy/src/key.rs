//! [`ResponseKey`]: the one place that takes the key of a stored response apart.
//!
//! A key is a URL followed by suffixes. Each suffix starts with `#`, which never occurs in a request target. All suffixes are optional, and
//! they come in this order:
//!
//! | part | for |
//! |---|---|
//! | `#DIGEST`, 64 digits | the end of a URL that is too long |
//! | `#link-ID` | the signature of a link of an index |
//! | `#HASH`, `#name`, `#name-HASH`, `#body-HASH` or `#sha256:HEX` | the [form](KeyForm) in which a mirror stores it |
//! | `#NUMBER-HASH` | a variant |
//! | `#NUMBER.INDEX` | a slice of the body |

/// The prefixes of response keys.
pub(crate) const SCHEMES: [&str; 3] = ["file://", "http://", "https://"];
/// The separator in a content-addressed key, `ROOT#sha256:HEX`.
pub(crate) const BLOB_SEPARATOR: &str = "#sha256:";
/// Follows the URL in the key of a body that the service has published in place of a kept one. A keep covers all keys of the form `URL#...`,
/// and must neither protect this body nor take it for its own.
pub(crate) const BESIDE_KEPT_MARK: &str = "?straightway-current";
/// The number of hexadecimal digits in the ID of a variant list or sliced body within a key.
const NUMBER_DIGITS: usize = 16;
/// The number of hexadecimal digits of the keyed hash in a cache key such as `URL#name-HASH`.
const HASH_DIGITS: usize = 32;
/// The number of hexadecimal digits in the digest that replaces the tail of an overlong URL.
const DIGEST_DIGITS: usize = 64;

/// The cache key of an origin's response, split into its URL and suffixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResponseKey<'a> {
    /// The key up to the first `#`. For a [`KeyForm::Blob`], this is the root URL of the mirrored service.
    pub url: &'a str,
    /// The key without its form, variant and slice suffixes. For example, `URL#name` and `URL#body-HASH` both have the stem `URL`.
    pub stem: &'a str,
    /// The form in which a mirror stores the response.
    pub form: KeyForm,
    /// The digest as `sha256:HEX`, if the key is content-addressed ([`KeyForm::Blob`]).
    pub digest: Option<&'a str>,
    /// The parts of the key that identify a `Vary` variant. `None` if the key has no variant suffix.
    pub variant: Option<VariantKey<'a>>,
    /// The key without its slice suffix. The response's headers are stored under this key.
    pub head: &'a str,
    /// The ID of the body to which the slice belongs. `None` if the key does not name a slice.
    pub sliced_body: Option<u64>,
}

/// The kind of object that a key names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyForm {
    /// An entry with headers only, which maps a URL to a separately stored body.
    Name,
    /// A body stored under its URL, and reached through a [`Self::Name`] entry.
    Body,
    /// A body stored under its digest, and reached through [`Self::Name`] entries.
    Blob,
    /// An ordinary response, with both headers and body.
    Whole,
}

/// The parts of a variant's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VariantKey<'a> {
    /// The key of the list of all variants.
    pub list: &'a str,
    /// The random ID of the variant list. Each member chooses its own.
    pub number: u64,
    /// The hash of the fields that select the variant.
    pub selector: &'a str,
}

impl<'a> ResponseKey<'a> {
    /// Splits a key into its parts. Never fails: an unrecognized suffix stays part of the `stem` field.
    pub fn parse(key: &'a str) -> Self {
        let slice = split_numbered_suffix(key, '.');
        let head = slice.map_or(key, |(head, ..)| head);
        let variant =
            split_numbered_suffix(head, '-').filter(|(.., selector)| selector.len() == HASH_DIGITS);
        let variant = variant.map(|(list, number, selector)| VariantKey { list, number, selector });
        let with_form = variant.map_or(head, |variant| variant.list);
        let (stem, form, digest) = match with_form.rsplit_once('#') {
            Some((stem, suffix)) if suffix == "name" || suffix.starts_with("name-") => {
                (stem, KeyForm::Name, None)
            }
            Some((stem, suffix)) if suffix.starts_with("body-") => (stem, KeyForm::Body, None),
            Some((stem, suffix)) if suffix.starts_with(&BLOB_SEPARATOR[1..]) => {
                (stem, KeyForm::Blob, Some(suffix))
            }
            Some((stem, suffix)) if suffix.len() == HASH_DIGITS && is_hex(suffix) => {
                (stem, KeyForm::Whole, None)
            }
            _ => (with_form, KeyForm::Whole, None),
        };
        let url = stem.split_once('#').map_or(stem, |(url, _)| url);
        Self {
            url,
            stem,
            form,
            digest,
            variant,
            head,
            sliced_body: slice.map(|(_, number, _)| number),
        }
    }

    /// Splits the key of a cached response into its parts. Returns `None` for keys of uploaded objects and of the node's internal data.
    pub fn parse_if_response(key: &'a str) -> Option<Self> {
        SCHEMES.iter().any(|scheme| key.starts_with(scheme)).then(|| Self::parse(key))
    }

    /// Returns the key up to its keyed hash, for example `URL#name-` for `URL#name-HASH`.
    pub fn without_hash(&self) -> &'a str {
        let with_form = self.variant.map_or(self.head, |variant| variant.list);
        let hash_start = with_form
            .len()
            .checked_sub(HASH_DIGITS)
            .filter(|start| *start > self.stem.len() && self.form != KeyForm::Blob);
        hash_start.and_then(|start| with_form.get(..start)).unwrap_or(with_form)
    }

    /// Returns the key prefix under which this key is protected from eviction. For a [`KeyForm::Blob`], the prefix includes the digest.
    pub fn kept_stem(&self) -> &'a str {
        if self.form == KeyForm::Blob { self.head } else { self.stem }
    }

    /// Whether the key names a slice of a body.
    pub fn is_slice(&self) -> bool {
        self.sliced_body.is_some()
    }

    /// Whether a request for the URL looks this key up directly. False for a [`KeyForm::Body`], which is reached through the
    /// [`KeyForm::Name`] entry that points to it.
    pub fn is_looked_up_directly(&self) -> bool {
        self.form != KeyForm::Body
    }

    /// Whether the end of the URL was replaced by a digest because the URL was too long for a key. The full URL cannot be recovered from
    /// such a key.
    pub fn is_shortened(&self) -> bool {
        self.stem[self.url.len()..]
            .split('#')
            .any(|part| part.len() == DIGEST_DIGITS && is_hex(part))
    }
}

/// Splits `{start}#{number}{separator}{digits}` into `(start, number, digits)`. Both numbers are hexadecimal.
fn split_numbered_suffix(key: &str, separator: char) -> Option<(&str, u64, &str)> {
    let (start, suffix) = key.rsplit_once('#')?;
    let (number, rest) = suffix.split_at_checked(NUMBER_DIGITS)?;
    let digits = rest.strip_prefix(separator).filter(|digits| is_hex(number) && is_hex(digits))?;
    Some((start, u64::from_str_radix(number, 16).ok()?, digits))
}

fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_combination_of_parts_is_taken_apart() {
        let url = "http://o/a.b-c?d";
        let hash = "a".repeat(HASH_DIGITS);
        let digest = "b".repeat(DIGEST_DIGITS);
        let forms = [
            (String::new(), KeyForm::Whole),
            (format!("#{hash}"), KeyForm::Whole),
            ("#name".to_owned(), KeyForm::Name),
            (format!("#name-{hash}"), KeyForm::Name),
            (format!("#body-{hash}"), KeyForm::Body),
            (format!("#sha256:{digest}"), KeyForm::Blob),
        ];
        for stem in [url.to_owned(), format!("{url}#{digest}"), format!("{url}#link-{hash}")] {
            for (form_part, form) in &forms {
                let list = format!("{stem}{form_part}");
                for head in [list.clone(), format!("{list}#00000000000000ff-{hash}")] {
                    for key in [head.clone(), format!("{head}#0000000000000010.1f")] {
                        let expected = ResponseKey {
                            url,
                            stem: &stem,
                            form: *form,
                            digest: (*form == KeyForm::Blob).then(|| &form_part[1..]),
                            variant: (head != list).then_some(VariantKey {
                                list: &list,
                                number: 255,
                                selector: &hash,
                            }),
                            head: &head,
                            sliced_body: (key != head).then_some(16),
                        };
                        assert_eq!(ResponseKey::parse(&key), expected);
                        assert_eq!(expected.is_shortened(), stem.ends_with(&digest));
                    }
                }
            }
        }
    }

    #[test]
    fn the_parts_of_any_text_begin_it() {
        let pieces = ["#", "é", "name", "body-", "sha256:", "0123456789abcdef", "-", ".", "+"];
        let mut random = straightway_testing::Random::new(1);
        for _ in 0..10_000 {
            let key: String = (0..random.below(8)).map(|_| random.one_of(&pieces)).collect();
            let parsed = ResponseKey::parse(&key);
            assert!(key.starts_with(parsed.head) && parsed.head.starts_with(parsed.stem), "{key}");
            assert_eq!(Some(parsed.url), key.split('#').next());
        }
    }
}
