//! Suggests a known key for an unknown one.
use crate::suggestion::may_suggest;

/// The names that other servers use for our configuration keys, for suggestions after an unknown key.
const KEY_SYNONYMS: &[(&str, &[&str])] = &[
    ("host", &["server_name", "hostname", "domain"]),
    ("listen", &["port", "bind", "address"]),
    ("path", &["location", "prefix", "handle", "handle_path"]),
    (
        "origin",
        &[
            "proxy_pass",
            "upstream",
            "backend",
            "reverse_proxy",
            "server",
            "url",
            "root",
            "alias",
            "to",
        ],
    ),
    ("cache", &["proxy_cache", "store"]),
    ("rewrite_location", &["proxy_redirect"]),
    ("host_header", &["preserve_host", "proxy_preserve_host"]),
    ("ttl", &["max_age", "lifetime", "default_ttl", "proxy_cache_valid"]),
    ("serve_stale", &["grace", "stale", "stale_if_error", "proxy_cache_use_stale"]),
    ("stale_while_revalidate", &["swr", "proxy_cache_background_update"]),
    ("not_found_ttl", &["negative_ttl"]),
    ("request_headers", &["headers", "proxy_set_header", "header_up"]),
    ("response_headers", &["add_header", "proxy_hide_header", "header_down"]),
    ("file", &["secret", "token", "password", "value", "token_file"]),
    ("access", &["role", "scope", "rights", "permissions"]),
    ("allow_clients", &["allow_from", "allow_ips", "allowed_ips", "remote_ip"]),
    ("limit_requests", &["limit_req", "rate_limit"]),
    ("limit_bandwidth", &["limit_rate", "bandwidth"]),
    ("trust_proxy", &["set_real_ip_from", "trusted_proxies"]),
    ("origin_ca_file", &["ca_file", "proxy_ssl_trusted_certificate"]),
    ("max_object", &["max_size"]),
    ("connect_timeout", &["proxy_connect_timeout", "dial_timeout"]),
    ("response_timeout", &["timeout", "read_timeout", "proxy_read_timeout", "first_byte_timeout"]),
    ("stall_timeout", &["between_bytes_timeout"]),
];

/// Builds the error message for an unknown configuration key, suggesting a similar one from `known_keys` if possible.
pub(super) fn unknown_key_message(key: &str, known_keys: &[&str]) -> String {
    let normalized_key = key.to_ascii_lowercase().replace('-', "_");
    let synonym = KEY_SYNONYMS
        .iter()
        .find(|(_, names)| names.contains(&normalized_key.as_str()))
        .map(|(name, _)| *name);
    let suggestion = synonym
        .filter(|name| known_keys.contains(name))
        .or_else(|| closest_match(&normalized_key, known_keys));
    match suggestion {
        Some(suggestion) if !may_suggest(suggestion) => {
            format!("{key:?} is not known here; see serve --help for the settings")
        }
        Some(suggestion) => format!("{key:?} is not known here; {suggestion:?} may be meant"),
        None => format!("{key:?} is not known here; known are {}", known_keys.join(", ")),
    }
}

/// Finds the entry of `known_keys` that is most similar to `input`, if it is close enough to suggest a typo.
fn closest_match<'a>(input: &str, known_keys: &[&'a str]) -> Option<&'a str> {
    let distance = |name: &str| strsim::osa_distance(input, name);
    let nearest = known_keys.iter().copied().min_by_key(|name| distance(name))?;
    (distance(nearest) <= nearest.len().div_ceil(4)).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suggestion::mistyped;

    proptest::proptest! {
        #[test]
        fn no_key_leads_to_format(key in mistyped(&["format"])) {
            assert!(!unknown_key_message(&key, &["format", "size"]).contains("\"format\" may be meant"));
        }
    }

    #[test]
    fn the_nearest_key_is_named_or_all() {
        let known = ["host", "origin", "ttl", "size"];
        for (typed, meant) in [
            ("sise", "\"size\""),
            ("Origin", "\"origin\""),
            ("proxy-pass", "\"origin\""),
            ("tll", "\"ttl\""),
        ] {
            assert!(
                unknown_key_message(typed, &known).contains(meant),
                "{}",
                unknown_key_message(typed, &known)
            );
        }
        assert!(
            unknown_key_message("colour", &known).ends_with("known are host, origin, ttl, size")
        );
    }
}
