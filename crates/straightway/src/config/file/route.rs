//! Reads the `[[route]]` tables of the configuration file.
mod bucket;
mod headers;
mod mirror;
mod rules;
mod transport;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use straightway_mirrors::Family;
use straightway_proxy::route::{FailoverPolicy, PathPattern};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use self::headers::read_header_changes;
use super::findings::ConfigFindings;
use super::{keys, parse_bool, scalar_to_string, toml_type_name, warn_of_missing_folder};
use crate::config::settings::{Network, QueryRule, RouteSettings};
use crate::config::units::{duration, size};
use crate::config::values::{mirror_route, parse_host_header};

type Value<'a> = Spanned<DeValue<'a>>;

/// A function that parses one configuration value into the route's settings, or records an error.
type ValueParser = fn(&mut RouteSettings, &Value<'_>, &mut ConfigFindings<'_>);

/// The valid keys of a `[[route]]` table with their parsers, in the order in which error messages list them.
const KEYS: &[(&str, ValueParser)] = &[
    ("host", |route, value, found| {
        parse_into(&mut route.host, value, found, |text| text.parse().map(Some));
    }),
    ("path", |route, value, found| {
        let mut read = (route.path.clone(), None);
        parse_into(&mut read, value, found, parse_path_pattern);
        (route.path, route.pattern) = read;
    }),
    ("origin", read_origins),
    // `read` parses `mirror` before the other keys, because the mirror sets their defaults.
    ("mirror", |_, _, _| {}),
    ("next_origin", read_next_origin),
    ("follow_redirects", |route, value, found| {
        parse_into(&mut route.follow_redirects, value, found, parse_bool);
    }),
    ("allow_hosts", |route, value, found| {
        for (host, at) in read_strings(value, found) {
            match host.parse() {
                Ok(host) => route.allow_hosts.push(host),
                Err(message) => found.add_error(&at, message),
            }
        }
    }),
    ("allow", rules::read_allow),
    ("deny", rules::read_deny),
    ("deny_file", rules::read_deny_file),
    ("min_age", rules::read_min_age),
    ("except", rules::read_except),
    ("own_names", rules::read_own_names),
    ("keep_last", rules::read_keep_last),
    ("keep_tags", rules::read_keep_tags),
    ("allow_clients", read_allow_clients),
    ("web", |route, value, found| {
        parse_into(&mut route.web, value, found, |text| parse_bool(text).map(Some));
    }),
    ("protocol", |route, value, found| {
        parse_into(&mut route.protocol, value, found, |text| text.parse().map(Some));
    }),
    ("cache", |route, value, found| parse_into(&mut route.cache, value, found, parse_cache)),
    ("ttl", |route, value, found| {
        let lifetime = &mut route.policy.default_lifetime;
        parse_into(lifetime, value, found, |text| duration(text).map(Some));
    }),
    ("immutable", |route, value, found| {
        parse_into(&mut route.immutable, value, found, parse_bool);
        if route.immutable {
            route.policy.client_validation_interval = Duration::MAX;
        }
    }),
    ("not_found_ttl", |route, value, found| {
        let lifetime = &mut route.policy.not_found_lifetime;
        parse_into(lifetime, value, found, |text| duration(text).map(Some));
    }),
    ("serve_stale", |route, value, found| {
        parse_into(&mut route.policy.stale_if_error, value, found, duration);
    }),
    ("stale_while_revalidate", |route, value, found| {
        parse_into(&mut route.policy.stale_while_revalidate, value, found, duration);
    }),
    ("host_header", |route, value, found| {
        parse_into(&mut route.host_header, value, found, parse_host_header);
    }),
    ("rewrite_location", |route, value, found| {
        parse_into(&mut route.rewrite_location, value, found, parse_bool);
    }),
    ("query", read_query),
    ("ignore_query", |route, value, found| {
        route.query = QueryRule::Without(read_names(value, found));
    }),
    ("unkeyed_query", read_unkeyed_query),
    // The next seven keys depend on each other, so `read` parses them after all other keys.
    ("credentials_file", |_, _, _| {}),
    ("s3_region", |_, _, _| {}),
    ("s3_addressing", |_, _, _| {}),
    ("ca_file", |_, _, _| {}),
    ("client_cert", |_, _, _| {}),
    ("client_key", |_, _, _| {}),
    ("tls_name", |_, _, _| {}),
    ("proxy", |route, value, found| {
        parse_into(&mut route.proxy, value, found, |text| text.parse().map(Arc::new).map(Some));
    }),
    ("no_proxy", read_no_proxy),
    ("request_headers", |route, value, found| {
        route.request_headers = read_header_changes(value, true, found);
    }),
    ("response_headers", |route, value, found| {
        route.response_headers = read_header_changes(value, false, found);
    }),
    ("keep_set_cookie", |route, value, found| {
        parse_into(&mut route.policy.keep_set_cookie, value, found, parse_bool);
    }),
    ("match_language", |route, value, found| {
        parse_into(&mut route.policy.match_language, value, found, parse_bool);
    }),
    ("max_object", |route, value, found| {
        parse_into(&mut route.max_object, value, found, |text| size(text).map(Some));
    }),
    ("fill_connections", |route, value, found| {
        parse_into(&mut route.fill_connections, value, found, |text| {
            crate::config::values::parse_fill_connections(text).map(Some)
        });
    }),
    ("xet_from", |route, value, found| {
        match route.mirror.as_mut().filter(|mirror| mirror.preset.family() == Family::Hub) {
            Some(mirror) => parse_into(&mut mirror.xet_from, value, found, mirror::parse_xet_from),
            None => {
                found.add_error(
                    &value.span(),
                    "xet_from needs mirror = \"huggingface\"; leave it out",
                );
            }
        }
    }),
    ("fetch_ahead", |route, value, found| {
        match route.mirror.as_mut().filter(|mirror| mirror.preset.family().installs().is_some()) {
            Some(mirror) => parse_into(&mut mirror.fetch_ahead, value, found, parse_bool),
            None => {
                found.add_error(
                    &value.span(),
                    "fetch_ahead needs mirror = \"npm\" or \"pypi\"; leave it out",
                );
            }
        }
    }),
    ("signing_key_file", mirror::read_signing_key),
    ("connect_timeout", |route, value, found| {
        parse_into(&mut route.connect_timeout, value, found, parse_timeout);
    }),
    ("response_timeout", |route, value, found| {
        parse_into(&mut route.response_timeout, value, found, parse_timeout);
    }),
    ("stall_timeout", |route, value, found| {
        parse_into(&mut route.stall_timeout, value, found, parse_timeout);
    }),
];

/// The configuration keys allowed in a route without an origin. Such a route changes how uploaded objects are served.
const KEYS_WITHOUT_ORIGIN: &[&str] = &["path", "web", "protocol"];

/// The route's configuration keys that only have an effect if the route caches responses.
const CACHING_KEYS: &[&str] = &[
    "ttl",
    "immutable",
    "unkeyed_query",
    "not_found_ttl",
    "serve_stale",
    "stale_while_revalidate",
    "keep_set_cookie",
    "match_language",
    "max_object",
    "fill_connections",
];

/// Parses one `[[route]]` table and records its problems in `findings`. The result is valid only if no error was recorded. `node_keys`
/// lists the top-level settings, which get a specific error if they appear in the table.
pub(super) fn read(
    table: &DeTable<'_>,
    span: &Range<usize>,
    node_keys: &[&str],
    findings: &mut ConfigFindings<'_>,
) -> RouteSettings {
    let mut route = RouteSettings::new(Vec::new());
    if let Some(name) = table.get("mirror") {
        if let Some(value) = table.get("origin") {
            read_origins(&mut route, value, findings);
        }
        // Skip the mirror if `origin` is invalid, so that the same mistake is not reported again as a missing origin.
        if !route.origins.is_empty() || !table.contains_key("origin") {
            let explicit_origins = std::mem::take(&mut route.origins);
            parse_into(&mut route, name, findings, |name| {
                mirror_route(name, explicit_origins.clone())
            });
        }
    }
    for (key, value) in table {
        let name: &str = key.get_ref();
        if name == "origin" && table.contains_key("mirror") {
            continue;
        }
        if let Some((_, read)) = KEYS.iter().find(|(key, _)| *key == name) {
            read(&mut route, value, findings);
        } else if node_keys.contains(&name) {
            findings.add_error(
                &key.span(),
                format!("{name:?} is a setting of the node; write it above the first [[route]]"),
            );
        } else {
            let known_keys: Vec<&str> = KEYS.iter().map(|(key, _)| *key).collect();
            findings.add_error(&key.span(), keys::unknown_key_message(name, &known_keys));
        }
    }
    check_route_kind(table, span, findings);
    if let Some(file) = table.get("credentials_file").filter(|_| !table.contains_key("s3_region")) {
        parse_into(&mut route.credentials, file, findings, transport::read_credentials);
    }
    bucket::check(&mut route, table, findings);
    transport::read_tls(&mut route, table, findings);
    mirror::check(&mut route, table, findings);
    rules::check(&route, table, findings);
    report_unused_keys(&route, table, findings);
    if !route.cache {
        report_caching_keys(table, findings);
        // Clear these two caching settings, because they would change response headers even with caching off.
        route.immutable = false;
        route.unkeyed_query = Vec::new();
    }
    if let (Some(_), Some(ignore_query)) = (table.get("query"), table.get("ignore_query")) {
        findings.add_error(
            &ignore_query.span(),
            "query and ignore_query exclude each other; keep one of them",
        );
    }
    route
}

/// Checks that a route's keys fit its kind. A proxy route sets `origin` or `mirror`, and a route for uploaded objects sets `web` or
/// `protocol`. Records an error if the route is of neither kind, or has a key of the other kind.
fn check_route_kind(table: &DeTable<'_>, span: &Range<usize>, findings: &mut ConfigFindings<'_>) {
    let has_origin = table.contains_key("origin") || table.contains_key("mirror");
    if !has_origin && !table.contains_key("web") && !table.contains_key("protocol") {
        findings.add_error(
            span,
            "the route has no origin; add one, such as origin = \"https://files.example\"",
        );
        return;
    }
    for (key, _) in table {
        let name: &str = key.get_ref();
        if has_origin && matches!(name, "web" | "protocol") {
            findings.add_error(
                &key.span(),
                format!("{name} is for objects of the node itself; leave it out of a route with an origin"),
            );
        } else if !has_origin
            && KEYS.iter().any(|(key, _)| *key == name)
            && !KEYS_WITHOUT_ORIGIN.contains(&name)
        {
            findings.add_error(
                &key.span(),
                format!("{name} needs an origin, which this route does not have; add one, or leave it out"),
            );
        }
    }
}

/// Reports configuration keys that have no effect, because another key is missing or overrides them.
fn report_unused_keys(
    route: &RouteSettings,
    table: &DeTable<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    let follows_redirects = route.follow_redirects || table.contains_key("mirror");
    let sets_authorization =
        route.request_headers.set.iter().any(|(name, _)| name == http::header::AUTHORIZATION);
    for (key, is_unused, reason) in [
        ("allow_hosts", !follows_redirects, "without follow_redirects = true; add that"),
        ("next_origin", route.origins.len() == 1, "with one origin; add another"),
        (
            "credentials_file",
            sets_authorization,
            "beside authorization in request_headers; leave one out",
        ),
    ] {
        if let Some(value) = table.get(key).filter(|_| is_unused && !route.origins.is_empty()) {
            findings.add_warning(&value.span(), format!("{key} has no effect {reason}"));
        }
    }
}

/// Reports caching-related configuration keys in a route that does not cache.
fn report_caching_keys(table: &DeTable<'_>, findings: &mut ConfigFindings<'_>) {
    for (key, _) in table {
        let name: &str = key.get_ref();
        if CACHING_KEYS.contains(&name) {
            let warning =
                format!("{name} has no effect beside cache = false; leave one of them out");
            findings.add_warning(&key.span(), warning);
        }
    }
}

/// Parses a route's boolean `cache` key. The error message also mentions the top-level `cache` setting, which the user may have put below a
/// `[[route]]` header by mistake.
fn parse_cache(text: &str) -> Result<bool, String> {
    parse_bool(text).map_err(|reason| {
        format!("{reason}; to name the cache file, write cache above the first [[route]]")
    })
}

fn read_origins(route: &mut RouteSettings, value: &Value<'_>, findings: &mut ConfigFindings<'_>) {
    let origins = read_strings(value, findings);
    if origins.is_empty() && value.get_ref().is_array() {
        findings.add_error(&value.span(), "the list of origins is empty; add one");
    }
    for (origin, span) in origins {
        match origin.parse() {
            Ok(origin) => {
                warn_of_missing_folder(&origin, &span, findings);
                route.origins.push(origin);
            }
            Err(message) => findings.add_error(&span, message),
        }
    }
}

fn read_query(route: &mut RouteSettings, value: &Value<'_>, findings: &mut ConfigFindings<'_>) {
    if value.get_ref().is_array() {
        route.query = QueryRule::Only(read_names(value, findings));
        return;
    }
    parse_into(&mut route.query, value, findings, |text| match &*text.to_ascii_lowercase() {
        "all" => Ok(QueryRule::All),
        "ignore" => Ok(QueryRule::Ignore),
        _ => Err(format!(
            "write \"all\", \"ignore\", or a list of the parameters that count, such as [{text:?}]"
        )),
    });
}

fn read_unkeyed_query(
    route: &mut RouteSettings,
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    if !value.get_ref().is_array() {
        return parse_into(&mut route.unkeyed_query, value, findings, |text| {
            let wildcard = text.eq_ignore_ascii_case("all").then(|| vec!["*".to_owned()]);
            wildcard.ok_or_else(|| {
                format!("write \"all\", or a list of parameters, such as [{text:?}]")
            })
        });
    }
    for (name, span) in read_strings(value, findings) {
        if name.is_empty() || name.strip_suffix('*').unwrap_or(&name).contains('*') {
            findings.add_error(
                &span,
                "write the name of a parameter, or its beginning and a star, such as \"X-Amz-*\"",
            );
        }
        route.unkeyed_query.push(name);
    }
}

fn read_next_origin(
    route: &mut RouteSettings,
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    route.next_origin = FailoverPolicy::default();
    for (name, span) in read_strings(value, findings) {
        match &*name.trim().to_ascii_lowercase() {
            "5xx" => route.next_origin.after_failure = true,
            "404" => route.next_origin.after_not_found = true,
            _ => findings.add_error(&span, "write \"5xx\" (which includes 429), \"404\" (which includes 410), a list of both, or []"),
        }
    }
}

fn read_allow_clients(
    route: &mut RouteSettings,
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    let networks = route.allow_clients.insert(Vec::new());
    let texts = read_strings(value, findings);
    if texts.is_empty() && value.get_ref().is_array() {
        findings.add_warning(
            &value.span(),
            "an empty list admits no client; leave the key out to admit all",
        );
    }
    for (text, span) in texts {
        for entry in text.split(',') {
            match entry.trim().parse::<Network>() {
                Ok(network) => networks.push(network.addresses()),
                Err(message) => findings.add_error(&span, message),
            }
        }
    }
}

fn read_no_proxy(route: &mut RouteSettings, value: &Value<'_>, findings: &mut ConfigFindings<'_>) {
    let entries = route.no_proxy.insert(Vec::new());
    for (text, span) in read_strings(value, findings) {
        for entry in text.split(',').filter(|entry| !entry.trim().is_empty()) {
            match entry.parse() {
                Ok(entry) => entries.push(entry),
                Err(message) => findings.add_error(&span, message),
            }
        }
    }
}

/// Parses a configuration value and stores the result, or records the parse error.
pub(super) fn parse_into<T>(
    target: &mut T,
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
    read: impl Fn(&str) -> Result<T, String>,
) {
    let result = match scalar_to_string(value.get_ref()) {
        Some(text) => read(text.trim()),
        None => Err(format!("this takes text in quotes, not {}", toml_type_name(value.get_ref()))),
    };
    match result {
        Ok(value) => *target = value,
        Err(message) => findings.add_error(&value.span(), message),
    }
}

/// Reads a string or an array of strings, and returns each string with its source span.
pub(super) fn read_strings(
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
) -> Vec<(String, Range<usize>)> {
    let single = std::slice::from_ref(value);
    let values = value.get_ref().as_array().map_or(single, |list| list);
    let mut texts = Vec::new();
    for value in values {
        match value.get_ref().as_str() {
            Some(text) => texts.push((text.to_owned(), value.span())),
            None => {
                findings.add_error(&value.span(), "this takes text in quotes, or a list of texts");
            }
        }
    }
    texts
}

fn read_names(value: &Value<'_>, findings: &mut ConfigFindings<'_>) -> Vec<String> {
    read_strings(value, findings).into_iter().map(|(name, _)| name).collect()
}

/// Parses a route's `path` into a literal prefix and, if it contains `*`, a wildcard pattern.
fn parse_path_pattern(text: &str) -> Result<(String, Option<PathPattern>), String> {
    let is_last_segment = text.contains('*') && !text.starts_with('/');
    check_path(&if is_last_segment { format!("/**/{text}") } else { text.to_owned() })?;
    PathPattern::split(text)
}

/// Checks that a configured path has the normalized, percent-encoded form that clients send.
fn check_path(text: &str) -> Result<(), String> {
    /// Characters that are percent-encoded in a path (the path percent-encode set of the URL standard).
    const ENCODED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'<')
        .add(b'>')
        .add(b'?')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'}');
    if !text.starts_with('/') {
        return Err(format!(
            "{text:?} does not begin with a slash, as all paths do; write \"/{text}\""
        ));
    }
    if text.contains(['?', '#']) {
        return Err("a path has no ? and no #; leave out the query or fragment".into());
    }
    let encoded = utf8_percent_encode(text, ENCODED).to_string();
    if encoded != text {
        return Err(format!("clients send this path percent-encoded; write {encoded:?}"));
    }
    if text.parse::<PathAndQuery>().is_err() {
        return Err(format!("{text:?} holds characters that no path has; leave them out"));
    }
    let is_dot_segment = |segment: &str| {
        percent_decode_str(segment).eq(*b".") || percent_decode_str(segment).eq(*b"..")
    };
    if text.contains("//") || text.split('/').any(is_dot_segment) {
        return Err(format!(
            "{text:?} holds empty or dot segments; write the path that it leads to"
        ));
    }
    let decoded_byte =
        |index: usize| percent_decode_str(&text[index..]).next().filter(|byte| *byte != b'%');
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    if text.match_indices('%').any(|(index, _)| decoded_byte(index).is_some_and(is_unreserved)) {
        return Err(format!(
            "{text:?} encodes letters or digits, which clients send as they are; write them so"
        ));
    }
    Ok(())
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("0 leaves the origin no time; write a duration such as 30s".into()),
        timeout => Ok(timeout),
    }
}
