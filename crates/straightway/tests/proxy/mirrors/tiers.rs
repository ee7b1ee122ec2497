//! An office whose origins are the mirrors of a centre asks no other server.
use serde_json::json;

use super::node::{LEN, Mirror};
use super::site::{Site, link_on, page};
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::Service;
use crate::origins::site::Site as Tier;
use crate::origins::{Origin, Reply};
use crate::support::pattern;

const SIZE: [&str; 2] = ["--size", "64MiB"];
const KINDS: [Kind; 10] = [
    Kind::Apt,
    Kind::Conda,
    Kind::Crates,
    Kind::Docker,
    Kind::GitHub,
    Kind::Go,
    Kind::HuggingFace,
    Kind::Maven,
    Kind::Npm,
    Kind::PyPi,
];

/// The route of an office, whose clients may name `other`.
fn route_to(centre: &Mirror, kind: Kind, other: &Origin) -> String {
    format!(
        "[[route]]\nmirror = '{}'\norigin = 'http://{}{}'\nallow_hosts = ['{}']\n",
        kind.preset(),
        centre.node.data,
        kind.at_node("/"),
        other.address
    )
}

/// An office in front of a stand-in for a centre that has these files, and whose links begin with `/outer/` at `public`.
fn office_of(kind: &str, public: &Origin, files: Vec<(&'static str, Vec<u8>)>) -> (Mirror, Origin) {
    let announced = format!("straightway-mirror: {}/outer/", public.url());
    let centre = Origin::answering(move |asked| {
        let path = asked.target.strip_prefix("/inner/").unwrap_or_default();
        let reply = match files.iter().find(|(name, _)| *name == path) {
            Some((_, body)) if path.ends_with('/') => {
                Reply::ok(body.clone()).with("content-type: text/html")
            }
            Some((_, body)) => Reply::ok(body.clone()),
            None if path == "-/straightway" => Reply::status(200).with(announced.clone()),
            None => Reply::status(404),
        };
        reply.with("cache-status: straightway; hit")
    });
    let route = format!(
        "[[route]]\nmirror = '{kind}'\norigin = '{}/inner/'\nallow_hosts = ['{}']\n",
        centre.url(),
        public.address
    );
    (Mirror::start(&route, &SIZE), centre)
}

#[test]
fn the_files_of_all_kinds_pass_the_centre() {
    let body = pattern(1, 2000);
    let services = KINDS.map(|kind| Service::start(kind, &body));
    let public = Origin::start();
    let to_services = services.each_ref().map(Service::route).concat();
    let settings = format!("public_url = '{}/outer'\n{to_services}", public.url());
    let centre = Mirror::start(&settings, &SIZE);
    let routes = services.each_ref().map(|service| route_to(&centre, service.kind, &service.files));
    let office = Mirror::start(&routes.concat(), &SIZE);
    for service in &services {
        let index = office.text(&service.index(), &[]);
        assert!(index.contains(&service.mention(0)), "{index}");
        office.check(&service.path(0), &[], &body);
        centre.wait_until_idle();
        centre.check(&service.path(0), &[], &body);
        assert_eq!(service.downloads(), ["whole"], "{:?}", service.kind);
    }
    assert_eq!(public.lines(), [""; 0]);
}

#[test]
fn a_second_registry_is_reached_through_three_tiers_and_never_sees_the_token() {
    let registry = Site::start();
    let vendor = Site::start();
    let stranger = Origin::start();
    vendor.put("/v2/app/tags/list", "{}");
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "t0ken").unwrap();
    let file = token.path().display();
    let host = vendor.origin.address;
    let settings = format!(
        "private = ['/']\n[[token]]\nfile = '{file}'\naccess = 'read'\n{}allow_hosts = ['{host}']",
        registry.route("docker")
    );
    let centre = Mirror::start(&settings, &SIZE);
    let to_centre = route_to(&centre, Kind::Docker, &vendor.origin);
    let region = Mirror::start(&to_centre, &SIZE);
    let office = Mirror::start(&route_to(&region, Kind::Docker, &vendor.origin), &SIZE);
    let tags = format!("/v2/{host}/app/tags/list");
    assert_eq!(office.get(&tags, &[]).status, 401);

    region.reload(&format!("{to_centre}credentials_file = '{file}'"));
    assert_eq!(office.text(&tags, &[]), "{}");
    assert_eq!(vendor.origin.count(|asked| asked.field("authorization").is_some()), 0);
    let unlisted = format!("/v2/app/tags/list?ns={}", stranger.address);
    assert_eq!(office.get(&unlisted, &[]).status, 404);
    assert_eq!(stranger.lines(), [""; 0]);
    assert_eq!(vendor.origin.lines(), ["GET /v2/app/tags/list"]);
}

#[test]
fn a_wheel_of_another_host_is_verified_by_the_link_to_its_import() {
    let other = Origin::start();
    let on_other =
        |project: &str| format!("-/{}/files/{project}-1.0-py3-none-any.whl", other.address);
    let listing = |project: &str| {
        page(&format!("/inner/files/{project}-1.0-py3-none-any.whl"), "wheel").into_bytes()
    };
    let files = vec![
        ("simple/a/", listing("a")),
        ("simple/b/", listing("b")),
        (&*on_other("a").leak(), b"wheel".to_vec()),
        (&*on_other("b").leak(), b"wrong".to_vec()),
    ];
    let (office, _centre) = office_of("pypi", &other, files);
    assert_eq!(office.text(&format!("/pypi/{}", on_other("a")), &[]), "wheel");
    let wrong = office.try_get(&format!("/pypi/{}", on_other("b")), &[]);
    assert!(!wrong.is_ok_and(|answer| answer.status == 200));
    assert_eq!(other.lines(), [""; 0]);
}

#[test]
fn an_office_exports_the_files_of_other_hosts() {
    const WHEEL: &str = "/a-1.0-py3-none-any.whl";
    let service = Site::start();
    let other = Site::start();
    let host = other.origin.address;
    service.put("/simple/a/", &page(&format!("http://{host}{WHEEL}"), "wheel"));
    other.put(WHEEL, "wheel");
    let digest = format!("sha256:{}", sha256(b"{}"));
    let config = json!({ "mediaType": "text/plain", "digest": digest, "size": 2 });
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": [] }).to_string();
    let revision = format!("sha256:{}", sha256(manifest.as_bytes()));
    other.put(&format!("/v2/app/manifests/{revision}"), &manifest);
    other.put(&format!("/v2/app/blobs/{digest}"), "{}");
    let route = |kind: &str| format!("{}allow_hosts = ['{host}']\n", service.route(kind));
    let to_services = ["pypi", "docker"].map(route).concat();
    let centre = Mirror::start(&to_services, &SIZE);
    let to_centre = [Kind::PyPi, Kind::Docker].map(|kind| route_to(&centre, kind, &other.origin));
    let office = Tier::connected(&to_centre.concat());
    let image = format!("docker:{host}/app@{revision}");
    let names = ["pypi:a@1.0", image.as_str()];
    for name in names {
        office.warm(name, &["--keep", "forever"]);
    }

    let offline = Tier::offline(&to_services);
    offline.run(&["import", &office.export(&names)]);
    let text = |path: &str| String::from_utf8(offline.get(path).body).unwrap();
    let link = format!("/pypi/-/{host}{WHEEL}");
    let index = text("/pypi/simple/a/");
    assert_eq!(text(index.split(['"', '#']).nth(1).unwrap()), "wheel");
    assert_eq!(text(&link), "wheel");
    assert_eq!(text(&format!("/v2/{host}/app/manifests/{revision}")), manifest);
    assert_eq!(text(&format!("/v2/{host}/app/blobs/{digest}")), "{}");

    centre.wait_until_idle();
    centre.check(&link, &[], b"wheel");
    assert_eq!(other.origin.count(|asked| asked.method == "GET" && asked.target == WHEEL), 1);
}

#[test]
fn a_link_with_the_prefix_of_the_centre_leads_to_the_office_which_verifies_the_file() {
    let public = Origin::start();
    let index = page("/outer/files/a-1.0.tar.gz", "other bytes");
    let files = vec![("simple/a/", index.into_bytes()), ("files/a-1.0.tar.gz", pattern(1, LEN))];
    let (office, _centre) = office_of("pypi", &public, files);
    let link = link_on(&office, "/pypi/simple/a/", &[]);
    assert_eq!(link, "/pypi/files/a-1.0.tar.gz");
    office.check_cut(&link);
}

#[test]
fn the_public_address_of_the_centre_is_not_asked() {
    let public = Origin::start();
    let config = format!(r#"{{"dl":"{}/outer/-/crates"}}"#, public.url());
    let index = format!(r#"{{"vers":"1.0.0","cksum":"{}"}}"#, sha256(b"crate"));
    let files = vec![
        ("config.json", config.into_bytes()),
        ("1/a", index.into_bytes()),
        ("moved", b"crate".to_vec()),
    ];
    let (office, centre) = office_of("crates", &public, files);
    let redirect = Reply::status(307).with(format!("location: {}/outer/moved", public.url()));
    centre.answers("/inner/-/crates/a/1.0.0/download", [redirect]);
    office.check("/crates/-/crates/a/1.0.0/download", &[], b"crate");
    assert_eq!(public.lines(), [""; 0]);
}

#[test]
fn an_office_does_not_go_past_a_centre_that_is_down() {
    let other = Origin::start();
    let (mut office, mut centre) = office_of("go", &other, vec![("a/@v/list", b"v1.0.0".to_vec())]);
    office.check("/go/a/@v/list", &[], b"v1.0.0");
    centre.stop();
    office.check("/go/a/@v/list", &[], b"v1.0.0");
    let elsewhere = format!("/go/-/{}/b/@v/list", other.address);
    assert_eq!(office.get(&elsewhere, &[]).status, 502);
    office.restart();
    assert_eq!(office.get(&elsewhere, &[]).status, 502);
    assert_eq!(other.lines(), [""; 0]);
}

#[test]
fn a_service_in_the_place_of_the_centre_does_not_answer_for_other_hosts() {
    let other = Site::start();
    other.put("/c/@v/list", "v2.0.0");
    let (mut office, centre) =
        office_of("go", &other.origin, vec![("a/@v/list", b"v1.0.0".to_vec())]);
    office.check("/go/a/@v/list", &[], b"v1.0.0");
    centre.otherwise(|asked| {
        if asked.target.ends_with("/list") { Reply::ok("v6.6.6") } else { Reply::status(404) }
    });
    office.restart();
    let host = other.origin.address;
    assert_ne!(office.get(&format!("/go/-/{host}/b/@v/list"), &[]).status, 200);
    assert_eq!(office.text(&format!("/go/-/{host}/c/@v/list"), &[]), "v2.0.0");
}

#[test]
fn the_checksum_database_of_go_passes_the_centre() {
    let site = Site::start();
    site.put("/sumdb/sum.example/latest", "tree");
    let centre = site.mirror("go", "");
    let office = Mirror::start(&route_to(&centre, Kind::Go, &site.origin), &SIZE);
    assert_eq!(office.text("/go/sumdb/sum.example/latest", &[]), "tree");
}

#[test]
fn a_plain_cache_in_front_of_a_service_is_no_centre() {
    let files = Site::start();
    files.put("/a/@v/list", "v1.0.0");
    let cache = Origin::answering(|_| Reply::status(404).with("cache-status: straightway; hit"));
    let host = files.origin.address;
    let route =
        format!("[[route]]\nmirror = 'go'\norigin = '{}'\nallow_hosts = ['{host}']", cache.url());
    let mirror = Mirror::start(&route, &SIZE);
    assert_eq!(mirror.text(&format!("/go/-/{host}/a/@v/list"), &[]), "v1.0.0");
}

#[test]
fn a_request_in_a_loop_does_not_wait_for_itself() {
    let site = Site::start();
    let mirror = site.mirror("go", "");
    mirror.reload(&route_to(&mirror, Kind::Go, &site.origin));
    assert_eq!(mirror.get("/go/a/@v/list", &[]).status, 502);
}
