//! A node in front of an origin, and clients that read its responses piece by piece.
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

use rustix::net::RecvFlags;
use straightway::config::settings::{MoreSettings, NodeSettings, RouteSettings};
use straightway::node::Node;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::connection::{chunk_size, read_chunks};
use super::{Origin, PATIENCE};
use crate::process::{Answer, Client};
use crate::support;

/// A node with one route, to one origin.
pub struct Front {
    runtime: Runtime,
    node: Option<Node>,
    /// Removed after the node.
    _dir: TempDir,
}

impl Front {
    pub fn start(origin: &Origin) -> Self {
        Self::start_with(origin, |_, _| {})
    }

    pub fn start_with(
        origin: &Origin,
        change: impl FnOnce(&mut NodeSettings, &mut RouteSettings),
    ) -> Self {
        Self::start_more(origin, |settings, more| change(settings, &mut more.routes[0]))
    }

    pub fn start_more(
        origin: &Origin,
        change: impl FnOnce(&mut NodeSettings, &mut MoreSettings),
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut settings = support::settings(&dir);
        let mut more = MoreSettings::default();
        more.routes = vec![RouteSettings::new(vec![origin.as_setting()])];
        change(&mut settings, &mut more);
        let node = runtime.block_on(Node::start_with(settings, more)).unwrap();
        Self { runtime, node: Some(node), _dir: dir }
    }

    pub fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    pub fn address(&self) -> SocketAddr {
        self.node().ready().data[0]
    }

    /// Fetches JSON from this path of the admin listener.
    pub fn admin(&self, path: &str) -> serde_json::Value {
        let mut admin = Client::connect(self.node().ready().admin).unwrap();
        serde_json::from_slice(&admin.get(path).unwrap().body).unwrap()
    }

    /// The keys of all stored responses, as `ls` names them.
    pub fn keys(&self) -> Vec<String> {
        let page = self.admin("/api/objects");
        let objects = page["objects"].as_array().unwrap();
        objects.iter().map(|object| object["key"].as_str().unwrap().to_owned()).collect()
    }

    pub fn get(&self, target: &str, fields: &[&str]) -> Answer {
        self.request("GET", target, fields)
    }

    /// Fetches a response, and waits until it is stored.
    pub fn keep(&self, origin: &Origin, target: &str) -> Answer {
        let (answer, url) = (self.get(target, &[]), origin.url() + target);
        let started = Instant::now();
        while !self.keys().contains(&url) {
            assert!(started.elapsed() < PATIENCE, "{url} is not stored: {answer:?}");
        }
        answer
    }

    /// The response once it comes from the cache. Right after a fill, requests may still join it.
    pub fn hit(&self, target: &str, fields: &[&str]) -> Answer {
        let started = Instant::now();
        loop {
            let answer = self.get(target, fields);
            if is_hit(&answer) {
                return answer;
            }
            let status = answer.header("cache-status").unwrap_or_default();
            let joined = status.contains("collapsed") && started.elapsed() < PATIENCE;
            assert!(joined, "{target} does not come from the cache: {status:?} {answer:?}");
        }
    }

    /// A request without a body on a connection of its own, and its whole response.
    pub fn request(&self, method: &str, target: &str, fields: &[&str]) -> Answer {
        self.open(method, target, fields).whole().unwrap()
    }

    /// Sends a request without a body, and returns when the head of the response is here.
    pub fn open(&self, method: &str, target: &str, fields: &[&str]) -> Incoming {
        Incoming::open(self.address(), method, target, fields).unwrap()
    }

    /// Sends these bytes, and returns the whole response.
    pub fn raw(&self, request: impl AsRef<[u8]>) -> Answer {
        self.try_raw(request).unwrap()
    }

    pub fn try_raw(&self, request: impl AsRef<[u8]>) -> io::Result<Answer> {
        let mut client = Client::connect_within(self.address(), PATIENCE)?;
        client.stream.get_mut().write_all(request.as_ref())?;
        let method = if request.as_ref().starts_with(b"HEAD ") { "HEAD" } else { "GET" };
        Incoming::read_head(client, method)?.whole()
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        if let Some(node) = self.node.take().filter(|_| !std::thread::panicking()) {
            self.runtime.block_on(node.stop()).unwrap();
        }
    }
}

/// A response whose body is still to be read.
pub struct Incoming {
    /// The head; its body stays empty.
    pub head: Answer,
    /// Heads with a status of 1xx that came before it.
    pub interim: Vec<Answer>,
    client: Client,
    framing: Framing,
}

enum Framing {
    Length(u64),
    /// Bytes that are left of the current chunk.
    Chunked(u64),
    Close,
}

impl Incoming {
    pub fn open(node: SocketAddr, method: &str, target: &str, fields: &[&str]) -> io::Result<Self> {
        let mut client = Client::connect(node)?;
        let request = format!("{method} {target} HTTP/1.1");
        let lines = [&[request.as_str(), "host: node.example"], fields].concat();
        let head = lines.join("\r\n") + "\r\n\r\n";
        client.stream.get_mut().write_all(head.as_bytes())?;
        Self::read_head(client, method)
    }

    fn read_head(mut client: Client, method: &str) -> io::Result<Self> {
        let mut interim = Vec::new();
        let head = loop {
            let head = client.head()?;
            if head.status >= 200 {
                break head;
            }
            interim.push(head);
        };
        let framing = if method == "HEAD" || matches!(head.status, 204 | 304) {
            Framing::Length(0)
        } else if let Some(length) = head.header("content-length") {
            Framing::Length(length.parse().map_err(|_| io::ErrorKind::InvalidData)?)
        } else if head.header("transfer-encoding").is_some() {
            Framing::Chunked(0)
        } else {
            Framing::Close
        };
        Ok(Self { head, interim, client, framing })
    }

    /// The next bytes of the body, which need not be all that will come.
    pub fn next(&mut self, len: usize) -> Vec<u8> {
        self.try_next(len).unwrap()
    }

    /// As `next`. An error if the body breaks off before.
    pub fn try_next(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let mut read = 0;
        while read < len {
            let most = match &mut self.framing {
                Framing::Chunked(left) if *left == 0 => {
                    *left = chunk_size(&mut self.client.stream)?;
                    assert!(*left > 0, "the body ended after {read} of {len} bytes");
                    continue;
                }
                Framing::Length(left) | Framing::Chunked(left) => {
                    usize::try_from(*left).unwrap().min(len - read)
                }
                Framing::Close => len - read,
            };
            self.client.stream.read_exact(&mut bytes[read..read + most])?;
            read += most;
            match &mut self.framing {
                Framing::Length(left) => *left -= most as u64,
                Framing::Chunked(left) => {
                    *left -= most as u64;
                    if *left == 0 {
                        self.client.stream.read_exact(&mut [0; 2])?;
                    }
                }
                Framing::Close => {}
            }
        }
        Ok(bytes)
    }

    /// The rest of the body. An error if it breaks off before its end.
    pub fn rest(mut self) -> io::Result<Vec<u8>> {
        let mut rest = Vec::new();
        match self.framing {
            Framing::Length(left) => {
                let read = (&mut self.client.stream).take(left).read_to_end(&mut rest)? as u64;
                if read < left {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Framing::Chunked(left) => {
                let read = (&mut self.client.stream).take(left).read_to_end(&mut rest)? as u64;
                if read < left {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                if left > 0 {
                    self.client.stream.read_exact(&mut [0; 2])?;
                }
                read_chunks(&mut self.client.stream, &mut rest)?;
            }
            Framing::Close => drop(self.client.stream.read_to_end(&mut rest)?),
        }
        Ok(rest)
    }

    /// Takes the rest of a body of known length without copying it, and returns its length.
    pub fn skip_rest(self) -> io::Result<u64> {
        let Framing::Length(len) = self.framing else { panic!("the length is not known") };
        let mut left = len.saturating_sub(self.client.stream.buffer().len() as u64);
        let mut room = vec![0; 1 << 20];
        while left > 0 {
            let most = usize::try_from(left).unwrap_or(room.len()).min(room.len());
            let socket = self.client.stream.get_ref();
            let (_, taken) = rustix::net::recv(socket, &mut room[..most], RecvFlags::TRUNC)?;
            if taken == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            left -= taken as u64;
        }
        Ok(len)
    }

    /// Head and body in one. An error if the body breaks off.
    pub fn whole(mut self) -> io::Result<Answer> {
        let head = Answer { status: 0, headers: Vec::new(), body: Vec::new() };
        let mut answer = std::mem::replace(&mut self.head, head);
        answer.body = self.rest()?;
        Ok(answer)
    }
}

/// Whether the node says that a response came from its cache.
pub fn is_hit(answer: &Answer) -> bool {
    answer.header("cache-status").is_some_and(|status| status.starts_with("straightway; hit"))
}

/// The seconds for which a hit stays fresh, as its `Cache-Status` says.
pub fn ttl(answer: &Answer) -> i64 {
    let status = answer.header("cache-status").unwrap();
    let ttl = status.split("ttl=").nth(1).unwrap_or_else(|| panic!("no ttl in {status:?}"));
    ttl.split(';').next().unwrap().trim().parse().unwrap()
}
