//! URI references in responses, resolved against the target of the request (RFC 3986 §5.2).
use http::Uri;
use http::uri::PathAndQuery;

/// Resolves a URI reference such as `../b?x` against `target`. Returns `None` if the reference is invalid or cross-origin (RFC 9110
/// §4.3.1).
pub(crate) fn resolve_same_origin(target: &Uri, reference: &[u8]) -> Option<Uri> {
    let resolved =
        resolve_reference(target, reference).filter(|_| !reference.trim_ascii().contains(&b' '))?;
    if resolved.authority().is_some() && !is_same_origin(target, &resolved) {
        return None;
    }
    with_path(target, path_and_query(&resolved))
}

/// Resolves a URI reference against `target`, allowing any origin. Normalisation is minimal, so that signed URLs stay valid: it removes the
/// fragment and dot segments, and percent-encodes spaces.
#[doc(hidden)]
pub fn resolve_reference(target: &Uri, reference: &[u8]) -> Option<Uri> {
    let text = std::str::from_utf8(reference).ok()?.trim();
    let text = text.split('#').next()?.replace(' ', "%20");
    if has_scheme(&text) || text.starts_with("//") {
        let url = if has_scheme(&text) { text } else { format!("{}:{text}", target.scheme_str()?) };
        let url = url.parse::<Uri>().ok().filter(|url| url.scheme().is_some())?;
        let query = url.query().map_or_default(|query| format!("?{query}"));
        return with_path(&url, &format!("{}{query}", url.path()));
    }
    let path = if text.is_empty() {
        path_and_query(target).to_owned()
    } else if text.starts_with('?') {
        format!("{}{text}", target.path())
    } else if text.starts_with('/') {
        text
    } else {
        let folder = target.path().rfind('/').map_or("/", |end| &target.path()[..=end]);
        format!("{folder}{text}")
    };
    with_path(target, &path)
}

fn with_path(uri: &Uri, path_and_query: &str) -> Option<Uri> {
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(remove_dot_segments(path_and_query).try_into().ok()?);
    Uri::from_parts(parts).ok()
}

fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or("/", PathAndQuery::as_str)
}

fn has_scheme(text: &str) -> bool {
    let Some((scheme, _)) = text.split_once(':') else { return false };
    scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

/// Whether two URIs have the same scheme, host and port (RFC 9110 §4.3.1).
fn is_same_origin(uri: &Uri, other: &Uri) -> bool {
    let port = |uri: &Uri| {
        uri.port_u16().or_else(|| match uri.scheme_str() {
            Some("http") => Some(80),
            Some("https") => Some(443),
            _ => None,
        })
    };
    let (Some(host), Some(other_host)) = (uri.host(), other.host()) else { return false };
    uri.scheme() == other.scheme()
        && host.eq_ignore_ascii_case(other_host)
        && port(uri) == port(other)
}

/// Removes the segments `.` and `..` of the path (RFC 3986 §5.2.4).
fn remove_dot_segments(path_and_query: &str) -> String {
    let (path, query) = match path_and_query.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (path_and_query, None),
    };
    let mut segments = Vec::new();
    let mut parts = path.split('/').skip(1).peekable();
    while let Some(segment) = parts.next() {
        if segment == ".." {
            segments.pop();
        }
        if segment != "." && segment != ".." {
            segments.push(segment);
        } else if parts.peek().is_none() {
            // A final `.` or `..` names a directory, so end the result with a slash.
            segments.push("");
        }
    }
    let query = query.map_or_default(|query| format!("?{query}"));
    format!("/{}{query}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    fn resolve(target: &'static str, reference: &str) -> Option<String> {
        let uri = resolve_same_origin(&Uri::from_static(target), reference.as_bytes())?;
        Some(uri.to_string())
    }

    #[test]
    fn references_are_resolved_within_the_origin() {
        const TARGET: &str = "http://example.org/a/b/c?q";
        for (reference, expected) in [
            ("", "http://example.org/a/b/c?q"),
            ("#part", "http://example.org/a/b/c?q"),
            ("?x=/..", "http://example.org/a/b/c?x=/.."),
            ("d", "http://example.org/a/b/d"),
            ("d:e/f", ""),
            ("./d:e", "http://example.org/a/b/d:e"),
            ("../d/", "http://example.org/a/d/"),
            ("../../../d", "http://example.org/d"),
            ("..", "http://example.org/a/"),
            (".", "http://example.org/a/b/"),
            ("/d/./e/../%2e?x#y", "http://example.org/d/%2e?x"),
            ("//example.org/d", "http://example.org/d"),
            ("http://EXAMPLE.org:80/d//e", "http://example.org/d//e"),
            ("HTTP://example.org", "http://example.org/"),
            ("https://example.org/d", ""),
            ("http://example.org:8080/d", ""),
            ("http://www.example.org/d", ""),
            ("//other.example/d", ""),
            ("/\u{e9}", "http://example.org/\u{e9}"),
            ("/a b", ""),
        ] {
            assert_eq!(resolve(TARGET, reference).unwrap_or_default(), expected, "{reference}");
        }
        assert_eq!(resolve("/a/b", "c").as_deref(), Some("/a/c"));
        assert_eq!(resolve("/a/b", "http://example.org/c"), None, "the origin is not known");
        assert_eq!(resolve("/a/b", "//example.org/c"), None);
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn every_reference_stays_within_the_origin(reference in "[a-c:/.?#@%]{0,20}") {
            if let Some(uri) = resolve("http://example.org/a/b", &reference) {
                prop_assert!(uri.starts_with("http://example.org/"), "{}", uri);
                prop_assert!(!uri.split('?').next().unwrap_or_default().contains("/../"), "{}", uri);
            }
        }
    }
}
