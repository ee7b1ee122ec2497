//! The node in front of a real application with a login: Jupyter Server, which serves the files and the login of JupyterLab.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::Command;
use std::time::{Duration, SystemTime};

use straightway_testing::Process;
use tempfile::TempDir;

use crate::clients::are_there;
use crate::process::{Answer, Node, body_of};
use crate::support::Addresses;

const PASSWORD: &str = "s3cret";
/// The site as the browser knows it. The tests' client names the host `node`.
const SITE: &str = "http://node";

/// Jupyter, and a node in front of it.
struct Site {
    node: Node,
    _jupyter: Process,
    _addresses: Addresses,
    dir: TempDir,
}

impl Site {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let addresses = Addresses::hold();
        let files = dir.path().join("files");
        let log = dir.path().join("jupyter.log");
        fs::create_dir(&files).unwrap();
        let mut command = Command::new("jupyter-server");
        command.current_dir(&files).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command.env("HOME", dir.path()).env("JUPYTER_TOKEN", PASSWORD);
        command.args(["--ip=127.0.0.1", &format!("--port={}", addresses.data.port())]);
        command.args(["--port-retries=0", "--allow-root", "--ServerApp.local_hostnames=node"]);
        let jupyter = Process::listening(&mut command, addresses.data, &log);
        let origin = format!("http://{}", addresses.data);
        let arguments = ["--size", "64MiB", "--origin", &origin, "--host-header", "client"];
        let node = Node::start(&dir.path().join("node.cache"), &arguments);
        Self { node, _jupyter: jupyter, _addresses: addresses, dir }
    }

    /// Gives the user a file. It is a year old, so a cache would guess a long lifetime for it.
    fn put_file(&self, name: &str, bytes: &[u8]) {
        let mut file = File::create(self.dir.path().join("files").join(name)).unwrap();
        file.write_all(bytes).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_hours(365 * 24)).unwrap();
    }

    /// Sends a request as a script on one of the site's pages does.
    fn request(&self, method: &str, path: &str, cookie: &str, form: Option<&str>) -> Answer {
        let mut headers = vec![("origin", SITE), ("referer", SITE)];
        headers.extend((!cookie.is_empty()).then_some(("cookie", cookie)));
        headers.extend(form.map(|_| ("content-type", "application/x-www-form-urlencoded")));
        self.node.client().request(method, path, &headers, form.map(str::as_bytes)).unwrap()
    }

    /// Fills in the login form, and returns the browser's `Cookie` field after that.
    fn log_in(&self) -> String {
        let page = self.request("GET", "/login", "", None);
        let xsrf = cookies(&page).remove("_xsrf").unwrap_or_else(|| panic!("{page:?}"));
        let form = format!("_xsrf={xsrf}&password={PASSWORD}");
        let answer = self.request("POST", "/login", &format!("_xsrf={xsrf}"), Some(&form));
        assert_eq!(answer.status, 302, "{answer:?}");
        let (name, value) = cookies(&answer).pop_last().expect("the cookie of the session");
        format!("_xsrf={xsrf}; {name}={value}")
    }
}

/// The cookies that a response sets.
fn cookies(answer: &Answer) -> BTreeMap<&str, &str> {
    let set = answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("set-cookie"));
    set.filter_map(|(_, value)| value.split(';').next()?.split_once('=')).collect()
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn jupyter_gives_a_file_only_to_the_user_who_logged_in() {
    if !are_there(&["jupyter-server"]) {
        return;
    }
    let site = Site::start();
    let notes = "the notes of one user";
    site.put_file("notes.txt", notes.as_bytes());
    let cookie = site.log_in();
    let (xsrf, session) = cookie.split_once("; ").expect("two cookies");
    let wrong = format!("{xsrf}; {}=wrong", session.split_once('=').expect("a name").0);
    // The API refuses a request whose `Origin` is not its `Host`, so it needs `--host-header client`.
    for path in ["/api/contents/notes.txt", "/files/notes.txt"] {
        // The second round would meet what the first one has stored.
        for _ in 0..2 {
            for (cookie, is_user) in [(&*cookie, true), ("", false), (&*wrong, false)] {
                let answer = site.request("GET", path, cookie, None);
                let about = format!("{path} with {cookie:?}: {:?}", answer.headers);
                let has_notes = String::from_utf8_lossy(&answer.body).contains(notes);
                assert_eq!((answer.status == 200, has_notes), (is_user, is_user), "{about}");
                assert!(is_user || matches!(answer.status, 302 | 403), "{about}");
            }
        }
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn jupyter_gives_a_slow_client_a_large_file_whole() {
    if !are_there(&["jupyter-server"]) {
        return;
    }
    let site = Site::start();
    let cookie = site.log_in();
    // The first fits into the cache, and the second is larger than all of it.
    for (name, len) in [("small.bin", 12 << 20), ("large.bin", 96 << 20)] {
        let file = body_of(name, 0, len);
        let path = format!("/files/{name}");
        site.put_file(name, &file);
        let mut slow = site.node.client();
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: node\r\norigin: {SITE}\r\nreferer: {SITE}\r\ncookie: {cookie}\r\n\r\n"
        );
        slow.stream.get_mut().write_all(request.as_bytes()).unwrap();
        assert_eq!(slow.head().unwrap().status, 200, "{name}");
        let mut got = vec![0; len];
        // Before each half, the slow client reads nothing for as long as another one takes for the whole file.
        for half in got.chunks_mut(len / 2) {
            assert!(site.request("GET", &path, &cookie, None).body == file, "{name}: the fast one");
            slow.stream.read_exact(half).unwrap();
        }
        assert!(got == file, "{name}: the slow one");
    }
}
