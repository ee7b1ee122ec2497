//! The paths of the Hugging Face hub, for its preset, Xet and Git LFS.

/// The header with the commit of a file.
pub(crate) const COMMIT: &str = "x-repo-commit";
/// Begins the query by which the node binds a download to the commit that its `HEAD` has named.
pub(crate) const BOUND: &str = "?commit=";
/// The kinds of repositories besides models, as they begin the path of a file.
const KINDS: [&str; 3] = ["datasets/", "spaces/", "kernels/"];

/// Whether this is the name of an owner or a repository. It has no escapes, behind which an endpoint could hide.
pub(crate) fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// The segments behind `api/KIND/`, and whether a repository of that kind may lack an owner, as old models and datasets do.
pub(crate) fn in_api(path: &str) -> Option<(bool, Vec<&str>)> {
    let rest = path.strip_prefix("api/")?;
    let kind = ["models/"].into_iter().chain(KINDS).find(|kind| rest.starts_with(kind))?;
    Some((matches!(kind, "models/" | "datasets/"), rest[kind.len()..].split('/').collect()))
}

/// The kind of repository as it begins a name, the path from the repository's name on, and whether it is one of the API.
pub(crate) fn below_kind(path: &str) -> Option<(&'static str, &str, bool)> {
    let of_kind =
        |path| KINDS.into_iter().find_map(|kind| Some((kind, str::strip_prefix(path, kind)?)));
    let Some(rest) = path.strip_prefix("api/") else {
        let (kind, rest) = of_kind(path).unwrap_or(("", path));
        return Some((kind, rest, false));
    };
    let (kind, rest) = of_kind(rest).or_else(|| Some(("", rest.strip_prefix("models/")?)))?;
    Some((kind, rest, true))
}

/// The revision in `[datasets/][OWNER/]NAME/resolve/REVISION/FILE`.
pub(crate) fn revision_of_file(path: &str) -> Option<&str> {
    let repository = KINDS.iter().find_map(|kind| path.strip_prefix(kind));
    match repository.unwrap_or(path).split('/').collect::<Vec<_>>()[..] {
        [.., ""] => None,
        [first, ..] if !is_name(first) || first.eq_ignore_ascii_case("api") => None,
        [_, _, "resolve", revision, _, ..] | [_, "resolve", revision, _, ..] => Some(revision),
        _ => None,
    }
}

/// Whether this is `[datasets/][OWNER/]NAME`.
pub(crate) fn is_repository(path: &str) -> bool {
    let name = KINDS.iter().find_map(|kind| path.strip_prefix(kind)).unwrap_or(path);
    let is_part = |part: &str| is_name(part) && !part.starts_with(['.', '-']);
    match name.split_once('/') {
        Some((owner, name)) => {
            is_part(owner) && is_part(name) && !owner.eq_ignore_ascii_case("api")
        }
        None => is_part(name),
    }
}

/// The target of a file that stays with a commit. It keeps the branch, because the node may have stored the file under no other path.
pub(crate) fn bound(path: &str, commit: Option<&str>) -> String {
    commit.map_or_else(|| path.to_owned(), |commit| format!("{path}{BOUND}{commit}"))
}
