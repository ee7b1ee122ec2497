//! A login that a service has refused a package does not get its files in the next outage.
use serde_json::json;
use straightway_mirrors::Sha256;
use straightway_testing::http::Client;

use crate::origins::pulls::Puller;
use crate::origins::site::{Site, wait_until_idle};
use crate::origins::{Origin, Reply};

const BOB: &str = "Bearer bob";
const ANN: &str = "Bearer ann";
const CONTENT: &str = "content";

/// The paths of a package, in which `NAME` and `VERSION` stand for its name and version.
#[derive(Clone, Copy)]
struct Layout {
    kind: &'static str,
    page: &'static str,
    file: &'static str,
}

const NPM: Layout = Layout { kind: "npm", page: "@a/NAME", file: "@a/NAME/-/NAME-VERSION.tgz" };
const PYPI: Layout =
    Layout { kind: "pypi", page: "simple/NAME/", file: "files/VERSION/NAME-VERSION.tar.gz" };
const OTHERS: [Layout; 2] = [
    Layout { kind: "go", page: "a.example/NAME/@v/list", file: "a.example/NAME/@v/vVERSION.zip" },
    Layout {
        kind: "maven",
        page: "org/NAME/maven-metadata.xml",
        file: "org/NAME/VERSION/NAME-VERSION.jar",
    },
];

struct Setup {
    layout: Layout,
    service: Origin,
    site: Site,
}

impl Setup {
    fn start(layout: Layout) -> Self {
        let service = Origin::start();
        let route =
            format!("[[route]]\nmirror = '{}'\norigin = '{}'\n", layout.kind, service.url());
        let setup = Self { layout, service, site: Site::connected(&route) };
        setup.refuse(401, "none");
        setup
    }

    /// Answers `status` to Bob for the paths with `part`.
    fn refuse(&self, status: u16, part: &'static str) {
        let Layout { kind, page, file } = self.layout;
        let url = self.service.url();
        self.service.otherwise(move |asked| {
            let path = asked.target[1..].replace("%2f", "/");
            match asked.field("authorization") {
                None => return Reply::status(401),
                Some(BOB) if path.contains(part) => return Reply::status(status),
                Some(_) => {}
            }
            let name = if path.contains("library") { "library" } else { "lib" };
            let file = |version| fill(file, name, version);
            if ["1.0.0", "2.0.0"].map(file).contains(&path) {
                return Reply::ok(CONTENT).with("etag: \"1\"");
            }
            let link = format!("{url}/{}", file("1.0.0"));
            if path != fill(page, name, "") {
                Reply::status(404)
            } else if kind == "npm" {
                let versions = json!({ "1.0.0": { "dist": { "tarball": link } } });
                Reply::ok(json!({ "versions": versions }).to_string())
            } else {
                let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(CONTENT));
                Reply::ok(format!("<a href=\"{link}#sha256={digest}\">a</a>"))
            }
        });
    }

    fn status(&self, login: &'static str, path: &str) -> u16 {
        let client = Puller { login: Some(login), ..self.site.client() };
        client.get(&format!("/{}/{path}", self.layout.kind)).unwrap().status
    }

    /// Whether Bob gets the refused package, whether he gets another one, and whether Ann gets the refused one.
    fn served(&self) -> [bool; 3] {
        [(BOB, "lib"), (BOB, "library"), (ANN, "lib")]
            .map(|(login, name)| self.status(login, &fill(self.layout.file, name, "1.0.0")) == 200)
    }

    fn expire(&self) {
        // A purge drops the responses that are still being stored.
        wait_until_idle(&self.site.node);
        self.site.run(&["purge", "--all", "--soft", "--yes"]);
    }

    fn served_in_outage(&self) -> [bool; 3] {
        self.service.otherwise(|_| Reply::status(503));
        self.served()
    }
}

fn fill(path: &str, name: &str, version: &str) -> String {
    path.replace("NAME", name).replace("VERSION", version)
}

#[test]
fn a_refused_page_takes_the_files_of_that_package_from_that_login() {
    for layout in [NPM, PYPI].into_iter().chain(OTHERS) {
        let setup = Setup::start(layout);
        let page = fill(layout.page, "lib", "");
        for status in [401, 403] {
            assert_eq!(setup.status(BOB, &page), 200);
            assert_eq!(setup.served(), [true; 3], "{}", layout.kind);
            setup.expire();
            assert_eq!(setup.served_in_outage(), [true; 3], "{}", layout.kind);
            setup.refuse(status, "lib");
            assert_eq!(setup.status(BOB, &page), status);
            assert_eq!(setup.served_in_outage(), [false, true, true], "{}", layout.kind);
            setup.refuse(status, "none");
        }
    }
}

#[test]
fn a_file_that_no_stored_page_lists_goes_too() {
    for layout in [NPM, PYPI] {
        let setup = Setup::start(layout);
        let unlisted = fill(layout.file, "lib", "2.0.0");
        assert_eq!(setup.status(BOB, &unlisted), 200);
        setup.expire();
        setup.refuse(403, "lib");
        assert_eq!(setup.status(BOB, &fill(layout.page, "lib", "")), 403);
        setup.service.otherwise(|_| Reply::status(503));
        assert_ne!(setup.status(BOB, &unlisted), 200, "{}", layout.kind);
    }
}

#[test]
fn a_refused_file_takes_the_others_unless_only_its_version_may_be_blocked() {
    for layout in [NPM, PYPI] {
        for (status, is_served) in [(403, true), (401, false)] {
            let setup = Setup::start(layout);
            let blocked = fill(layout.file, "lib", "2.0.0");
            assert_eq!((setup.status(BOB, &blocked), setup.served()), (200, [true; 3]));
            setup.expire();
            setup.refuse(status, "2.0.0");
            assert_eq!(setup.status(BOB, &blocked), status);
            assert_eq!(setup.served_in_outage(), [is_served, true, true], "{}", layout.kind);
        }
    }
}

#[test]
fn the_document_of_a_blocked_version_takes_no_other_version() {
    let setup = Setup::start(NPM);
    let answer_to_logins = |status| {
        setup.service.decides("/@a/lib/2.0.0", move |asked| {
            Reply::status(if asked.field("authorization").is_some() { status } else { 401 })
        });
    };
    answer_to_logins(200);
    assert_eq!((setup.status(BOB, "@a/lib/2.0.0"), setup.served()), (200, [true; 3]));
    setup.expire();
    answer_to_logins(403);
    assert_eq!(setup.status(BOB, "@a/lib/2.0.0"), 403);
    assert_eq!(setup.served_in_outage(), [true; 3]);
}

#[test]
fn a_kept_file_stays_refused_after_a_restart_until_the_login_is_accepted_again() {
    for (layout, name) in [(NPM, "npm:@a/lib@1.0.0"), (PYPI, "pypi:lib@1.0.0")] {
        let mut setup = Setup::start(layout);
        let page = fill(layout.page, "lib", "");
        assert_eq!((setup.status(BOB, &page), setup.served()), (200, [true; 3]));
        let path = format!("/{}/{}", layout.kind, fill(layout.file, "lib", "1.0.0"));
        let keep = json!({ "name": name, "forever": true, "files": [{ "path": path }] });
        let body = json!({ "host": setup.site.client().host, "keeps": [keep] }).to_string();
        let mut admin = Client::connect(setup.site.node.admin).unwrap();
        let answer = admin.request("POST", "/api/keeps", &[], Some(body.as_bytes())).unwrap();
        assert_eq!(answer.status, 200);
        setup.expire();
        setup.refuse(401, "lib");
        assert_eq!(setup.status(BOB, &page), 401);
        setup.site.restart();
        assert_eq!(setup.served_in_outage(), [false, true, true], "{}", layout.kind);
        setup.refuse(401, "none");
        assert_eq!(setup.served(), [true; 3]);
        setup.site.restart();
        setup.expire();
        assert_eq!(setup.served_in_outage(), [true; 3], "{}", layout.kind);
    }
}
