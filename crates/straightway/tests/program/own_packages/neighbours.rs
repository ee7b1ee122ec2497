//! A route does not serve the own versions of a mirror with the same origin and fewer readers.
use std::sync::{Arc, Barrier, Once};
use std::{fs, thread};

use straightway_testing::http::Client;

use super::archives::{tarball, wheel};
use super::site::{Site, TOKENS};
use crate::origins::{Origin, Reply};
use crate::own_names::built_image;
use crate::support::pattern;

const TARBALL: &str = "@acme/ui/-/ui-1.0.0.tgz";
const WHEEL: &str = "packages/acme_tools-1.0-py3-none-any.whl";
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

#[test]
fn a_request_that_outlasts_a_first_publication_gets_no_own_tag() {
    let gate = Arc::new(Barrier::new(2));
    let service = Origin::answering({
        let gate = gate.clone();
        let first = Once::new();
        move |asked| {
            if asked.target.ends_with("/tags/list") {
                // It holds the request from before the import until after it.
                first.call_once(|| {
                    gate.wait();
                    gate.wait();
                });
            }
            Reply::status(503)
        }
    });
    let site = Site::in_front_of(service, TOKENS);
    let route = format!("[[route]]\nmirror = 'docker'\norigin = '{}'", site.service.url());
    site.edit_settings(|_| {
        format!(
            "{TOKENS}{route}\nhost = 'open.example'
            {route}\nhost = '127.0.0.1'\nallow_clients = ['127.0.0.1']\nown_names = ['org/acme']"
        )
    });
    let list = |host: &str| {
        let url = format!("http://{host}/v2/org/acme/tags/list");
        Client::connect(site.node.data).unwrap().get(&url).unwrap()
    };
    fs::write(site.folder.path().join("image.tar"), built_image().1).unwrap();
    let answer = thread::scope(|scope| {
        let listing = scope.spawn(|| list("open.example"));
        gate.wait();
        let published = site.run(&["import", "image.tar"]);
        gate.wait();
        published.unwrap();
        listing.join().unwrap()
    });
    assert!(list("127.0.0.1").text().contains("latest"));
    assert!(!answer.text().contains("latest"), "{}", answer.text());
}
