//! The part of a query that the origin is sent, and that tells responses apart.
use percent_encoding::percent_decode_str;

use super::settings::QueryRule;

/// Appends the parts of a query that its rule keeps, with the question mark. They stay unchanged and in their order.
pub(super) fn push(out: &mut String, query: Option<&str>, rule: &QueryRule) {
    let Some(query) = query else { return };
    let is_kept = |parameter: &&str| match rule {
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
    let mut separator = '?';
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()).filter(is_kept) {
        out.push(separator);
        out.push_str(parameter);
        separator = '&';
    }
}

/// Whether a parameter as it stands in a query has this name, which is written plainly.
fn is_named(parameter: &str, name: &str) -> bool {
    let typed = parameter.split('=').next().unwrap_or_default();
    percent_decode_str(typed).eq(name.bytes())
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
            push(&mut out, Some(query), &rule);
            assert_eq!(out, expected, "{rule:?} {query}");
        }
        let mut out = String::new();
        push(&mut out, None, &QueryRule::All);
        assert_eq!(out, "");
    }
}
