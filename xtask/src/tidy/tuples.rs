//! Each value has its own `let`. A tuple pattern is for values that one expression makes.
use syn::{Expr, Stmt};

/// Finds each `let` that builds a tuple only to take it apart.
pub(super) fn check(path: &str, text: &str) -> Vec<String> {
    let starts = text.match_indices("let (").map(|(start, _)| text.split_at(start));
    starts
        .filter(|(before, _)| before.trim_end_matches(' ').ends_with('\n'))
        .filter(|(_, code)| unpacks_tuple_literal(code) || unpacks_defaults(code))
        .map(|(before, _)| {
            let line = before.matches('\n').count() + 1;
            format!("{path}:{line}: several values share a `let`; give each its own")
        })
        .collect()
}

/// Whether the `let` at the start of `code` has a tuple literal as its value. One with an `else` tests the values together, and is fine.
fn unpacks_tuple_literal(code: &str) -> bool {
    if !code.split_once('=').is_some_and(|(_, value)| value.trim_start().starts_with('(')) {
        return false;
    }
    let statement = code.match_indices(';').find_map(|(end, _)| syn::parse_str(&code[..=end]).ok());
    let Some(Stmt::Local(local)) = statement else { return false };
    local.init.is_some_and(|init| init.diverge.is_none() && matches!(*init.expr, Expr::Tuple(_)))
}

/// Whether the `let` at the start of `code` has `Default::default()` as its value, which makes each part of the tuple separately.
fn unpacks_defaults(code: &str) -> bool {
    let Some((pattern, value)) = code.split_once('=') else { return false };
    // If the `let` has no value, the `=` belongs to a later statement.
    !pattern.contains(";\n") && value.trim_start().starts_with("Default::default();")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tuple_that_is_built_to_be_taken_apart_is_refused() {
        for (code, expected) in [
            ("let (a, b) = (x, y);", 1),
            ("let (a, mut b): (A, B) =\n(vec![0; 4], \";\");", 1),
            ("let (a, b) = Default::default();", 1),
            ("let (a, b): ([A; 2], B) =\nDefault::default();", 1),
            ("let (a, b);\nlet c = Default::default();", 0),
            ("let (a, b) = channel(Default::default());", 0),
            ("let (a, b) = channel();", 0),
            ("let (a, b) = (0..4).partition(is_even);", 0),
            ("let (Some(a), Some(b)) = (x, y) else { return; };", 0),
            ("if let (Some(a), 1) = (x, y) {};", 0),
            ("// let (a, b) = (x, y);", 0),
        ] {
            let found = check("a.rs", &format!("fn f() {{\n    {code}\n}}"));
            assert_eq!(found.len(), expected, "{code}");
            assert!(found.iter().all(|finding| finding.starts_with("a.rs:2: ")), "{found:?}");
        }
    }
}
