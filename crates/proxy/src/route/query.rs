//! Filters the query parameters that are sent to the origin and included in the cache key.
use percent_encoding::percent_decode_str;

use super::settings::QueryRule;

/// Appends `?` and the filtered `query` to `out`, preserving order and encoding. A parameter is kept if `rule` allows it or `unkeyed_names`
/// names it. `unkeyed_names` lists parameters that go to the origin but are not part of the cache key.
pub(super) fn push_filtered(
    out: &mut String,
    query: Option<&str>,
    rule: &QueryRule,
    unkeyed_names: &[String],
) {
    let Some(query) = query else { return };
    let is_allowed = |parameter: &str| match rule {
        QueryRule::All => true,
        QueryRule::Ignore => false,
        QueryRule::Only(names) => names.iter().any(|name| is_named(parameter, name)),
        QueryRule::Without(names) => !names.iter().any(|name| is_named(parameter, name)),
    };
    if *rule == QueryRule::All {
        out.push('?');
        out.push_str(query);
        return;
    }
    join(
        out,
        query
            .split('&')
            .filter(|parameter| is_allowed(parameter) || is_unkeyed(parameter, unkeyed_names)),
    );
}

/// Removes the query parameters listed in `unkeyed_names` from the cache `key`. `path_start` is the offset of the path in `key`.
pub(super) fn remove_unkeyed(key: &mut String, path_start: usize, unkeyed_names: &[String]) {
    let Some(query_offset) = key[path_start..].find('?') else { return };
    let query = key.split_off(path_start + query_offset);
    join(key, query[1..].split('&').filter(|parameter| !is_unkeyed(parameter, unkeyed_names)));
}

fn join<'a>(out: &mut String, parameters: impl Iterator<Item = &'a str>) {
    let mut separator = '?';
    for parameter in parameters.filter(|parameter| !parameter.is_empty()) {
        out.push(separator);
        out.push_str(parameter);
        separator = '&';
    }
}

fn is_unkeyed(parameter: &str, unkeyed_names: &[String]) -> bool {
    // A parameter like `a=1;b=2` is never unkeyed. Some servers also split at `;`, so the hidden `b` could change the response.
    if parameter.split_once(';').is_some_and(|(_, rest)| rest.contains('=')) {
        return false;
    }
    let raw_name = parameter.split('=').next().unwrap_or_default();
    unkeyed_names.iter().any(|name| match name.strip_suffix('*') {
        Some(prefix) => percent_decode_str(raw_name).take(prefix.len()).eq(prefix.bytes()),
        None => is_named(parameter, name),
    })
}

/// Whether the name of the raw query `parameter` equals `name` after percent-decoding.
fn is_named(parameter: &str, name: &str) -> bool {
    let raw_name = parameter.split('=').next().unwrap_or_default();
    percent_decode_str(raw_name).eq(name.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_parameters_that_count_are_left() {
        let names = || vec!["v".to_owned(), "größe[]".to_owned()];
        for (rule, query, expected) in [
            (QueryRule::All, "b=2&a=%20&&", "?b=2&a=%20&&"),
            (QueryRule::All, "", "?"),
            (QueryRule::Ignore, "a=1", ""),
            (
                QueryRule::Only(names()),
                "a=1&v=2&V=3&v&gr%C3%B6%C3%9Fe%5b%5D=%31",
                "?v=2&v&gr%C3%B6%C3%9Fe%5b%5D=%31",
            ),
            (QueryRule::Only(names()), "a=1&vv=2", ""),
            (QueryRule::Without(names()), "a=v&%76=1&&b&v=", "?a=v&b"),
            (QueryRule::Without(names()), "v", ""),
        ] {
            let mut out = String::new();
            push_filtered(&mut out, Some(query), &rule, &[]);
            assert_eq!(out, expected, "{rule:?} {query}");
        }
        let mut out = String::new();
        push_filtered(&mut out, None, &QueryRule::All, &[]);
        assert_eq!(out, "");
    }

    #[test]
    fn unkeyed_parameters_are_sent_and_left_out_of_the_key() {
        for (rule, name, query, sent, key) in [
            (QueryRule::All, "sig", "sig=%2f&&sigs=1", "?sig=%2f&&sigs=1", "?sigs=1"),
            (QueryRule::All, "X-*", "X-A=1&v=X-&%58-B", "?X-A=1&v=X-&%58-B", "?v=X-"),
            (QueryRule::All, "*", "a=1&b", "?a=1&b", ""),
            (QueryRule::Only(vec!["v".into()]), "sig", "a=1&sig=2&v=3", "?sig=2&v=3", "?v=3"),
        ] {
            let mut out = String::new();
            let unkeyed = [name.to_owned()];
            push_filtered(&mut out, Some(query), &rule, &unkeyed);
            assert_eq!(out, sent);
            remove_unkeyed(&mut out, 0, &unkeyed);
            assert_eq!(out, key);
        }
    }
}
