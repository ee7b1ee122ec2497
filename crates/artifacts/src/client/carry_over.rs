//! Reports on the files and platforms of a branch or tag that are added to the keep of its next version. Otherwise the tag would lose
//! them, and `prune` would remove their only copy.

/// Maximum number of files or platforms that a warning names.
const MAX_NAMES: usize = 5;

/// Words what is carried over from the kept `version`, and what cannot be.
pub(crate) fn warnings(
    version: &str,
    added: &[String],
    gone: &[String],
) -> impl Iterator<Item = String> {
    let list = |names: &[String]| match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..MAX_NAMES].join(", "), count - MAX_NAMES)),
    };
    let added = list(added).map(|names| format!("carries over {names} from the keep of {version}; --no-carry-over takes only your own choice"));
    let gone = list(gone).map(|names| format!("no longer lists {names} of the kept {version}; export that version if you need it, because prune may remove it"));
    added.into_iter().chain(gone)
}
