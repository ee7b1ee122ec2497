//! Determines which Hugging Face repository a write request modifies.

/// The repository endpoints that modify branches, tags or access rights. Other `POST` requests are read-only or only prepare an upload.
const WRITE_ENDPOINTS: [&str; 7] =
    ["branch", "commit", "discussions", "lfs-files", "settings", "super-squash", "tag"];

/// Returns the path prefixes whose cached responses a write to `path` may have made stale. An empty prefix covers the whole mirror.
pub(super) fn invalidated_prefixes(path: &str) -> Vec<String> {
    let segments: Vec<_> = path.split('/').collect();
    match segments[..] {
        // Invalidate the whole mirror, because only the request body says which repository is created, moved or deleted.
        ["api", "repos", ..] | ["api", _, _, _, "duplicate"] => vec![String::new()],
        // Try both `NAME` and `OWNER/NAME`, because old repositories have no owner.
        ["api", kind, ref rest @ ..] => [1, 2]
            .into_iter()
            .filter(|len| rest.get(*len).is_some_and(|action| WRITE_ENDPOINTS.contains(action)))
            .flat_map(|len| prefixes(kind, &rest[..len]))
            .collect(),
        [kind @ ("datasets" | "spaces" | "kernels"), ref name @ .., "git-receive-pack"] => {
            prefixes(kind, name).into()
        }
        [ref name @ .., "git-receive-pack"] => prefixes("models", name).into(),
        _ => Vec::new(),
    }
}

/// Returns a repository's two path prefixes: `[API metadata, files]`.
fn prefixes(kind: &str, name: &[&str]) -> [String; 2] {
    let name = name.join("/");
    let name = name.strip_suffix(".git").unwrap_or(&name);
    let files_prefix =
        if kind == "models" { format!("{name}/") } else { format!("{kind}/{name}/") };
    [format!("api/{kind}/{name}"), files_prefix]
}
