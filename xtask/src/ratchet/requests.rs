//! The counted requests, their clients and their origin.
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use straightway_testing::http::{Client, field, read_head};
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::{PATIENCE, Process, random_bytes};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// One kind of request.
#[derive(Debug)]
pub(super) struct RequestCase {
    pub(super) name: &'static str,
    kind: Kind,
    body_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Hit,
    TlsHit,
    MirrorHit,
    /// A hit that no thread remembers, as the first one of each file.
    MirrorLookup,
    Miss,
    Put,
}

/// The flags of each node, and its cases. The second one has so few frames that the warm-up fills them, and each miss reuses some.
pub(super) const NODES: &[(&[&str], &[RequestCase])] =
    &[(&["--size=64MiB"], WITHOUT_FRAMES), (&["--size=256MiB", "--memory=32MiB"], WITH_FRAMES)];

/// Cases for the node without frames. Each body fits into the socket buffers, so the reader's speed does not change the counts.
const WITHOUT_FRAMES: &[RequestCase] = &[
    RequestCase { name: "hit of 1 KiB", kind: Kind::Hit, body_bytes: 1 << 10 },
    RequestCase { name: "hit of 1 MiB", kind: Kind::Hit, body_bytes: 1 << 20 },
    RequestCase { name: "TLS hit of 64 KiB", kind: Kind::TlsHit, body_bytes: 64 << 10 },
    RequestCase { name: "miss of 1 KiB", kind: Kind::Miss, body_bytes: 1 << 10 },
    RequestCase { name: "PUT of 1 KiB", kind: Kind::Put, body_bytes: 1 << 10 },
    RequestCase { name: "mirror's hit of 1 KiB", kind: Kind::MirrorHit, body_bytes: 1 << 10 },
    RequestCase { name: "mirror's lookup of 1 KiB", kind: Kind::MirrorLookup, body_bytes: 1 << 10 },
    RequestCase { name: "miss of 1 MiB", kind: Kind::Miss, body_bytes: 1 << 20 },
];

/// Cases for the node with frames. Each body fills two frames.
const WITH_FRAMES: &[RequestCase] = &[
    RequestCase { name: "hit of 4 MiB in frames", kind: Kind::Hit, body_bytes: 4 << 20 },
    RequestCase { name: "miss of 4 MiB in frames", kind: Kind::Miss, body_bytes: 4 << 20 },
];

/// One plain connection, and one over TLS through `openssl s_client`.
#[derive(Debug)]
pub(super) struct Clients {
    plain: BufReader<TcpStream>,
    _openssl: Process,
    /// The input and output of `openssl s_client`. A socket, because a pipe has no timeout.
    tls: BufReader<UnixStream>,
    /// A counter of requests, from which new keys are made.
    requests: u32,
}

impl Clients {
    pub(super) fn connect(plain: SocketAddr, tls: SocketAddr) -> io::Result<Self> {
        let plain = Client::connect(plain)?.stream;
        let mut command = Command::new("openssl");
        command.args(["s_client", "-quiet", "-tls1_3", "-ciphersuites", "TLS_AES_128_GCM_SHA256"]);
        command.args(["-connect", &tls.to_string()]);
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(PATIENCE))?;
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
        let openssl = Process::spawn(command.stderr(Stdio::null()))?;
        Ok(Self { plain, _openssl: openssl, tls: BufReader::new(ours), requests: 0 })
    }

    /// Like [`Self::ask`], after the warm-up: fails if an expected hit is a miss.
    pub(super) fn ask_again(&mut self, case: &RequestCase) -> io::Result<()> {
        let status = self.ask(case)?;
        if status.contains("hit") == matches!(case.kind, Kind::Miss | Kind::Put) {
            return Err(io::Error::other(format!("{}: Cache-Status is `{status}`", case.name)));
        }
        Ok(())
    }

    /// Sends one request and checks its answer. Returns the `Cache-Status`.
    pub(super) fn ask(&mut self, case: &RequestCase) -> io::Result<String> {
        self.requests += 1;
        let number = self.requests;
        let len = case.body_bytes;
        let mut body = body(len);
        let line = match case.kind {
            Kind::Hit | Kind::TlsHit => format!("GET /origin/hit/{len} HTTP/1.1"),
            Kind::MirrorHit => format!("GET /huggingface/a/b/resolve/{COMMIT}/{len} HTTP/1.1"),
            Kind::MirrorLookup => {
                format!("GET /huggingface/a/b/resolve/{COMMIT}/{len} HTTP/1.1\r\nif-match: *")
            }
            Kind::Miss => format!("GET /origin/{number:06}/{len} HTTP/1.1"),
            Kind::Put => format!("PUT /{number:06} HTTP/1.1\r\ncontent-length: {len}"),
        };
        // One write, so that the node finds the whole request with its first read.
        let mut request = format!("{line}\r\nhost: localhost\r\n\r\n").into_bytes();
        if case.kind == Kind::Put {
            request.append(&mut body);
        }
        let answers: &mut dyn BufRead = if case.kind == Kind::TlsHit {
            self.tls.get_mut().write_all(&request)?;
            &mut self.tls
        } else {
            self.plain.get_mut().write_all(&request)?;
            &mut self.plain
        };
        let (status, fields) = read_head(answers)?;
        let len = field(&fields, "content-length").and_then(|len| len.parse().ok());
        let mut received = vec![0; len.unwrap_or(0)];
        answers.read_exact(&mut received)?;
        if !status.starts_with("HTTP/1.1 20") || received != body {
            return Err(io::Error::other(format!("{}: wrong answer, {status}", case.name)));
        }
        Ok(field(&fields, "cache-status").unwrap_or_default().to_owned())
    }
}

fn body(len: usize) -> Vec<u8> {
    random_bytes(1, len)
}

/// An origin that has a body for any path that ends with its length. It is also the hub of the mirror.
pub(super) fn origin() -> Origin {
    Origin::unrecorded(|asked| {
        let len = asked.target.rsplit('/').next().and_then(|len| len.parse().ok());
        let Some(body) = len.map(body) else { return Reply::status(404) };
        if asked.target.contains(COMMIT) {
            let digest = format!("x-linked-etag: \"{}\"", crate::digest::sha256(&body));
            return Reply::ok(body).with(digest).with(format!("x-repo-commit: {COMMIT}"));
        }
        Reply::ok(body).with("cache-control: max-age=3600").with("etag: \"1\"")
    })
}
