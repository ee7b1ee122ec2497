//! Interprets Hugging Face paths for a mirror's `allow` and `deny` rules.
use http::Response;
use serde_json::json;

use super::paths::split_kind;
use crate::preset::forbidden;

/// Endpoint names that can follow the name of an ownerless repository. They make a path ambiguous, because `NAME/ACTION` looks like
/// `OWNER/NAME`.
const ACTIONS: &str = "archive blame blob commit commits compare croissant git-receive-pack git-upload-pack head info media objects \
                       parquet paths-info raw refs resolve revision tree treesize viewer";
/// API endpoints for accounts, searches and lists, which serve no repository files.
const GENERAL_ENDPOINTS: &str = "agent-harnesses collections daily_papers datasets-tags-by-type models-tags-by-type organizations papers \
                          quicksearch repos telemetry trending users validate-yaml whoami whoami-v2";

/// Returns the repositories that the hub might resolve `path` to, for checking against access rules. For example, `a/tree/main` may refer
/// to `a` or to `a/tree`.
pub(super) fn candidate_repositories(path: &str) -> Vec<String> {
    let Some((kind, rest, _)) = split_kind(path.strip_prefix("models/").unwrap_or(path)) else {
        return Vec::new();
    };
    let mut segments = rest.split('/').map(|segment| segment.trim_end_matches(".git"));
    let (Some(first), Some(second)) = (segments.next(), segments.next()) else { return Vec::new() };
    let is_action = ACTIONS.split(' ').any(|action| action == second);
    let ownerless_name = is_action.then(|| format!("{kind}{first}"));
    ownerless_name.into_iter().chain([format!("{kind}{first}/{second}")]).collect()
}

/// Whether `path` is a general hub endpoint that serves no repository files, such as search or `whoami`.
pub(super) fn is_general_endpoint(path: &str) -> bool {
    let Some(rest) = path.strip_prefix("api/") else { return path.is_empty() };
    let first_segment = rest.split('/').next().unwrap_or_default();
    matches!(rest.trim_end_matches('/'), "models" | "datasets" | "spaces" | "kernels")
        || GENERAL_ENDPOINTS.split(' ').any(|endpoint| endpoint == first_segment)
}

/// Builds a 403 response with `message`, in a format that Git, Git LFS or the hub client displays.
pub(super) fn refusal(path: &str, message: &str) -> Response<String> {
    // Git, which requests `/info/refs`, displays only plain-text errors. Git LFS displays the JSON field `message`.
    let mut response = if path.ends_with("/info/refs") {
        forbidden("text/plain; charset=utf-8", format!("{message}\n"))
    } else {
        forbidden("application/json", json!({ "error": message, "message": message }).to_string())
    };
    if let Ok(value) = message.as_bytes().try_into() {
        response.headers_mut().insert("x-error-message", value);
    }
    response
}
