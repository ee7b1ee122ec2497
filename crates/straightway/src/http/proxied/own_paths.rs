//! Reads that reach an own package by another path than its usual one. Each also needs the right to that path.
use http::StatusCode;
use http::request::Parts;
use straightway_mirrors::UpstreamLocation;
use straightway_proxy::Route;

use crate::http::admission::{check_read_access, with_path};
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;

/// Checks a read of a package's tags. Moves a read of an own file from the folder of another registry, which an old lock has, to its own.
pub(super) fn resolve(
    exchange: &Exchange,
    route: &Route,
    parts: &mut Parts,
) -> Result<(), Problem> {
    let node = exchange.node();
    let Some(preset) = route.preset() else { return Ok(()) };
    let Some(uploads) = preset.family().uploads() else { return Ok(()) };
    let path = parts.uri.path().strip_prefix(&route.settings.path).unwrap_or_default();
    let check_read_of = |path: &str| {
        let read = with_path(parts, &format!("{}{path}", route.settings.path))?;
        Some(check_read_access(exchange, &read).map_or(Ok(read.uri), Err))
    };
    if node.tokens.has_private_paths()
        && let Some(read) = uploads.label_read_at(path, None)
    {
        let invalid = || Err(Problem::new(StatusCode::BAD_REQUEST, "that is no name of a package"));
        return check_read_of(&read.name).unwrap_or_else(invalid).map(drop);
    }
    let own_names = &node.artifacts.own_names;
    if own_names.has_own_versions()
        && let Some(usual_path) = uploads.usual_file_path(path)
        && let Some(file) = preset.subject(&UpstreamLocation::from_path(&usual_path, None))
        && own_names.is_own_name(route, &file.repository)
        && let Some(uri) = check_read_of(&usual_path)
    {
        parts.uri = uri?;
    }
    Ok(())
}
