//! What must hold for any bytes from outside. Each check panics if it does not.
//!
//! The tests beside this file and the libFuzzer targets in `fuzz/node` both call these functions, so they use only the public API.
#![allow(unreachable_pub, dead_code, reason = "each fuzz target uses one check of this module")]
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use straightway::config::options::{MoreOptions, ServeOptions};
use straightway::config::settings::{
    MoreSettings, NodeSettings, RouteSettings, Secret, TokenAccess, TokenSettings,
};
use straightway::http::{digest, key};
use straightway::node::Node;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A node that is silent for this long hangs.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The content of private objects and files, and a part of one name among them. No input holds it.
const SECRET: &str = "q7Zk2vXw9Lp4";
/// No input holds this token either.
const ADMIN: &str = "authorization: Bearer Hn3bT8yRc5Wd\r\n";

/// A request target: its key is within the limits, and the encoded key names the same key.
pub fn key(bytes: &[u8]) {
    let target = String::from_utf8_lossy(bytes);
    let (path, query) =
        target.split_once('?').map_or((&*target, None), |(path, query)| (path, Some(query)));
    let Ok(key) = key::from_target(path, query) else { return };
    assert!((1..=key::MAX_KEY_BYTES).contains(&key.len()) && !key.contains('\0'), "{key:?}");
    let encoded = format!("/{}", utf8_percent_encode(&key, NON_ALPHANUMERIC));
    assert_eq!(key::from_target(&encoded, None), Ok(key));
}

/// The value of a digest field: a digest that is read from it is read again as the node writes it, and hides no other field.
pub fn digest(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else { return };
    let written = |sum: &[u8; 32]| HeaderValue::try_from(digest::format(sum)).unwrap();
    for name in [digest::REPR_DIGEST, digest::CONTENT_DIGEST, HeaderName::from_static("digest")] {
        let mut headers = HeaderMap::from_iter([(name.clone(), value.clone())]);
        let Ok(mut sums) = digest::announced(&headers) else { continue };
        let again = sums.iter().map(|sum| (name.clone(), written(sum))).collect();
        assert_eq!(digest::announced(&again).as_ref(), Ok(&sums));
        headers.append(name, written(&[7; 32]));
        sums.push([7; 32]);
        assert_eq!(digest::announced(&headers), Ok(sums));
    }
}

/// A configuration file: if it is accepted, it means the same after it was printed and read again. No node is started with it.
pub fn settings(bytes: &[u8]) {
    // Keys with "file" in their names would open any path of the machine. UTF-16 and escapes can spell them too.
    let narrow: Vec<u8> = bytes.iter().copied().filter(|byte| *byte != 0).collect();
    if ["file", "\\u", "\\U", "\\x"].iter().any(|word| holds(&narrow, word)) {
        return;
    }
    let read = |bytes: &[u8]| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let path = Some(file.path());
        Some((ServeOptions::from_file(path).ok()?, MoreOptions::from_file(path).ok()?))
    };
    let Some((options, more)) = read(bytes) else { return };
    if options.settings().is_ok() && more.settings().is_ok() {
        let printed = toml::to_string(&options).unwrap() + &toml::to_string(&more).unwrap();
        assert_eq!(read(printed.as_bytes()), Some((options, more)), "{printed}");
    }
}

/// A node with private objects, a folder with a private part behind `/files`, and a scripted origin behind `/origin/`.
pub struct Site {
    node: Node,
    /// What the origin sends for any request, before it closes the connection.
    script: Arc<Mutex<Vec<u8>>>,
    /// Makes the URL of each scripted response a new one.
    responses: AtomicU64,
    runtime: Runtime,
    _dir: TempDir,
}

impl Site {
    /// Starts the node and its origin on free ports of the loopback address.
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("files");
        std::fs::create_dir_all(files.join("secret")).unwrap();
        std::fs::write(files.join("secret/plan"), SECRET).unwrap();
        std::fs::write(files.join("open"), "open").unwrap();
        std::fs::write(dir.path().join("outside"), SECRET).unwrap();
        let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok";
        let script = Arc::new(Mutex::new(response.to_vec()));
        let route = |path: &str, origin: &str| {
            let mut route = RouteSettings::new(vec![origin.parse().unwrap()]);
            route.path = path.into();
            route
        };
        let mut more = MoreSettings::default();
        let origin = format!("http://{}", start_origin(script.clone()));
        more.routes = vec![route("/files", files.to_str().unwrap()), route("/origin/", &origin)];
        more.private = ["/private/", "/files/secret/"].map(|path| path.parse().unwrap()).into();
        let mut writer = TokenSettings::new(Secret::new("writer"), TokenAccess::Write);
        writer.paths.push("/open/".parse().unwrap());
        more.tokens.push(writer);
        let free = SocketAddr::from(([127, 0, 0, 1], 0));
        let settings = NodeSettings {
            listen: vec![free],
            admin: free,
            cache: dir.path().join("node.cache"),
            data_dir: dir.path().join("node.data"),
            size: 64 << 20,
            workers: 1,
            token: ADMIN.trim_end().rsplit(' ').next().map(Secret::new),
            ..NodeSettings::default()
        };
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let node = runtime.block_on(Node::start_with(settings, more)).unwrap();
        let site = Self { node, script, responses: AtomicU64::new(0), runtime, _dir: dir };
        for path in ["/private/plan", &format!("/private/{SECRET}")] {
            let answer = site.ask("PUT", path.as_bytes(), ADMIN, SECRET);
            assert!(answer.starts_with(b"HTTP/1.1 201"), "{}", answer.escape_ascii());
        }
        site
    }

    /// Stops the node, which fails if its cache is no longer in order.
    pub fn stop(self) {
        self.runtime.block_on(self.node.stop()).unwrap();
    }

    /// A request target: without a token for them, it neither reads, lists nor changes private objects and files.
    pub fn rights(&self, target: &[u8]) {
        let writer = "authorization: Bearer writer\r\n";
        for (method, fields, body) in [
            ("GET", "", ""),
            ("GET", writer, ""),
            ("PROPFIND", "depth: 1\r\n", ""),
            ("PROPFIND", &format!("depth: 1\r\n{writer}"), ""),
            ("DELETE", writer, ""),
            ("PUT", writer, "changed"),
        ] {
            let answer = self.ask(method, target, fields, body);
            assert!(!holds(&answer, SECRET), "{method} {fields:?}: {}", answer.escape_ascii());
        }
        self.check_private_object();
    }

    /// All bytes of a connection: the node ends it, reveals and changes nothing private, and goes on serving.
    pub fn request(&self, bytes: &[u8]) {
        let mut stream = self.connect();
        // The node may close the connection before it has read everything.
        drop(stream.write_all(bytes));
        // A node takes the end of the input for a client that has left, so it gets a moment to answer. This wait decides only how much of
        // the node an input reaches, not whether the check passes.
        stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let mut answer = Vec::new();
        drop(stream.read_to_end(&mut answer));
        drop(stream.shutdown(Shutdown::Write));
        answer.extend(read_all(stream));
        assert!(!holds(&answer, SECRET), "{}", answer.escape_ascii());
        self.check_private_object();
    }

    /// All bytes that an origin sends: the client gets one response with one framing, on a miss and on the request after it.
    pub fn response(&self, bytes: &[u8]) {
        bytes.clone_into(&mut self.script.lock().unwrap());
        let target = format!("/origin/{}", self.responses.fetch_add(1, Ordering::Relaxed));
        for _ in 0..2 {
            check_framing(&self.ask("GET", target.as_bytes(), "", ""), bytes);
        }
        self.check_private_object();
    }

    fn check_private_object(&self) {
        let answer = self.ask("GET", b"/private/plan", ADMIN, "");
        assert!(answer.ends_with(SECRET.as_bytes()), "{}", answer.escape_ascii());
    }

    /// Sends one request on a connection of its own, and returns all that the node sends.
    fn ask(&self, method: &str, target: &[u8], fields: &str, body: &str) -> Vec<u8> {
        // A target that ended the line could leave the node waiting for the rest of another request.
        let target: Vec<u8> =
            target.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect();
        let length = match body.len() {
            0 => String::new(),
            len => format!("content-length: {len}\r\n"),
        };
        let rest = format!(
            " HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{fields}{length}\r\n{body}"
        );
        let mut stream = self.connect();
        stream.write_all(&[method.as_bytes(), b" ", &target, rest.as_bytes()].concat()).unwrap();
        read_all(stream)
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(self.node.ready().data[0]).unwrap()
    }
}

/// Starts a server that answers each request head with the script. It ends with the process.
fn start_origin(script: Arc<Mutex<Vec<u8>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let script = script.clone();
            std::thread::spawn(move || {
                let lines = BufReader::new(&stream).split(b'\n').map_while(Result::ok);
                lines.take_while(|line| line != b"\r").for_each(drop);
                let response = script.lock().unwrap().clone();
                drop((&stream).write_all(&response));
            });
        }
    });
    address
}

/// Checks the bytes that a client got for a `GET`. The response may break off, because the origin's may.
fn check_framing(answer: &[u8], from_origin: &[u8]) {
    let about = answer.escape_ascii();
    let Some(end) = answer.windows(4).position(|four| four == b"\r\n\r\n") else { return };
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
    let body = &answer[end + 4..];
    let status = head.strip_prefix("http/1.1 ").unwrap_or_else(|| panic!("{about}"));
    if status.starts_with('1') {
        assert!(!status.starts_with("101"), "the client asked for no upgrade: {about}");
        return check_framing(body, from_origin);
    }
    let values = |name| head.split("\r\n").filter_map(move |line| line.strip_prefix(name));
    let framings = values("content-length:").chain(values("transfer-encoding:")).count();
    assert!(framings <= 1, "{about}");
    assert!(
        body.is_empty() || !(status.starts_with("204") || status.starts_with("304")),
        "{about}"
    );
    let Some(length) = values("content-length:").next() else { return };
    let length: u64 = length.trim().parse().unwrap_or_else(|_| panic!("{about}"));
    assert!(body.len() as u64 <= length, "{about}");
    if status.starts_with("200") {
        // In their order, because the origin may have sent them in chunks.
        let mut sent = from_origin.iter();
        assert!(body.iter().all(|byte| sent.any(|other| other == byte)), "other bytes: {about}");
    }
}

/// Reads until the node closes the connection.
fn read_all(mut stream: TcpStream) -> Vec<u8> {
    drop(stream.set_read_timeout(Some(TIMEOUT)));
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        let hangs = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
        assert!(!hangs, "the node hangs after {}", answer.escape_ascii());
    }
    answer
}

fn holds(bytes: &[u8], word: &str) -> bool {
    bytes.windows(word.len()).any(|window| window == word.as_bytes())
}
