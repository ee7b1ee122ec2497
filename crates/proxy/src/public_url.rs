//! [`PublicUrl`]: the address by which clients reach a node, which may be below a path of a reverse proxy.
use std::fmt;
use std::str::FromStr;

use http::uri::Authority;

use crate::route::has_host_characters;

/// Maximum length of the path prefix, and of `host:port`. Limited because every link in a page repeats both.
const MAX_PART_BYTES: usize = 260;

/// The URL through which clients reach a node: a scheme, a host and a path prefix. It is displayed without a trailing slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicUrl {
    is_https: bool,
    authority: String,
    prefix: String,
}

impl PublicUrl {
    /// Creates the root URL for `authority` (`host` or `host:port`). Returns `None` if the authority is invalid.
    pub fn from_authority(is_https: bool, authority: &str) -> Option<Self> {
        let is_host =
            (1..=MAX_PART_BYTES).contains(&authority.len()) && has_host_characters(authority);
        let authority = authority.to_ascii_lowercase();
        is_host.then_some(Self { is_https, authority, prefix: String::new() })
    }

    /// Returns this URL with the path prefix `prefix`. `None` unless `prefix` is a plain path that needs no escaping in HTML, JSON, headers
    /// or a shell.
    pub fn with_prefix(&self, prefix: &str) -> Option<Self> {
        let prefix = prefix.trim_end_matches('/');
        let is_plain = |segment: &str| {
            !matches!(segment, "" | "." | "..")
                && segment
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte))
        };
        let mut segments = prefix.split('/');
        let is_path = segments.next() == Some("") && segments.all(is_plain);
        (is_path && prefix.len() <= MAX_PART_BYTES)
            .then(|| Self { prefix: prefix.to_owned(), ..self.clone() })
    }

    /// The same address without its path prefix.
    #[must_use]
    pub fn without_prefix(&self) -> Self {
        Self { prefix: String::new(), ..self.clone() }
    }

    /// Returns the base URL to prepend to `path`. Omits the path prefix if `path` already starts with it.
    #[must_use]
    pub fn base_for(&self, path: &str) -> Self {
        if self.strip_prefix(path).is_some() { self.without_prefix() } else { self.clone() }
    }

    /// Strips the path prefix from `path`. With the prefix `/cache`, `/cache/a` becomes `/a`.
    pub fn strip_prefix<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(&self.prefix).filter(|rest| rest.starts_with('/'))
    }

    /// The URL's scheme, `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// The host in lower case, with its port if it names one.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The path prefix, without a slash at its end. It is empty at the root.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the `ETag` for a document whose links were rewritten to this URL. It is the cached document's `ETag` (`stored_etag`) with
    /// `@URL` appended inside the quotes.
    pub(crate) fn public_etag(&self, stored_etag: &str) -> Option<String> {
        Some(format!("{}@{self}\"", stored_etag.strip_suffix('"')?))
    }

    /// Converts the tags in a client's `If-None-Match` (`if_none_match`) back to those of the cached document, reversing
    /// [`Self::public_etag`]. Drops tags issued for other public URLs. Returns `None` if no tag is left.
    pub(crate) fn stored_etags(&self, if_none_match: &str) -> Option<String> {
        if if_none_match == "*" {
            return Some(if_none_match.to_owned());
        }
        let suffix = format!("@{self}\"");
        let to_stored_etag =
            |etag: &str| Some(format!("{}\"", etag.trim().strip_suffix(suffix.as_str())?));
        let etags: Vec<String> = if_none_match.split(',').filter_map(to_stored_etag).collect();
        (!etags.is_empty()).then(|| etags.join(", "))
    }
}

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Leave the input out of the error message, because it may contain a password.
        parse(text).ok_or_else(|| {
            "this is not an address for clients; write it as https://HOST or https://HOST:PORT/PREFIX, with only letters, digits and -._~:@/ in the prefix".to_owned()
        })
    }
}

fn parse(text: &str) -> Option<PublicUrl> {
    let (scheme, rest) = text.split_once("://")?;
    let is_https = match scheme.to_ascii_lowercase().as_str() {
        "https" => true,
        "http" => false,
        _ => return None,
    };
    let (raw_authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let parsed: Authority = raw_authority.parse().ok()?;
    let host = parsed.host();
    if host.is_empty() || !has_host_characters(raw_authority) {
        return None;
    }
    let default_port = if is_https { 443 } else { 80 };
    let port = if raw_authority == host { default_port } else { parsed.port_u16()? };
    let authority = if port == default_port { host } else { raw_authority };
    PublicUrl::from_authority(is_https, authority)?.with_prefix(prefix)
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme(), self.authority, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_address_has_one_spelling() {
        for (typed, expected) in [
            ("HTTPS://Mirror.Example:443/Team/a/", "https://mirror.example/Team/a"),
            ("http://a:80/", "http://a"),
            ("http://a:443", "http://a:443"),
            ("http://[::1]:8080/p", "http://[::1]:8080/p"),
        ] {
            assert_eq!(parse(typed).unwrap().to_string(), expected);
        }
        for rest in ["", ":80", "a:x", "a:65536", "u:p@a", "a?q", "a/p#f", "a//p", "a/../p", "a/\""]
        {
            assert_eq!(parse(&format!("http://{rest}")), None, "{rest}");
        }
        assert_eq!([parse("a/p"), parse("ftp://a")], [None, None]);
    }

    proptest! {
        #[test]
        fn a_tag_holds_only_for_its_address(stored in "(W/)?\"[a@/%]{0,6}\"") {
            let url = parse("http://a/p").unwrap();
            let other = parse("http://b/p").unwrap();
            let sent = format!("{stored}, {}", url.public_etag(&stored).unwrap());
            prop_assert_eq!(other.stored_etags(&sent), None);
            prop_assert_eq!(url.stored_etags(&sent), Some(stored));
        }

        #[test]
        fn a_prefix_needs_no_escapes_and_names_no_host(prefix in "(/?[a.]{0,2}[ -~]?){0,3}") {
            if let Some(url) = parse("http://a").unwrap().with_prefix(&prefix) {
                let has_syntax = url.prefix().chars().any(|character| "\"'<>\\&%?#,;$ ".contains(character));
                prop_assert!(!has_syntax && !url.prefix().contains("//"));
                let again = parse(&url.to_string());
                prop_assert_eq!(again, Some(url));
            }
        }
    }
}
