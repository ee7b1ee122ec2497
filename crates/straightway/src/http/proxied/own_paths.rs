//! Reads that reach an own package by another path than its usual one. Each also needs the right to that path.
use http::StatusCode;
use http::request::Parts;
use straightway_proxy::Route;

use crate::http::admission::{check_read_access, with_path};
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;

/// Checks a read of a package's tags.
pub(super) fn resolve(exchange: &Exchange, route: &Route, parts: &Parts) -> Result<(), Problem> {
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
    Ok(())
}
