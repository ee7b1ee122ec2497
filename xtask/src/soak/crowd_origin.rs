//! An origin that never fails, and has an npm package, a model and a plain file for any name.
use data_encoding::BASE64;
use sha2::{Digest, Sha512};
use straightway_testing::DescribedBody;
use straightway_testing::origin::{Asked, Origin, Reply};

use crate::digest::sha256;

/// The paths of the routes, at a node and at the origin.
pub(super) const PACKAGES: &str = "/npm/";
pub(super) const MODELS: &str = "/models/";
pub(super) const PLAIN: &str = "/plain/";
/// The latest version of each package.
pub(super) const VERSION: &str = "1.0.0";
/// With this many versions that no client wants, the table of a page takes over 4 KiB.
const OLDER_VERSIONS: usize = 15;

pub(super) fn start() -> Origin {
    Origin::unrecorded(reply)
}

/// The routes to the origin at `url`, as tables of the settings file.
pub(super) fn routes(url: &str) -> String {
    let mirror = |kind: &str, path: &str| {
        format!("[[route]]\nmirror = {kind:?}\npath = {path:?}\norigin = \"{url}{path}\"\n")
    };
    let plain = format!("[[route]]\npath = {PLAIN:?}\norigin = {url:?}\n");
    [mirror("npm", PACKAGES), mirror("huggingface", MODELS), plain].concat()
}

/// The file at a path. It is short, so that the node's tables fill sooner than its cache.
pub(super) fn body(path: &str) -> Vec<u8> {
    DescribedBody::new(path, 1).part(0, 200)
}

pub(super) fn tarball_path(name: &str, version: &str) -> String {
    format!("{PACKAGES}{name}/-/{name}-{version}.tgz")
}

pub(super) fn integrity(path: &str) -> String {
    format!("sha512-{}", BASE64.encode(&Sha512::digest(body(path))))
}

/// Written as text, because this program is not optimised and has the processors in common with the nodes.
fn page(name: &str, host: &str) -> String {
    let entry = |version: String| {
        let path = tarball_path(name, &version);
        let dist =
            format!(r#"{{"tarball":"http://{host}{path}","integrity":"{}"}}"#, integrity(&path));
        format!(r#""{version}":{{"name":"{name}","version":"{version}","dist":{dist}}}"#)
    };
    let older = (0..OLDER_VERSIONS).map(|minor| format!("0.{minor}.0"));
    let entries: Vec<_> = older.chain([VERSION.to_owned()]).map(entry).collect();
    let versions = entries.join(",");
    format!(r#"{{"name":"{name}","dist-tags":{{"latest":"{VERSION}"}},"versions":{{{versions}}}}}"#)
}

fn reply(asked: &Asked) -> Reply {
    let path = asked.target.as_str();
    let commit = format!("{:040}", 1);
    if let Some(name) = path.strip_prefix(PACKAGES).filter(|name| !name.contains('/')) {
        Reply::ok(page(name, asked.field("host").unwrap_or_default()))
            .with("content-type: application/json")
    } else if path.starts_with(MODELS) && path.ends_with("/weights") {
        let body = body(&path.replace(&commit, "main"));
        let etag = format!("etag: \"{}\"", sha256(&body));
        Reply::ok(body).with(etag).with(format!("x-repo-commit: {commit}"))
    } else if path.starts_with(PACKAGES) || path.starts_with(PLAIN) {
        Reply::ok(body(path)).with("cache-control: max-age=600")
    } else {
        Reply::status(404)
    }
}
