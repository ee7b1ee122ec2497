//! The scripted origin. Each response names its exchange and its content, so that the oracle can trace fields and bytes.
use std::fmt::Write as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::content::{Content, satisfiable};
use crate::history::{Exchange, NEVER, Recorder};
use crate::scenario::{
    Caching, Fault, Framing, Ranges, Resource, SLICE_BYTES, Scenario, User, Vary,
};

/// The end of the paths whose responses never end.
pub(crate) const ENDLESS: &str = "/endless";
const BOUNDARY: &str = "part-of-the-model";
/// A slow connection sends a slice in this many pieces.
const PIECES: u32 = 4;
/// How many times slower than the others a [crawling](Fault::Crawl) response is.
const CRAWL_FACTOR: u32 = 10;

pub(crate) struct Origin {
    pub(crate) scenario: Scenario,
    pub(crate) recorder: Arc<Recorder>,
    /// The `Cache-Tag` of all responses.
    pub(crate) tag: String,
    /// Each change releases the held responses. While it is true, none is held.
    pub(crate) gate: watch::Sender<bool>,
    /// Without one, every request is for the current version of the resource.
    pub(crate) script: Option<Script>,
}

/// Says what a request is for, given the current version.
pub(crate) type Script = Box<dyn Fn(&Request, usize) -> Scripted + Send + Sync>;

/// The decision of a [`Script`]. Fields are lines with their ends.
pub(crate) enum Scripted {
    /// This version of the resource. `is_flipped`: with one wrong byte.
    File {
        version: usize,
        fields: String,
        is_flipped: bool,
    },
    Other {
        status: u16,
        fields: String,
        body: String,
    },
}

impl Origin {
    pub(crate) async fn listen(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(self.clone().serve(stream));
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        // Without this, a long run fills the table of ports with closed connections.
        stream.set_zero_linger()?;
        let mut stream = BufReader::new(stream);
        while let Some(request) = Request::read(&mut stream).await? {
            if request.line.contains(ENDLESS) {
                let head = "HTTP/1.1 200 OK\r\ncache-control: max-age=3600\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n";
                stream.write_all(head.as_bytes()).await?;
                break;
            }
            let (number, response) = self.respond(&request);
            let sent = self.send(stream.get_mut(), &response).await;
            {
                let exchange = &mut self.recorder.history.lock().exchanges[number];
                exchange.ended = self.recorder.tick();
                exchange.is_sent = matches!(sent, Ok(true));
            }
            if !sent? {
                break;
            }
        }
        // The proxy closes first, because a reset could discard bytes that it has not read.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
    }

    /// Decides on the response and records it.
    fn respond(&self, request: &Request) -> (usize, Response) {
        let resource = &self.scenario.resource;
        let mut history = self.recorder.history.lock();
        let number = history.exchanges.len();
        let user = request.user();
        let mut content =
            Content::new(resource, history.version, user, request.is_abroad(resource.vary));
        let is_hidden = resource.hides_users && user != User::Anonymous;
        let caching = if is_hidden { Caching::Private } else { resource.caching };
        let mut response = Response {
            status: 0,
            claims_whole: false,
            fields: String::new(),
            body: Vec::new(),
            framing: resource.framing,
            has_body: !request.line.starts_with("HEAD"),
            fault: self.scenario.faults.get(number).copied().unwrap_or(Fault::None),
        };
        // A cut could not be told from the end of the body.
        if let (Framing::UntilClose, Fault::Cut(at)) = (resource.framing, response.fault) {
            response.fault = Fault::Stall(at);
        }
        match response.fault {
            Fault::Disconnect => {}
            Fault::Refuse(status) => response.status = status,
            _ => {
                let scripted = match &self.script {
                    Some(script) => script(request, history.version),
                    None => Scripted::File {
                        version: history.version,
                        fields: String::new(),
                        is_flipped: false,
                    },
                };
                match scripted {
                    Scripted::File { version, fields, is_flipped } => {
                        content.version = version;
                        response.fields = fields;
                        response.select(resource, request, content, number);
                        response.describe(resource, caching, content, number);
                        let middle = response.body.len() / 2;
                        if let Some(byte) = response.body.get_mut(middle).filter(|_| is_flipped) {
                            *byte ^= 1;
                        }
                    }
                    Scripted::Other { status, fields, body } => {
                        response.status = status;
                        response.fields = fields;
                        response.body = body.into_bytes();
                    }
                }
                response.add("cache-tag", &self.tag);
                response.add(&format!("x-for-{}", user as usize), number);
            }
        }
        let is_busy =
            self.scenario.link.max_transfers.is_some_and(|limit| history.transfers() >= limit);
        if is_busy && response.has_body && !response.body.is_empty() {
            response.status = 429;
            response.fault = Fault::Throttle;
            response.fields = "retry-after: 1\r\n".into();
            response.body = Vec::new();
        }
        let shown = ["range", "if-range", "if-none-match", "if-modified-since", "if-match"];
        let shown: Vec<_> =
            request.fields.iter().filter(|(name, _)| shown.contains(&&**name)).collect();
        history.exchanges.push(Exchange {
            client: request.field("x-client").and_then(|number| number.parse().ok()),
            user,
            request: format!("{} {shown:?}", request.line.trim_end_matches(" HTTP/1.1\r\n")),
            range: request.field("range").map(str::to_owned),
            status: response.status,
            body_bytes: response.body.len(),
            is_sent: false,
            caching,
            content,
            fault: response.fault,
            began: self.recorder.tick(),
            ended: NEVER,
        });
        (number, response)
    }

    /// Returns whether the connection can take another request.
    async fn send(&self, stream: &mut TcpStream, response: &Response) -> io::Result<bool> {
        let Response { status, fields, body, fault, .. } = response;
        let status = if *status == 206 && response.claims_whole { &200 } else { status };
        let is_chunked = response.framing == Framing::Chunked;
        let framing = match (status, response.framing) {
            (304, _) => String::new(),
            (_, Framing::Chunked) => "transfer-encoding: chunked\r\n".to_owned(),
            (_, Framing::Length) => format!("content-length: {}\r\n", body.len()),
            (_, Framing::UntilClose) => "connection: close\r\n".to_owned(),
        };
        let mut bytes = format!("HTTP/1.1 {status} Status\r\n{fields}{framing}\r\n").into_bytes();
        let has_body = response.has_body && *status != 304;
        let append = |bytes: &mut Vec<u8>, part: &[u8]| {
            if has_body && is_chunked && !part.is_empty() {
                bytes.extend_from_slice(format!("{:x}\r\n", part.len()).as_bytes());
                bytes.extend_from_slice(part);
                bytes.extend_from_slice(b"\r\n");
            } else if has_body {
                bytes.extend_from_slice(part);
            }
        };
        let mut rest = &body[..];
        if let Fault::Hold(eighths) | Fault::Cut(eighths) | Fault::Stall(eighths) = fault {
            let first;
            (first, rest) = body.split_at(body.len() * eighths / 8);
            append(&mut bytes, first);
            stream.write_all(&std::mem::take(&mut bytes)).await?;
            self.recorder.tick();
        }
        let has_more = has_body && (response.framing != Framing::Length || !rest.is_empty());
        match fault {
            Fault::Cut(_) | Fault::Disconnect => return stream.shutdown().await.map(|()| false),
            // A response without a body is complete, and its connection must not swallow the next request.
            Fault::Stall(_) if has_more => return Ok(false),
            Fault::HoldHead => self.hold().await,
            Fault::Hold(_) if has_more => self.hold().await,
            _ => {}
        }
        let factor = if *fault == Fault::Crawl { CRAWL_FACTOR } else { 1 };
        let pause = self.scenario.link.slice_time * factor / PIECES;
        while has_body && !pause.is_zero() && !rest.is_empty() {
            stream.write_all(&std::mem::take(&mut bytes)).await?;
            self.recorder.tick();
            if is_closed_within(stream, pause).await {
                return Ok(false);
            }
            let piece;
            (piece, rest) = rest.split_at(rest.len().min(SLICE_BYTES / PIECES as usize));
            append(&mut bytes, piece);
        }
        append(&mut bytes, rest);
        if has_body && is_chunked {
            bytes.extend_from_slice(b"0\r\n\r\n");
        }
        stream.write_all(&bytes).await?;
        if has_body && response.framing == Framing::UntilClose {
            return stream.shutdown().await.map(|()| false);
        }
        Ok(true)
    }

    async fn hold(&self) {
        let mut gate = self.gate.subscribe();
        if !*gate.borrow() {
            drop(gate.changed().await);
        }
    }
}

/// Waits in the middle of a response, when the proxy sends nothing but the end of the connection.
async fn is_closed_within(stream: &TcpStream, time: Duration) -> bool {
    tokio::time::timeout(time, stream.peek(&mut [0])).await.is_ok()
}

pub(crate) struct Request {
    /// The port at which it arrived.
    pub(crate) port: u16,
    pub(crate) line: String,
    fields: Vec<(String, String)>,
}

impl Request {
    async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Option<Self>> {
        let port = stream.get_ref().local_addr()?.port();
        let mut request = Self { port, line: String::new(), fields: Vec::new() };
        stream.read_line(&mut request.line).await?;
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).await? == 0 {
                return Ok(None);
            }
            let Some((name, value)) = line.split_once(':') else {
                let body_len =
                    request.field("content-length").map_or(0, |len| len.parse().expect("a length"));
                stream.read_exact(&mut vec![0; body_len]).await?;
                return Ok(Some(request));
            };
            request.fields.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn user(&self) -> User {
        let is_named =
            |user: &User| user.field().is_some_and(|(name, value)| self.field(name) == Some(value));
        User::ALL.into_iter().find(is_named).unwrap_or(User::Anonymous)
    }

    fn is_abroad(&self, vary: Vary) -> bool {
        match vary {
            Vary::Language => self.field("accept-language") == Some("fr"),
            Vary::Scheme => self.field("x-forwarded-proto") == Some("https"),
            Vary::Address => self.field("x-forwarded-for") == Some("192.0.2.1"),
            Vary::Encoding => {
                self.field("accept-encoding").is_some_and(|list| list.contains("gzip"))
            }
            Vary::None | Vary::Cookie => false,
        }
    }
}

struct Response {
    status: u16,
    /// Whether a 206 is sent as a 200.
    claims_whole: bool,
    fields: String,
    body: Vec<u8>,
    framing: Framing,
    has_body: bool,
    fault: Fault,
}

impl Response {
    fn add(&mut self, name: &str, value: impl std::fmt::Display) {
        let _ = write!(self.fields, "{name}: {value}\r\n");
    }

    /// Evaluates conditions and ranges, as RFC 9110 §13.2.2 says.
    fn select(&mut self, resource: &Resource, request: &Request, content: Content, number: usize) {
        let tag = content.tag(resource, number);
        let date = content.date(resource);
        let is_date = |value: &str| Some(value) == date.as_deref();
        let is_tag = |value: &str| Some(value.trim()) == tag.as_deref();
        let is_strong = |value: &str| is_tag(value) && !value.starts_with("W/");
        if request.field("if-match").is_some_and(|value| !is_strong(value)) {
            self.status = 412;
            return;
        }
        let is_unchanged = match request.field("if-none-match") {
            Some(tags) => tags.split(',').any(is_tag),
            None => request.field("if-modified-since").is_some_and(is_date),
        };
        if is_unchanged {
            self.status = 304;
            return;
        }
        let bytes = content.bytes(resource);
        let len = bytes.len();
        let applies =
            request.field("if-range").is_none_or(|value| is_strong(value) || is_date(value));
        let applies = applies && self.has_body && len > 0 && resource.ranges != Ranges::Ignored;
        let ranges =
            request.field("range").filter(|_| applies).map(|field| satisfiable(field, len));
        self.add("x-content", content.number());
        self.status = 206;
        match ranges.as_deref() {
            None => (self.status, self.body) = (200, bytes.to_vec()),
            Some([]) => {
                self.status = 416;
                self.add("content-range", format!("bytes */{len}"));
            }
            Some([range]) => {
                let limit = if resource.ranges == Ranges::Capped { len.div_ceil(3) } else { len };
                let end = range.end.min(range.start + limit);
                let is_sloppy = resource.ranges == Ranges::Sloppy && range.len() < len;
                self.claims_whole = is_sloppy && number % 4 != 3;
                let unit = if is_sloppy && number % 2 == 1 { "bytes=" } else { "bytes " };
                let last = if is_sloppy && end == len { end + number % 3 - 1 } else { end - 1 };
                self.add("content-range", format!("{unit}{}-{last}/{len}", range.start));
                self.body = bytes[range.start..end].to_vec();
            }
            Some(ranges) => {
                self.add("content-type", format!("multipart/byteranges; boundary={BOUNDARY}"));
                for range in ranges {
                    let first = range.start;
                    let last = range.end - 1;
                    let head = format!(
                        "\r\n--{BOUNDARY}\r\ncontent-range: bytes {first}-{last}/{len}\r\n\r\n"
                    );
                    self.body.extend_from_slice(head.as_bytes());
                    self.body.extend_from_slice(&bytes[range.clone()]);
                }
                self.body.extend_from_slice(format!("\r\n--{BOUNDARY}--\r\n").as_bytes());
            }
        }
    }

    /// Adds the fields that caches read.
    fn describe(&mut self, resource: &Resource, caching: Caching, content: Content, number: usize) {
        let control = match caching {
            Caching::MaxAge | Caching::Expired => Some("max-age=3600"),
            Caching::Public => Some("public, max-age=3600"),
            Caching::Unstated => None,
            Caching::NoCache => Some("no-cache"),
            Caching::MaxAgeZero => Some("max-age=0"),
            Caching::Revalidating => Some("max-age=3600, stale-while-revalidate=3600"),
            Caching::Private => Some("private, max-age=3600"),
            Caching::NoStore => Some("no-store"),
        };
        let vary = match resource.vary {
            Vary::None => None,
            Vary::Language => Some("Accept-Language"),
            Vary::Cookie => Some("Cookie"),
            Vary::Scheme => Some("X-Forwarded-Proto"),
            Vary::Encoding => Some("Accept-Encoding"),
            Vary::Address => Some("X-Forwarded-For"),
        };
        let is_coded = resource.vary == Vary::Encoding && content.variant == 1;
        let is_old = matches!(caching, Caching::Expired | Caching::Revalidating);
        let fields = [
            ("cache-control", control.map(str::to_owned)),
            ("age", is_old.then(|| "3700".to_owned())),
            ("vary", vary.map(str::to_owned)),
            ("content-encoding", is_coded.then(|| "gzip".to_owned())),
            ("etag", content.tag(resource, number)),
            ("last-modified", content.date(resource)),
            ("accept-ranges", (resource.ranges != Ranges::Ignored).then(|| "bytes".to_owned())),
            ("set-cookie", resource.sets_cookie.then(|| format!("exchange={number}"))),
            (
                "date",
                Some(straightway_caching::conditional::format_date(
                    straightway_proxy::clock::now_ms(),
                )),
            ),
        ];
        for (name, value) in fields {
            if let Some(value) = value {
                self.add(name, value);
            }
        }
    }
}
