//! A route does not serve the own versions of a mirror with the same origin and fewer readers.
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{fs, thread};

use data_encoding::{BASE64, HEXLOWER};
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest as _, Sha256, Sha512};
use straightway_testing::http::{Answer, Client};

use super::archives::{tarball, wheel};
use super::site::{Site, TOKENS};
use crate::origins::{Asked, Origin, Reply};
use crate::own_names::built_image;
use crate::support::pattern;

const TARBALL: &str = "@acme/ui/-/ui-1.0.0.tgz";
const WHEEL: &str = "packages/acme_tools-1.0-py3-none-any.whl";
const WAIT_LIMIT: Duration = Duration::from_mins(1);
const WEIGHTS: &str = "acme/model/resolve/main/weights";

/// Gives the site a private mirror of each kind, with `before` and `after` around them. `URL` stands for the service.
fn configure(site: &Site, before: &str, after: &str) -> String {
    let tokens = TOKENS.replace("'/secret/'", "['/pypi/', '/npm/', '/huggingface/']");
    let settings = format!(
        "{tokens}{before}
        [[route]]\nmirror = 'pypi'\norigin = 'URL/python/simple/'\nown_names = ['acme-*']
        [[route]]\nmirror = 'npm'\norigin = 'URL/node/'\nown_names = ['@acme/*']
        [[route]]\nmirror = 'huggingface'\norigin = 'URL/hub/'\n{after}"
    );
    site.edit_settings(|_| settings.replace("URL", &site.service.url()))
}

fn import(site: &Site, (name, bytes): (String, Vec<u8>), flags: &[&str]) {
    fs::write(site.folder.path().join(&name), bytes).unwrap();
    site.run(&[&["import", &name], flags].concat()).unwrap();
}

fn import_model(site: &Site, content: &[u8]) {
    fs::create_dir_all(site.folder.path().join("model")).unwrap();
    fs::write(site.folder.path().join("model/weights"), content).unwrap();
    site.run(&["import", "model", "--as", "huggingface:acme/model", "--keep", "forever"]).unwrap();
}

fn status(site: &Site, method: &str, path: &str, headers: &[(&str, &str)]) -> u16 {
    site.node.client().request(method, path, headers, None).unwrap().status
}

#[test]
fn an_open_route_serves_nothing_that_was_published_at_a_private_one() {
    let open = "
        [[route]]\nmirror = 'pypi'\npath = '/open/pypi/'\norigin = 'URL/python/simple/'
        [[route]]\nmirror = 'npm'\npath = '/open/npm/'\norigin = 'URL/node/'
        [[route]]\nmirror = 'huggingface'\npath = '/open/huggingface/'\norigin = 'URL/hub/'
        [[route]]\nmirror = 'npm'\npath = '/above/'\norigin = 'URL'
        [[route]]\npath = '/raw/'\norigin = 'URL/'\n";
    let site = Site::start(TOKENS);
    assert!(!configure(&site, "", "").contains("has the origin of"));
    import(&site, tarball("@acme/ui", "1.0.0", b""), &[]);
    import(&site, wheel("acme-tools", "1.0", "py3-none-any", b""), &[]);
    import_model(&site, &pattern(1, 1000));
    for (before, after) in [("", open), (open, "")] {
        let warning = r#""/open/npm/" has the origin of "/npm/""#;
        assert!(configure(&site, before, after).contains(warning));
        assert!(site.run(&["check"]).unwrap().contains(warning));
        for path in [
            &format!("/npm/{TARBALL}"),
            "/npm/@acme%2fui",
            "/npm/@acme/ui/1.0.0",
            &format!("/pypi/{WHEEL}"),
            "/pypi/simple/acme-tools/",
            &format!("/huggingface/{WEIGHTS}"),
            "/huggingface/api/models/acme/model",
            "/huggingface/api/models/acme/model/tree/main",
            "/huggingface/api/models/acme/model/auth-check",
        ] {
            assert_eq!(status(&site, "GET", path, &[("authorization", "Bearer reader")]), 200);
            for (method, headers) in
                [("GET", &[][..]), ("HEAD", &[]), ("GET", &[("range", "bytes=0-9")])]
            {
                assert_eq!(status(&site, method, &format!("/open{path}"), headers), 404, "{path}");
            }
        }
        for path in [
            format!("/raw/node/{TARBALL}"),
            format!("/raw/python/{WHEEL}"),
            format!("/above/node/{TARBALL}"),
        ] {
            assert_eq!(site.get(&path).status, 404, "{path}");
        }
        site.run(&["export", "--kept", "-o", "backup.tar"]).unwrap();
        site.run(&["import", "backup.tar"]).unwrap();
        for path in [format!("/open/npm/{TARBALL}"), format!("/open/huggingface/{WEIGHTS}")] {
            assert_eq!(site.get(&path).status, 404, "the backup has opened {path}");
        }
    }
    assert_eq!(site.service.count(|asked| asked.target.contains("acme")), 0);
    site.get("/open/npm/public");
    assert_eq!(site.service.asked("/node/public").len(), 1);
}

#[test]
fn each_version_has_the_readers_of_its_own_route() {
    let site = Site::start(TOKENS);
    let route = |host: &str, more: &str| {
        format!(
            "[[route]]\nmirror = 'pypi'\nhost = '{host}'\norigin = '{}'\nown_names = ['acme-*']\n{more}\n",
            site.service.url()
        )
    };
    let open = route("open.example", "");
    let closed = route("127.0.0.1", "allow_clients = ['127.0.0.1']");
    let version = |version| wheel("acme-tools", version, "py3-none-any", b"");
    site.edit_settings(|_| format!("{TOKENS}{open}"));
    import(&site, version("1.0"), &["--route", "open.example/pypi/"]);
    site.edit_settings(|_| format!("{TOKENS}{open}{closed}"));
    import(&site, version("2.0"), &[]);
    let mut client = Client::connect(site.node.data).unwrap();
    for (host, expected) in [("127.0.0.1", [true, true]), ("open.example", [true, false])] {
        let mut get = |path: &str| client.get(&format!("http://{host}/pypi/{path}")).unwrap();
        let page = get("simple/acme-tools/");
        let files = ["1.0", "2.0"].map(|version| WHEEL.replace("1.0", version));
        assert_eq!(files.clone().map(|file| page.text().contains(&file)), expected, "{host}");
        assert_eq!(files.map(|file| get(&file).status == 200), expected, "{host}");
    }
}

#[test]
fn an_open_route_at_the_former_path_of_a_private_one_serves_none_of_its_names() {
    let site = Site::start(TOKENS);
    configure(&site, "", "");
    import(&site, tarball("@acme/ui", "1.0.0", b""), &[]);
    let open = format!("[[route]]\nmirror = 'npm'\norigin = '{}/node/'\n", site.service.url());
    site.edit_settings(|settings| {
        let moved = settings.replace("mirror = 'npm'", "mirror = 'npm'\npath = '/team/'");
        moved.replace("'/npm/'", "'/team/'") + &open
    });
    for path in [TARBALL, "@acme%2fui"] {
        assert_eq!(site.get(&format!("/npm/{path}")).status, 404);
        let reader = [("authorization", "Bearer reader")];
        assert_eq!(status(&site, "GET", &format!("/team/{path}"), &reader), 200);
    }
}

/// A service that can hold back an answer.
struct SlowService {
    site: Site,
    arrival: Receiver<()>,
    /// What the next request waits for.
    hold: Arc<Mutex<Option<Receiver<()>>>>,
}

impl SlowService {
    fn start(reply: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Self {
        let (arrived, arrival) = channel();
        let hold = Arc::new(Mutex::new(None::<Receiver<()>>));
        let next = hold.clone();
        let service = Origin::answering(move |asked| {
            // The node may send several requests at once, so the lock makes the others wait too.
            let mut next = next.lock();
            if let Some(released) = next.take() {
                arrived.send(()).unwrap();
                released.recv_timeout(WAIT_LIMIT).unwrap();
            }
            drop(next);
            reply(asked)
        });
        Self { site: Site::in_front_of(service, TOKENS), arrival, hold }
    }

    /// Returns the answer to a request for `url` that is at the service while `publish` runs.
    fn get_during(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        publish: impl FnOnce(&Site),
    ) -> Answer {
        let address = self.site.node.data;
        let (release, released) = channel();
        *self.hold.lock() = Some(released);
        thread::scope(|scope| {
            let request = scope.spawn(|| {
                Client::connect(address).unwrap().request("GET", url, headers, None).unwrap()
            });
            self.arrival.recv_timeout(WAIT_LIMIT).unwrap();
            publish(&self.site);
            release.send(()).unwrap();
            request.join().unwrap()
        })
    }
}

#[test]
fn a_request_that_outlasts_a_first_publication_gets_no_own_tag() {
    let slow = SlowService::start(|_| Reply::status(503));
    let site = &slow.site;
    let route = format!("[[route]]\nmirror = 'docker'\norigin = '{}'", site.service.url());
    site.edit_settings(|_| {
        format!(
            "{TOKENS}{route}\nhost = 'open.example'
            {route}\nhost = '127.0.0.1'\nallow_clients = ['127.0.0.1']\nown_names = ['org/acme']"
        )
    });
    let bundle = ("image.tar".to_owned(), built_image().1);
    let path = "/v2/org/acme/tags/list";
    let answer = slow
        .get_during(&format!("http://open.example{path}"), &[], |site| import(site, bundle, &[]));
    assert!(site.get(&format!("http://127.0.0.1{path}")).text().contains("latest"));
    assert!(!answer.text().contains("latest"), "{}", answer.text());
}

#[test]
fn a_late_answer_of_the_hub_replaces_no_file_of_a_hidden_model() {
    let weights = pattern(1, 1000);
    let twin = Site::start(TOKENS);
    configure(&twin, "", "");
    import_model(&twin, &weights);
    let commit = twin
        .get_as("reader", &format!("/huggingface/{WEIGHTS}"))
        .header("x-repo-commit")
        .unwrap()
        .to_owned();
    let path = format!("/huggingface/{}", WEIGHTS.replace("main", &commit));
    let slow = SlowService::start(move |_| {
        let digest = HEXLOWER.encode(&Sha256::digest("other"));
        Reply::ok("other")
            .with(format!("x-repo-commit: {commit}"))
            .with(format!("etag: \"{digest}\""))
    });
    let open =
        "[[route]]\nmirror = 'huggingface'\npath = '/open/huggingface/'\norigin = 'URL/hub/'";
    configure(&slow.site, "", open);
    let answer = slow.get_during(&format!("/open{path}"), &[], |site| import_model(site, &weights));
    assert_ne!(answer.body, weights);
    assert_eq!(slow.site.get_as("reader", &path).body, weights);
}

#[test]
fn a_range_that_outlasts_a_first_publication_gets_no_length() {
    let slow = SlowService::start(|_| Reply::status(503));
    let open = "[[route]]\nmirror = 'pypi'\npath = '/open/pypi/'\norigin = 'URL/python/simple/'";
    configure(&slow.site, "", open);
    let file = wheel("acme-tools", "1.0", "py3-none-any", b"");
    let range = [("range", "bytes=1000000-1000001")];
    let answer =
        slow.get_during(&format!("/open/pypi/{WHEEL}"), &range, |site| import(site, file, &[]));
    assert_eq!((answer.status, answer.header("content-range")), (404, None));
}

#[test]
fn a_download_that_resumes_after_wrong_bytes_gets_no_length_of_a_hidden_file() {
    let slow = SlowService::start(|asked| {
        if asked.target.ends_with(TARBALL) {
            return Reply::ok(pattern(1, 1 << 20));
        }
        let dist = json!({
            "tarball": format!("http://{}/node/{TARBALL}", asked.field("host").unwrap()),
            "integrity": format!("sha512-{}", BASE64.encode(&Sha512::digest("right"))),
        });
        let page = json!({ "name": "@acme/ui", "versions": { "1.0.0": { "dist": dist } } });
        Reply::ok(page.to_string()).with("content-type: application/json")
    });
    configure(
        &slow.site,
        "",
        "[[route]]\nmirror = 'npm'\npath = '/open/npm/'\norigin = 'URL/node/'",
    );
    let path = format!("/open/npm/{TARBALL}");
    assert_eq!(slow.site.get("/open/npm/@acme%2fui").status, 200);
    assert!(slow.site.node.client().get(&path).is_err());
    let file = tarball("@acme/ui", "1.0.0", b"");
    let range = format!("bytes={}-", file.1.len());
    let answer = slow.get_during(&path, &[("range", &range)], |site| import(site, file, &[]));
    assert_eq!(answer.header("content-range"), None);
}
