//! Determines which Hugging Face repository a write request modifies.
use std::collections::BTreeSet;

use serde_json::Value;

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

/// Whether a write to `path` creates, moves, copies, deletes or collects a repository that its body names, or checks a model's card.
pub(super) fn has_names_in_body(path: &str) -> bool {
    let segments: Vec<_> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    matches!(
        segments[..],
        ["api", "repos" | "collections" | "validate-yaml", ..] | ["api", .., "duplicate"]
    )
}

/// The repositories that the body of [such a write](has_names_in_body) may mean. Not all bodies tell whether that is a model.
pub(super) fn names_in(body: &Value) -> Vec<String> {
    let created = match (body["organization"].as_str(), body["name"].as_str()) {
        (Some(owner), Some(name)) => Some(format!("{owner}/{name}")),
        (_, name) => name.map(str::to_owned),
    };
    let fields = [&body["fromRepo"], &body["toRepo"], &body["repository"], &body["item"]["id"]];
    let card = body["content"].as_str().unwrap_or_default();
    let words = card.split(|it: char| !it.is_ascii_alphanumeric() && !"/._-".contains(it));
    let in_card: BTreeSet<_> = words
        .flat_map(|word| word.split('/').zip(word.split('/').skip(1)))
        .map(|(owner, name)| format!("{owner}/{}", name.trim_end_matches('.')))
        .collect();
    let names = fields.into_iter().filter_map(Value::as_str).map(str::to_owned);
    let names = names.chain(created).chain(in_card);
    names.flat_map(|name| [format!("datasets/{name}"), name]).collect()
}
