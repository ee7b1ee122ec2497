//! Decides which commands, flags, settings and variables may be suggested for a mistyped one.

/// Commands and options that remove data or disable a safeguard. They are never suggested for a typo, because users accept suggestions
/// without checking them.
const DESTRUCTIVE: [&str; 10] =
    ["all", "delete", "force", "format", "insecure", "prune", "purge", "remove", "rm", "yes"];

/// Whether `name` is safe to suggest for a typo. It may be a command, a flag, a setting or an environment variable.
pub(crate) fn may_suggest(name: &str) -> bool {
    let name = name.trim_start_matches('-').trim_start_matches("STRAIGHTWAY_");
    !DESTRUCTIVE.iter().any(|destructive| name.eq_ignore_ascii_case(destructive))
}

/// Generates test inputs: `names` with up to two letters dropped, added or replaced.
#[cfg(test)]
pub(crate) fn mistyped(
    names: &'static [&'static str],
) -> impl proptest::strategy::Strategy<Value = String> {
    use proptest::strategy::Strategy as _;

    let edits = (proptest::sample::select(names), 0..8_usize, 0..3_usize, "[a-z]{0,2}");
    edits.prop_map(|(name, offset, dropped_len, inserted_text)| {
        let (before, after) = name.split_at(offset.min(name.len()));
        format!("{before}{inserted_text}{}", after.get(dropped_len..).unwrap_or_default())
    })
}
