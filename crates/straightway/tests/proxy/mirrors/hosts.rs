//! Which servers a mirror asks, and what it tells them.
use super::node::{LEN, Mirror, login};
use crate::failures::assert_problem;
use crate::origins::Origin;
use crate::origins::kinds::{Item, Kind};
use crate::origins::service::{ANN, Service};
use crate::support::pattern;

const ZIP: &str = "/demo/@v/v1.0.0.zip";

#[test]
fn credentials_and_cookies_never_follow_a_redirect_or_a_link() {
    let body = pattern(1, LEN);
    for kind in [Kind::HuggingFace, Kind::Docker, Kind::Go, Kind::Crates, Kind::PyPi] {
        let service = Service::private(kind, &body);
        let mirror = Mirror::with(&service, "request_headers = { x-api-key = \"secret\" }\n");
        // The resumed transfer is a further way to the second server.
        service.change_download(|reply| reply.cut_at(LEN / 2));
        mirror.check(&service.path(0), &[&login(ANN), "cookie: a=1", "x-token: 1"], &body);
        let fields = service.state().fields_at_files.clone();
        assert!(fields.iter().any(|name| name == "range"), "{kind:?}: {fields:?}");
        for secret in ["authorization", "cookie", "x-token", "x-api-key"] {
            assert!(!fields.iter().any(|name| name == secret), "{kind:?}: {secret}");
        }
    }
}

#[test]
fn a_redirect_to_a_local_server_that_is_not_allowed_is_a_502_that_names_it() {
    let service = Service::start(Kind::Go, b"zip");
    let other = Origin::start();
    let mirror = Mirror::of(&service);
    for scheme in ["http", "https"] {
        let moved = Item::Moved(format!("{scheme}://{}/file?signature=1", other.address));
        service.state().items.insert(ZIP.to_owned(), moved);
        let answer = mirror.get(&service.path(0), &[]);
        assert_problem(&answer, 502);
        let text = String::from_utf8(answer.body).unwrap();
        assert!(
            text.contains(&other.address.to_string()) && text.contains("allow_hosts"),
            "{text}"
        );
        assert!(!text.contains("signature"), "{text}");
    }
    assert_eq!(other.lines(), [""; 0]);
}

#[test]
fn a_loop_of_redirects_is_a_502_that_is_not_stored() {
    let service = Service::start(Kind::Go, b"zip");
    let mirror = Mirror::of(&service);
    let right = service.state().items.insert(ZIP.to_owned(), Item::Moved(ZIP.to_owned())).unwrap();
    assert_problem(&mirror.get(&service.path(0), &[]), 502);
    assert!(service.origin.lines().len() <= 12, "{:?}", service.origin.lines());
    service.state().items.insert(ZIP.to_owned(), right);
    mirror.check(&service.path(0), &[], b"zip");
}

#[test]
fn a_host_that_only_a_client_names_is_not_asked() {
    let other = Origin::start();
    let host = other.address.to_string();
    let encoded = host.replace(':', "%3A");
    for (kind, path) in [
        (Kind::Go, format!("/go/-/{host}{ZIP}")),
        (Kind::PyPi, format!("/pypi/-/{encoded}/files/demo-1.0.0-py3-none-any.whl")),
        (Kind::Npm, format!("/npm/-/{host}/demo/-/demo-1.0.0.tgz")),
        (Kind::Docker, format!("/v2/org/demo/manifests/latest?ns={encoded}")),
        (Kind::Docker, format!("/v2/{host}/org/demo/manifests/latest")),
    ] {
        let service = Service::start(kind, b"file");
        let answer = Mirror::of(&service).get(&path, &[]);
        let text = String::from_utf8(answer.body).unwrap();
        assert!(answer.status == 404 && text.contains("allow_hosts"), "{path}: {text}");
        assert_eq!(service.origin.lines(), [""; 0], "{path} is not for the origin either");
    }
    assert_eq!(other.lines(), [""; 0]);
}
