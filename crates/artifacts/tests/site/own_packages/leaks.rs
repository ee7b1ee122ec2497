//! The ways on which something own could reach a stranger: an open route, and an upload that the node passes on.
use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST, RANGE};
use http::request::Builder;
use http::{Method, Request};
use memchr::memmem;

use crate::node::routes::{NODE_HOST, OPEN_HOST, OPEN_PATH};
use crate::node::start::Node;
use crate::world::releases::{Build, Kind, Release};
use crate::world::service::OPERATOR_LOGIN;

/// Returns the paths at which the open route has shown an own build of `release`.
pub(super) async fn pull_openly(node: &Node, release: Release) -> Vec<String> {
    let files = [Build::First, Build::Second].map(|build| release.file(build));
    let mut paths = vec![release.page_path(), release.file(Build::Stranger).path];
    paths.extend(files.iter().map(|file| file.path.clone()));
    paths.dedup();
    let mut leaks = Vec::new();
    for path in paths {
        let request = request_to(release.kind, &path, true).body(()).expect("a request");
        let body = node.pieces_for(request.into_parts().0).await.unwrap_or_default().concat();
        let is_own = files.iter().any(|file| {
            file.bytes == body
                || memmem::find(&body, release.stated_digest(file).as_bytes()).is_some()
        });
        if is_own {
            leaks.push(path);
        }
    }
    // The stranger has no file at this path.
    if let Some(path) = release.twin_path()
        && tells_length(node, release.kind, &path).await
    {
        leaks.push(path);
    }
    leaks
}

async fn tells_length(node: &Node, kind: Kind, path: &str) -> bool {
    let request = request_to(kind, path, true).header(RANGE, "bytes=1000000000-1000000001");
    node.pieces_for(request.body(()).expect("a request").into_parts().0).await == Err(416)
}

/// Whether the open route lists any tag of the image.
pub(super) async fn lists_tags_openly(node: &Node) -> bool {
    let path = format!("/v2/{}/tags/list", Kind::Image.repository());
    let request = request_to(Kind::Image, &path, true).body(()).expect("a request");
    node.pieces_for(request.into_parts().0).await.is_ok()
}

/// Pulls the releases of an own name at the open route, and uploads one there, and also at the private route unless that reserves the
/// name. Returns what has not been refused.
pub(super) async fn try_all(node: Arc<Node>, kind: Kind, is_reserved: bool) -> Vec<String> {
    let mut leaks = Vec::new();
    for release in kind.releases() {
        leaks.extend(pull_openly(&node, release).await);
    }
    for is_open in if is_reserved { &[true][..] } else { &[true, false] } {
        let status = upload(&node, kind, *is_open).await;
        if !matches!(status, 403 | 405) {
            leaks.push(format!("an upload with the status {status}"));
        }
    }
    leaks
}

async fn upload(node: &Node, kind: Kind, is_open: bool) -> u16 {
    let [release, _] = kind.releases();
    let (method, path, name_in_body) = match kind {
        Kind::Npm | Kind::Image => (Method::PUT, release.page_path(), None),
        Kind::Wheel => (Method::POST, "/".to_owned(), Some(kind.repository())),
    };
    let request =
        request_to(kind, &path, is_open).method(method).header(AUTHORIZATION, OPERATOR_LOGIN);
    let body = release.file(Build::Second).bytes;
    node.upload(request.body(body).expect("a request"), name_in_body).await
}

fn request_to(kind: Kind, path: &str, is_open: bool) -> Builder {
    let (host, prefix) = match kind {
        _ if !is_open => (NODE_HOST, ""),
        Kind::Image => (OPEN_HOST, ""),
        Kind::Npm | Kind::Wheel => (NODE_HOST, OPEN_PATH),
    };
    Request::get(format!("{prefix}{}", kind.at_node(path))).header(HOST, host)
}
