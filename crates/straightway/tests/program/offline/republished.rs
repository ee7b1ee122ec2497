//! A service publishes other bytes under the URL of a kept file.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use sha2::{Digest as _, Sha512};
use straightway_testing::wait_until;
use tempfile::NamedTempFile;

use super::KEEP;
use crate::origins::kinds::sha256;
use crate::origins::pulls::Puller;
use crate::origins::site::{Site, wait_until_idle};
use crate::origins::{Origin, Reply};
use crate::process::Client;

const OLD: &str = "the former bytes";
const NEW: &str = "the latest bytes";
const UNREPEATED: &str = "bytes that no record repeats";
const WHEEL: Package = Package {
    kind: "pypi",
    name: "pypi:a==1.0",
    index: "/simple/a/",
    file: "/files/a-1.0-py3-none-any.whl",
};
const TARBALL: Package =
    Package { kind: "npm", name: "npm:a@1.0.0", index: "/a", file: "/a/-/a-1.0.0.tgz" };
const CONDA: Package = Package {
    kind: "conda",
    name: "conda:a",
    index: "/c/noarch/repodata.json",
    file: "/c/noarch/a-1-0.conda",
};

struct Package {
    kind: &'static str,
    name: &'static str,
    index: &'static str,
    file: &'static str,
}

impl Package {
    fn route(&self, service: &Origin) -> String {
        format!("[[route]]\nmirror = '{}'\norigin = '{}'\nttl = '0s'\n", self.kind, service.url())
    }

    fn path(&self) -> String {
        format!("/{}{}", self.kind, self.file)
    }

    fn digest(&self, body: &str) -> String {
        if self.kind == "npm" {
            format!("sha512-{}", STANDARD.encode(Sha512::digest(body)))
        } else {
            sha256(body.as_bytes())
        }
    }

    /// The index repeats `body`, which shows the build that it describes.
    fn publish(&self, service: &Origin, body: &str, has_etag: bool) {
        let digest = self.digest(body);
        let index = if self.kind == "pypi" {
            let link =
                format!("<a href=\"{}#sha256={digest}\" data-build=\"{body}\">a</a>", self.file);
            Reply::ok(link).with("content-type: text/html")
        } else {
            let dist = json!({ "tarball": service.url() + self.file, "integrity": digest });
            let versions = json!({ "1.0.0": { "dist": dist, "build": body } });
            Reply::ok(json!({ "name": "a", "versions": versions }).to_string())
                .with("content-type: application/json")
        };
        let etag = format!("etag: \"{}\"", &sha256(body.as_bytes())[..8]);
        service.answers(self.index, [index.with(&etag)]);
        let file = Reply::ok(body.to_owned());
        service.answers(self.file, [if has_etag { file.with(&etag) } else { file }]);
    }

    fn start(&self, has_etag: bool) -> (Origin, Site) {
        let service = Origin::answering(|_| Reply::status(404));
        self.publish(&service, OLD, has_etag);
        let site = Site::connected(&self.route(&service));
        (service, site)
    }

    /// Returns the index and the file.
    fn pull(&self, client: &Puller) -> [String; 2] {
        [self.index, self.file].map(|path| {
            String::from_utf8(client.found(&format!("/{}{path}", self.kind)).unwrap().body).unwrap()
        })
    }

    #[track_caller]
    fn assert_installs(&self, client: &Puller, body: &str) {
        let [index, file] = self.pull(client);
        assert_eq!(file, body, "{}", self.kind);
        assert!(index.contains(&self.digest(body)) && index.contains(body), "{index}");
    }
}

fn publish_unrepeated(service: &Origin) {
    let link = format!("<a href=\"{}#sha256={}\">a</a>", WHEEL.file, WHEEL.digest(UNREPEATED));
    service.answers(WHEEL.index, [Reply::ok(link).with("content-type: text/html")]);
    service.answers(WHEEL.file, [Reply::ok(UNREPEATED)]);
}

fn lose_unrepeated(site: &mut Site) {
    site.restart_with_cache(|bytes| {
        while let Some(start) = memchr::memmem::find(bytes, UNREPEATED.as_bytes()) {
            bytes[start] ^= 1;
        }
    });
    site.try_run(&["verify", WHEEL.name]);
}

fn wait_for_warning(site: &Site) {
    wait_until("the log tells of it", || site.log().contains("has changed a kept file"));
}

fn give_route_a_login(site: &mut Site) -> NamedTempFile {
    let login = NamedTempFile::new().unwrap();
    std::fs::write(&login, "user:secret").unwrap();
    site.edit_settings(|text| format!("{text}credentials_file = '{}'\n", login.path().display()));
    site.restart();
    login
}

fn with_login(site: &Site, login: &'static str) -> Puller {
    Puller { login: Some(login), ..site.client() }
}

#[test]
fn a_kept_version_installs_unchanged_until_it_is_released() {
    for (package, release) in [(WHEEL, &["rm"][..]), (TARBALL, &["warm", "--keep", "0"])] {
        let (service, site) = package.start(true);
        site.warm(package.name, KEEP);
        package.publish(&service, NEW, true);
        package.assert_installs(&site.client(), OLD);
        package.assert_installs(&with_login(&site, "Bearer ann"), OLD);
        wait_for_warning(&site);
        site.run(&["purge", "--soft", &package.path()]);
        package.assert_installs(&site.client(), OLD);
        site.warm(package.name, KEEP);
        package.assert_installs(&site.client(), OLD);
        site.run(&["verify", package.name]);

        let restored = Site::offline(&package.route(&service));
        restored.run(&["import", &site.export(&["--kept"])]);
        package.assert_installs(&restored.client(), OLD);

        service.answers(package.index, [Reply::status(503)]);
        package.assert_installs(&site.client(), OLD);
        package.publish(&service, NEW, true);
        site.run(&[release, &[package.name]].concat());
        package.assert_installs(&site.client(), NEW);
    }
}

#[test]
fn a_file_that_is_kept_by_its_path_stays() {
    for (package, has_etag) in [(WHEEL, true), (TARBALL, false), (CONDA, true)] {
        let (service, site) = package.start(has_etag);
        site.warm(&package.path(), KEEP);
        package.publish(&service, NEW, has_etag);
        assert_eq!(package.pull(&site.client())[1], OLD, "{}", package.kind);
        wait_for_warning(&site);
        site.warm(&package.path(), KEEP);
        assert_eq!(package.pull(&site.client())[1], OLD, "{}", package.kind);
        site.warm(&package.path(), &["--keep", "0"]);
        package.publish(&service, "a third build", has_etag);
        assert_eq!(package.pull(&site.client())[1], "a third build", "{}", package.kind);
    }
}

#[test]
fn an_import_causes_no_warning_and_outlasts_a_new_login_of_its_route() {
    let (service, centre) = WHEEL.start(true);
    centre.warm(WHEEL.name, KEEP);
    let mut site = Site::connected(&WHEEL.route(&service));
    site.run(&["import", &centre.export(&["--kept"]), "--keep", "forever"]);
    site.run(&["purge", "--soft", &WHEEL.path()]);
    WHEEL.assert_installs(&site.client(), OLD);
    wait_until_idle(&site.node);
    assert!(!site.log().contains("has changed a kept file"));

    let _login = give_route_a_login(&mut site);
    let downloads = service.asked(WHEEL.file).len();
    WHEEL.publish(&service, NEW, true);
    WHEEL.assert_installs(&site.client(), OLD);
    WHEEL.assert_installs(&with_login(&site, "Bearer ann"), OLD);
    assert_eq!(service.asked(WHEEL.file).len(), downloads);
}

#[test]
fn a_new_length_of_an_import_that_is_kept_by_its_path_is_warned_of() {
    let (service, centre) = WHEEL.start(true);
    centre.warm(WHEEL.name, KEEP);
    let site = Site::connected(&WHEEL.route(&service));
    site.run(&["import", &centre.export(&["--kept"])]);
    site.warm(&WHEEL.path(), KEEP);
    WHEEL.publish(&service, "a longer build than the first", true);
    site.run(&["purge", "--soft", &WHEEL.path()]);
    assert_eq!(WHEEL.pull(&site.client())[1], OLD);
    wait_for_warning(&site);
}

#[test]
fn a_build_from_before_the_login_of_its_route_does_not_replace_a_lost_one() {
    let (service, mut site) = WHEEL.start(true);
    site.warm(WHEEL.name, &[]);
    let _login = give_route_a_login(&mut site);
    publish_unrepeated(&service);
    site.warm(WHEEL.name, KEEP);
    lose_unrepeated(&mut site);
    assert_eq!(WHEEL.pull(&site.client())[1], UNREPEATED);
}

#[test]
fn a_first_keep_takes_the_present_bytes() {
    let (service, site) = WHEEL.start(true);
    site.warm(WHEEL.name, &[]);
    WHEEL.publish(&service, NEW, true);
    site.warm(WHEEL.name, KEEP);
    WHEEL.assert_installs(&site.client(), NEW);
}

#[test]
fn other_bytes_do_not_take_the_place_of_a_lost_file() {
    let (service, mut site) = WHEEL.start(true);
    publish_unrepeated(&service);
    site.warm(WHEEL.name, KEEP);
    let backup = site.export(&["--kept"]);
    WHEEL.publish(&service, NEW, true);
    lose_unrepeated(&mut site);
    WHEEL.assert_installs(&site.client(), NEW);
    wait_until_idle(&site.node);
    assert!(!site.try_run(&["verify", WHEEL.name]).status.success());
    site.run(&["import", "--repair", &backup]);
    assert_eq!(WHEEL.pull(&site.client())[1], UNREPEATED);
}

#[test]
fn a_private_file_stays_for_its_login_until_that_is_refused() {
    let (service, mut site) = WHEEL.start(true);
    let publish = |body: &'static str, subtype: &'static str| {
        WHEEL.publish(&service, body, true);
        service.decides(WHEEL.file, move |asked| match asked.field("authorization") {
            Some(_) => Reply::ok(body)
                .with(format!("content-type: application/{subtype}"))
                .with(format!("etag: \"{}\"", sha256(body.as_bytes()))),
            None => Reply::status(401),
        });
    };
    publish(OLD, "zip");
    let ann = with_login(&site, "Bearer ann");
    WHEEL.assert_installs(&ann, OLD);
    wait_until_idle(&site.node);
    let keep =
        json!({ "name": "pypi:a@1.0", "forever": true, "files": [{ "path": WHEEL.path() }] });
    let body = json!({ "host": ann.host, "keeps": [keep] }).to_string();
    let mut admin = Client::connect(site.node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/keeps", &[], Some(body.as_bytes())).unwrap().status,
        200
    );
    publish(NEW, "octet-stream");
    for _ in 0..2 {
        assert_eq!(WHEEL.pull(&ann)[1], OLD);
        WHEEL.assert_installs(&with_login(&site, "Bearer bob"), NEW);
    }
    let _login = give_route_a_login(&mut site);
    let ann = with_login(&site, "Bearer ann");
    assert_eq!(WHEEL.pull(&ann)[1], OLD);
    service.decides(WHEEL.file, |_| Reply::status(401));
    assert_eq!(ann.get(&WHEEL.path()).unwrap().status, 401);
}
