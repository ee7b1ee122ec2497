//! Only `rm`, a `prune` that names it, and the end that its publisher has given it take an own version.
use std::fs;

use serde_json::{Value, json};
use straightway_testing::http::Incoming;
use straightway_testing::{random_bytes, wait_until};

use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};
use crate::own_names::{built_image, import, lose, reserving, tarball_path, wheel_path};
use crate::own_packages::archives::{tarball, wheel};
use crate::process::Client;

const TARBALL: &str = "npm:acme@1.0.0";
const WHEEL: &str = "pypi:acme@1.0";

/// A node with an own version of each kind.
struct Team {
    site: Site,
    services: Services,
    image: Release,
    /// The paths and bytes of the tarball, the wheel and the weights.
    files: [(String, Vec<u8>); 3],
}

impl Team {
    fn start() -> Self {
        let (image, bundle) = built_image();
        let services = Services::start();
        let site = Site::connected(&reserving(&services.routes()));
        // It is stored in slices.
        let tarball = tarball("acme", "1.0.0", &random_bytes(1, 5 << 20));
        let wheel = wheel("acme", "1.0", "py3-none-any", b"own");
        import(&site, &[&tarball, &wheel]);
        import(&site, &[&("image.tar".to_owned(), bundle)]);
        let model = tempfile::tempdir().unwrap();
        fs::write(model.path().join("weights"), "own").unwrap();
        // Its name is not reserved, so it is not kept.
        site.run(&["import", model.path().to_str().unwrap(), "--as", "huggingface:team/model"]);
        let weights = ("/huggingface/team/model/resolve/main/weights".to_owned(), b"own".into());
        let files = [(tarball_path(&tarball), tarball.1), (wheel_path(&wheel), wheel.1), weights];
        Self { site, services, image, files }
    }

    #[track_caller]
    fn assert_whole(&self, what: &str) {
        for (path, bytes) in &self.files {
            assert!(self.site.get(path).body == *bytes, "{path} after {what}");
        }
        self.site.serves_as_newest(&self.image);
        let mut keeps = keeps(&self.site);
        keeps.retain(|keep| keep["own"] == true && keep["kept_until_ms"].is_null());
        assert_eq!(keeps.len(), 3, "after {what}: {keeps:?}");
    }

    fn key_of_tarball(&self) -> String {
        self.site.run(&["ls", &self.files[0].0]).lines().next().unwrap().to_owned()
    }
}

fn keeps(site: &Site) -> Vec<Value> {
    let list = Client::connect(site.node.admin).unwrap().get("/api/keeps").unwrap().json();
    list["keeps"].as_array().unwrap().clone()
}

fn purge(site: &Site, words: &[&str]) -> Value {
    site.run(&[&["purge", "--json"], words].concat()).parse().unwrap()
}

fn stderr(site: &Site, words: &[&str]) -> String {
    String::from_utf8(site.try_run(words).stderr).unwrap()
}

#[test]
fn a_purge_takes_all_but_own_versions_and_names_those() {
    let mut team = Team::start();
    let site = &team.site;
    let public = team.services.publish(Source::Npm, "acm");
    let key = team.key_of_tarball();
    for (words, takes_public) in [
        (&[&*key][..], false),
        (&[&team.files[0].0], false),
        (&["--prefix", "/npm/"], true),
        (&["--prefix", "npm:"], true),
        (&["--prefix", "npm:acme"], false),
    ] {
        site.warm(&public.artifact(), &["--keep", "forever"]);
        let report = purge(site, words);
        assert_eq!(report["spared"], json!([TARBALL]), "{words:?}");
        assert_eq!(
            [report["kept_total"] == 1, report["purged"] != 0],
            [takes_public; 2],
            "{report}"
        );
        assert_eq!(site.run(&["ls", "/npm/acm/"]).is_empty(), takes_public, "{words:?}");
        team.assert_whole(&words.join(" "));
    }
    for names in ["docker:", "huggingface:team/"] {
        assert_eq!(purge(site, &["--prefix", names])["spared_total"], 1, "{names}");
    }
    assert_eq!(purge(site, &["--prefix", "/pypi/simple/"]), json!({ "purged": 0 }));
    assert_eq!(site.node.client().request("PUT", "/object", &[], Some(b"x")).unwrap().status, 201);
    let mut events = Incoming::open(
        site.node.admin,
        "GET",
        "/events?kind=purged",
        &["accept: text/event-stream"],
    )
    .unwrap();
    let printed = stderr(site, &["purge", "--all"]);
    let mut seen = Vec::new();
    while !seen.ends_with(br#""scope":"all""#) {
        seen.extend(events.next(1));
    }
    assert!(printed.contains("spared 4 own versions") && printed.contains(WHEEL), "{printed}");

    team.site.kill_and_start();
    team.assert_whole("a restart");
    let site = &team.site;
    assert_eq!(site.get("/object").status, 404);
    assert_eq!(site.run(&["ls", "/npm/acm/"]), "");
    site.run(&["verify", "npm:", "pypi:", "docker:", "huggingface:"]);
    site.run(&["purge", "npm:acme"]);
    assert_eq!(site.get(&team.files[0].0).status, 404, "a whole name counts as rm");
}

#[test]
fn no_request_for_its_key_changes_an_own_file() {
    let team = Team::start();
    let site = &team.site;
    let key = team.key_of_tarball();
    let send = |method, key: &str| {
        let body = (method == "PUT").then_some(&b"other"[..]);
        site.node
            .client()
            .request(method, &format!("/{}", key.replace('#', "%23")), &[], body)
            .unwrap()
    };
    assert_eq!(send("PURGE", &key).json()["spared"], json!([TARBALL]));
    for key in [&key, &format!("{key}#name")] {
        assert_eq!(["PUT", "DELETE"].map(|method| send(method, key).status), [409; 2], "{key}");
    }
    assert_eq!(["PUT", "DELETE"].map(|method| send(method, &format!("{key}x")).status), [201, 204]);
    for target in [&key, &team.files[0].0] {
        let error = stderr(site, &["rm", target]);
        assert!(error.contains("own version"), "{error}");
    }
    team.assert_whole("requests for its key");
}

#[test]
fn a_plain_route_to_the_same_origin_takes_no_own_file() {
    let service = Origin::answering(|asked| match &*asked.method {
        "PUT" => Reply::status(201).with("location: /acme/-/acme-1.0.0.tgz"),
        _ => Reply::ok("stranger").with("cache-control: max-age=600"),
    });
    let url = service.url();
    let routes = format!(
        "[[route]]\nmirror = 'npm'\norigin = '{url}'\n[[route]]\npath = '/plain/'\norigin = '{url}/'\n"
    );
    let site = Site::connected(&reserving(&routes));
    let published = tarball("acme", "1.0.0", b"own");
    import(&site, &[&published]);
    assert_eq!(
        site.node.client().request("PUT", "/plain/other", &[], Some(b"x")).unwrap().status,
        201
    );
    assert_eq!(site.get(&tarball_path(&published)).body, published.1);
    site.run(&["purge", "--soft", "--all"]);
    assert_eq!(site.get("/plain/acme/-/acme-1.0.0.tgz").text(), "stranger");
    assert_eq!(site.get(&tarball_path(&published)).body, published.1);
}

#[test]
fn the_blobs_of_an_origin_are_no_variants_of_its_root() {
    let hub = Origin::answering(|_| {
        Reply::ok("home").with("cache-control: max-age=600").with("vary: accept-language")
    });
    let url = hub.url();
    let site = Site::connected(&format!(
        "[[route]]\nmirror = 'huggingface'\norigin = '{url}'\n[[route]]\npath = '/'\norigin = '{url}'\n"
    ));
    assert_eq!(site.get("/").text(), "home");
    let model = tempfile::tempdir().unwrap();
    fs::write(model.path().join("weights"), "own").unwrap();
    site.run(&["import", model.path().to_str().unwrap(), "--as", "huggingface:team/model"]);
    site.run(&["purge", &format!("{url}/")]);
    assert_eq!(site.get("/huggingface/team/model/resolve/main/weights").text(), "own");
}

#[test]
fn no_shorter_keep_or_release_ends_an_own_version() {
    let team = Team::start();
    let site = &team.site;
    let names = keeps(site).into_iter().map(|keep| keep["name"].as_str().unwrap().to_owned());
    for name in names.chain(["npm:acme".to_owned(), team.image.artifact()]) {
        site.warm(&name, &["--keep", "1h"]);
        team.assert_whole(&name);
        for _ in 0..2 {
            let printed = site.run(&["warm", "--keep", "0", &name]);
            assert!(printed.contains("is an own version, and stays kept"), "{printed}");
        }
        team.assert_whole(&name);
    }
    let backup = site.export(&["--kept"]);
    site.run(&["import", &backup, "--keep", "1h"]);
    let restored = Site::offline(&team.services.routes());
    for time in ["forever", "1h"] {
        restored.run(&["import", &backup, "--keep", time]);
    }
    Team { site: restored, files: [0, 1, 1].map(|index| team.files[index].clone()), ..team }
        .assert_whole("a shorter import");
}

#[test]
fn an_expired_version_leaves_its_page_with_its_file() {
    let services = Services::start();
    let builder = Site::connected(&reserving(&services.routes()));
    let tarballs = ["1.0.0", "2.0.0"].map(|version| tarball("acme", version, version.as_bytes()));
    let nightly = wheel("acme", "2.0", "py3-none-any", b"own");
    import(&builder, &[&tarballs[0], &tarballs[1], &nightly]);
    let mut site = Site::connected(&services.routes());
    site.run(&["import", &builder.export(&[TARBALL])]);
    site.run(&["import", &builder.export(&["npm:acme@2.0.0", "pypi:acme"]), "--keep", "1s"]);
    wait_until("their keeps have ended", || keeps(&site).len() == 1);
    assert_eq!(site.get("/npm/acme").json()["dist-tags"]["latest"], "2.0.0", "it is still stored");

    let paths = [tarball_path(&tarballs[1]), wheel_path(&nightly)];
    lose(&mut site, &[(&paths[0], &tarballs[1].1), (&paths[1], &nightly.1)]);
    let page = site.get("/npm/acme").json();
    assert_eq!(page["dist-tags"], json!({ "latest": "1.0.0" }));
    assert!(page["versions"].as_object().unwrap().keys().eq(["1.0.0"]), "{page}");
    services.publish(Source::PyPi, "acme");
    for path in [&*paths[0], &paths[1], "/npm/acme/2.0.0", "/pypi/simple/acme/"] {
        assert_eq!(site.get(path).status, 404, "{path}");
    }
    assert_eq!(services.requests(), 0);
}

#[test]
fn an_expired_image_loses_its_tags_with_a_layer() {
    let (image, bundle) = built_image();
    let services = Services::start();
    let mut site = Site::connected(&reserving(&services.routes()));
    let archive = tempfile::NamedTempFile::new().unwrap();
    fs::write(&archive, bundle).unwrap();
    site.run(&["import", archive.path().to_str().unwrap(), "--keep", "1s"]);
    wait_until("its keep has ended", || keeps(&site).is_empty());
    site.serves_as_newest(&image);
    lose(&mut site, &[(&image.path, &image.payload())]);
    assert!(!site.get("/v2/org/acme/tags/list").text().contains("latest"));
    assert_eq!(site.get("/v2/org/acme/manifests/latest").status, 404);
    assert_eq!(services.requests(), 0);
}
