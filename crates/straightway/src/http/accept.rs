//! The preferences of a client among media types (`Accept`).
use http::HeaderMap;
use http::header::ACCEPT;

/// Returns the `q` value that the `Accept` header gives `media_type`, in thousandths (RFC 9110 §12.4.2), or 0 if the type is not listed.
/// Wildcards are ignored, so `Accept: */*` has the same effect as no header.
pub(crate) fn quality(headers: &HeaderMap, media_type: &str) -> u16 {
    listed_quality(headers, media_type).unwrap_or(0)
}

/// Whether the `Accept` header allows `media_type`, by name or by a wildcard. The most specific match decides. A request without the header
/// allows every type.
pub(crate) fn allows(headers: &HeaderMap, media_type: &str) -> bool {
    let type_wildcard = format!("{}/*", media_type.split('/').next().unwrap_or_default());
    let ranges = [media_type, &type_wildcard, "*/*"];
    let quality = ranges.into_iter().find_map(|range| listed_quality(headers, range));
    quality.map_or(!headers.contains_key(ACCEPT), |quality| quality > 0)
}

fn listed_quality(headers: &HeaderMap, range: &str) -> Option<u16> {
    let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    let ranges = lines.flat_map(|line| line.split(','));
    let qualities = ranges.filter_map(|entry| {
        let mut parts = entry.split(';').map(str::trim);
        let is_match = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(range));
        is_match.then(|| parts.find_map(parse_quality).unwrap_or(1000))
    });
    qualities.max()
}

fn parse_quality(parameter: &str) -> Option<u16> {
    let (name, value) = parameter.split_once('=')?;
    if !name.trim().eq_ignore_ascii_case("q") {
        return None;
    }
    let (integer_part, fraction) = value.trim().split_once('.').unwrap_or((value.trim(), ""));
    if integer_part != "0" {
        return Some(1000);
    }
    format!("{fraction:0<3}").get(..3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn quality_is_the_weight_of_the_exact_type_and_ignores_wildcards() {
        let accept = "text/html, Text/Plain;version=0.0.4;q=0.5,a/b;q=0,c/d; q=1.0,*/*;q=0.8";
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
        for (media_type, expected) in
            [("text/html", 1000), ("text/plain", 500), ("a/b", 0), ("c/d", 1000), ("e/f", 0)]
        {
            assert_eq!(quality(&headers, media_type), expected, "{media_type}");
        }
        assert_eq!(quality(&HeaderMap::new(), "text/html"), 0);
    }

    #[test]
    fn the_most_specific_range_says_what_is_taken() {
        for (accept, expected) in [
            ("text/plain", false),
            ("text/plain;version=0.0.4;q=1,*/*;q=0.1", true),
            ("text/plain, application/*", true),
            ("application/x;q=0, */*", false),
            ("*/*;q=0", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(allows(&headers, "application/x"), expected, "{accept}");
        }
        assert!(allows(&HeaderMap::new(), "application/x"));
    }
}
