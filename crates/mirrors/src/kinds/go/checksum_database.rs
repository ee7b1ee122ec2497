//! The paths of a checksum database, which a module proxy may relay below `sumdb/HOST/`.
use crate::path::percent_decode;
use crate::preset::{UpstreamLocation, parse_host};
use crate::resource::Resource;

const RELAY_FOLDER: &str = "sumdb/";

/// Whether `path` is below a proxy's folder for databases, or is one of a database's own paths.
pub(super) fn is_database_path(path: &str) -> bool {
    let path = percent_decode(path);
    path.starts_with(RELAY_FOLDER) || is_own_path(&path)
}

/// Classifies a [database's path](is_database_path). Only full tiles never change.
pub(super) fn classify(decoded_path: &str) -> Option<Resource> {
    let own_path = match decoded_path.strip_prefix(RELAY_FOLDER) {
        Some(rest) => rest.split_once('/')?.1,
        None => decoded_path,
    };
    match own_path.split('/').next()? {
        "tile" if !own_path.contains(".p/") => Some(Resource::package()),
        "tile" | "supported" | "latest" | "lookup" => Some(Resource::index(None)),
        _ => None,
    }
}

/// Returns where the database itself has the document that a proxy would relay at `path`.
pub(super) fn own_location(path: &str) -> Option<UpstreamLocation> {
    let (host, path) = path.strip_prefix(RELAY_FOLDER)?.split_once('/')?;
    // Only proxies have `supported`. The `go` command reads just its status, so the latest tree serves as proof that the database answers.
    let path = if path == "supported" { "latest" } else { path };
    if !is_own_path(&percent_decode(path)) {
        return None;
    }
    Some(UpstreamLocation { host: Some(parse_host(host)?), path: path.to_owned(), query: None })
}

/// Access rules let these paths pass, so none of them may also be the path of a module's document.
fn is_own_path(decoded_path: &str) -> bool {
    match decoded_path.split_once('/') {
        Some(("tile", tile)) => !tile.contains('@'),
        Some(("lookup", version)) => version.contains('@') && !version.contains("/@"),
        Some(_) => false,
        None => decoded_path == "latest",
    }
}
