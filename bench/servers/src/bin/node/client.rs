//! The load: one thread with many connections, each with one request under way. It checks every status and length.
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use rustls::ClientConfig;

use crate::data::DataFile;
use crate::sys;
use crate::tls::{TlsRecord, TlsSession};
use crate::workload::Object;

const PATIENCE: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 256 << 10;
/// The size of the first read of a response. It is small, so that little of a discarded body is copied.
const HEAD_BYTES: usize = 2048;

/// Requests for `/PREFIX/SIZE/N`, with N below `objects` and in turn.
#[derive(Clone, Copy)]
pub struct RequestPattern<'a> {
    pub prefix: &'a str,
    pub size: u64,
    pub objects: u64,
    pub kind: RequestKind,
    pub bodies: BodyHandling,
    /// An additional header line for requests of the kind [`RequestKind::Path`], or empty.
    pub field: &'a str,
}

/// A request for an object at any path.
#[derive(Clone)]
pub struct Download {
    pub path: String,
    pub object: Object,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Get,
    /// `GET /PREFIX`, for an object whose path has another form.
    Path,
    /// Ranges of this length from object 0, in place of objects.
    Ranges(u64),
    Put,
}

/// How the client treats response bodies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BodyHandling {
    /// The kernel drops the bodies without a copy, so that the client is not the limit. Under TLS they are read, but not decrypted.
    Discard,
    Read,
    Compare,
}

impl<'a> RequestPattern<'a> {
    pub fn get(prefix: &'a str, size: u64, objects: u64) -> Self {
        Self {
            prefix,
            size,
            objects,
            kind: RequestKind::Get,
            bodies: BodyHandling::Discard,
            field: "",
        }
    }

    pub fn compared(self) -> Self {
        Self { bodies: BodyHandling::Compare, ..self }
    }
}

/// When the client stops asking.
#[derive(Clone, Copy)]
pub enum StopCondition {
    Seconds(f64),
    Count(u64),
}

/// Finished requests, and the time that they took.
#[derive(Clone, Copy)]
pub struct CompletedRequests {
    pub requests: u64,
    pub seconds: f64,
}

pub struct Client<'a> {
    data: &'a DataFile,
    poller: OwnedFd,
    connections: Vec<Connection>,
}

impl<'a> Client<'a> {
    pub fn connect(
        data: &'a DataFile,
        to: SocketAddr,
        count: usize,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let connections = (0..count as u64).map(|index| {
            let connection = Connection::open(to, tls)?;
            epoll::add(
                &poller,
                &connection.socket,
                epoll::EventData::new_u64(index),
                epoll::EventFlags::IN,
            )?;
            Ok(connection)
        });
        Ok(Self { connections: connections.collect::<io::Result<_>>()?, data, poller })
    }

    pub fn run(
        &mut self,
        requests: RequestPattern,
        until: StopCondition,
    ) -> io::Result<CompletedRequests> {
        self.drive(until, |turn| (requests, turn % requests.objects))
    }

    /// Asks for the objects in their order, each on the next free connection.
    pub fn replay(
        &mut self,
        trace: &[Download],
        bodies: BodyHandling,
    ) -> io::Result<CompletedRequests> {
        self.drive(StopCondition::Count(trace.len() as u64), |turn| {
            let Download { path, object } = &trace[turn as usize];
            let whole = RequestPattern::get(&path[1..], object.size, 1);
            (RequestPattern { kind: RequestKind::Path, bodies, ..whole }, object.number)
        })
    }

    /// Sends requests on all connections. `nth` gives the pattern of each request, and the number of its object.
    fn drive<'r>(
        &mut self,
        until: StopCondition,
        nth: impl Fn(u64) -> (RequestPattern<'r>, u64),
    ) -> io::Result<CompletedRequests> {
        let (max_requests, seconds) = match until {
            StopCondition::Seconds(seconds) => (u64::MAX, seconds),
            StopCondition::Count(count) => (count, f64::INFINITY),
        };
        let mut buffer = vec![0; READ_BYTES];
        let mut events = Vec::with_capacity(64);
        let timeout = Timespec { tv_sec: PATIENCE.as_secs() as i64, tv_nsec: 0 };
        let began = Instant::now();
        let mut asked = 0;
        let mut finished = 0;
        for connection in self.connections.iter_mut().take(max_requests as usize) {
            connection.ask(self.data, nth(asked))?;
            asked += 1;
        }
        while finished < asked {
            sys::check_interrupt()?;
            events.clear();
            match epoll::wait(&self.poller, spare_capacity(&mut events), Some(&timeout)) {
                Ok(0) => return Err(io::Error::other("the server stopped answering")),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let has_time = began.elapsed().as_secs_f64() < seconds;
            for event in &events {
                let connection = &mut self.connections[event.data.u64() as usize];
                if connection.advance(self.data, &mut buffer)? {
                    finished += 1;
                    if has_time && asked < max_requests {
                        connection.ask(self.data, nth(asked))?;
                        asked += 1;
                    }
                }
            }
        }
        Ok(CompletedRequests { requests: finished, seconds: began.elapsed().as_secs_f64() })
    }

    /// For each connection, when the head of its first response arrived.
    pub fn first_heads(&self) -> impl Iterator<Item = Instant> {
        self.connections.iter().filter_map(|connection| connection.response.first_head)
    }
}

struct Connection {
    socket: TcpStream,
    tls: Option<Box<TlsSession>>,
    response: Response,
}

impl Connection {
    fn open(to: SocketAddr, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let mut socket = TcpStream::connect_timeout(&to, PATIENCE)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        // Closed by a reset, because ports in TIME_WAIT would run out after a few rounds with 10,000 connections.
        rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
        let tls =
            tls.map(|config| TlsSession::open(config, &mut socket)).transpose()?.map(Box::new);
        socket.set_nonblocking(true)?;
        Ok(Self { socket, tls, response: Response::default() })
    }

    fn ask(
        &mut self,
        data: &DataFile,
        (requests, number): (RequestPattern, u64),
    ) -> io::Result<()> {
        let RequestPattern { prefix, size, kind, bodies, .. } = requests;
        let (method, object, at, len, field) = match kind {
            RequestKind::Get | RequestKind::Path => {
                ("GET", number, data.start_of(size, number), size, String::new())
            }
            RequestKind::Put => (
                "PUT",
                number,
                data.start_of(size, number),
                0,
                format!("Content-Length: {size}\r\n"),
            ),
            RequestKind::Ranges(len) => {
                // With gaps, so that reading ahead does not fetch the next one.
                let at = data.start_of(len, number * 3);
                ("GET", 0, at, len, format!("Range: bytes={at}-{}\r\n", at + len - 1))
            }
        };
        let head = if kind == RequestKind::Path {
            let line_end = if requests.field.is_empty() { "" } else { "\r\n" };
            format!("GET /{prefix} HTTP/1.1\r\nHost: bench\r\n{}{line_end}\r\n", requests.field)
        } else {
            format!("{method} /{prefix}/{size}/{object} HTTP/1.1\r\nHost: bench\r\n{field}\r\n")
        };
        self.response.expect(at, len, bodies);
        if let Some(session) = &mut self.tls {
            return session.send(&mut self.socket, head.as_bytes());
        }
        self.socket.write_all(head.as_bytes())?;
        if kind == RequestKind::Put {
            self.socket.set_nonblocking(false)?;
            let mut next = at;
            while next < at + size {
                let left = (at + size - next) as usize;
                rustix::fs::sendfile(&self.socket, &data.file, Some(&mut next), left)?;
            }
            self.socket.set_nonblocking(true)?;
        }
        Ok(())
    }

    /// Reads the available bytes. Returns whether that completed the response.
    fn advance(&mut self, data: &DataFile, buffer: &mut [u8]) -> io::Result<bool> {
        let was_open = self.response.state != State::Complete;
        let received =
            if self.tls.is_some() { self.receive_tls(data) } else { self.receive(data, buffer) };
        match received {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(was_open && self.response.state == State::Complete),
        }
    }

    fn receive(&mut self, data: &DataFile, buffer: &mut [u8]) -> io::Result<()> {
        let response = &mut self.response;
        if response.state != State::Body {
            let len = not_closed(self.socket.read(&mut buffer[..HEAD_BYTES])?)?;
            response.take(data, &buffer[..len])?;
        }
        if response.state != State::Body {
            Ok(())
        } else if response.bodies == BodyHandling::Discard {
            response.pass(not_closed(sys::discard(&self.socket, response.left as usize)?)?)
        } else {
            let len = not_closed(self.socket.read(buffer)?)?;
            response.take(data, &buffer[..len])
        }
    }

    fn receive_tls(&mut self, data: &DataFile) -> io::Result<()> {
        let (Some(session), response) = (&mut self.tls, &mut self.response) else { return Ok(()) };
        not_closed(session.receive(&mut self.socket)?)?;
        loop {
            match session.next_record(
                response.state == State::Body && response.bodies == BodyHandling::Discard,
            )? {
                Some(TlsRecord::Plain(bytes)) => response.take(data, bytes)?,
                Some(TlsRecord::Skipped(len)) => response.pass(len)?,
                None => return Ok(()),
            }
        }
    }
}

fn not_closed(len: usize) -> io::Result<usize> {
    if len == 0 { Err(io::Error::other("the server closed a connection")) } else { Ok(len) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Head,
    Body,
    Complete,
}

/// The response that a connection waits for.
struct Response {
    state: State,
    head: Vec<u8>,
    /// The offset of the next byte of the body in the data file.
    at: u64,
    left: u64,
    bodies: BodyHandling,
    first_head: Option<Instant>,
}

impl Default for Response {
    fn default() -> Self {
        Self {
            state: State::Complete,
            head: Vec::new(),
            at: 0,
            left: 0,
            bodies: BodyHandling::Discard,
            first_head: None,
        }
    }
}

impl Response {
    fn expect(&mut self, at: u64, len: u64, bodies: BodyHandling) {
        self.state = State::Head;
        self.at = at;
        self.left = len;
        self.bodies = bodies;
        self.head.clear();
    }

    fn take(&mut self, data: &DataFile, mut bytes: &[u8]) -> io::Result<()> {
        while self.state == State::Head {
            if bytes.read_until(b'\n', &mut self.head)? == 0 {
                return Ok(());
            }
            if self.head.ends_with(b"\r\n\r\n") {
                self.check_head()?;
            }
        }
        let at = self.at;
        self.pass(bytes.len())?;
        if self.bodies == BodyHandling::Compare && bytes != data.bytes(at, bytes.len() as u64) {
            return Err(io::Error::other("a body has wrong bytes"));
        }
        Ok(())
    }

    fn check_head(&mut self) -> io::Result<()> {
        let head = str::from_utf8(&self.head).map_err(io::Error::other)?;
        let mut fields = head.lines().filter_map(|line| line.split_once(':'));
        let len = fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        if !head.starts_with("HTTP/1.1 20")
            || len.map_or(Ok(0), |(_, len)| len.trim().parse()) != Ok(self.left)
        {
            return Err(io::Error::other(format!("unexpected response {head:?}")));
        }
        self.first_head.get_or_insert_with(Instant::now);
        self.state = State::Body;
        Ok(())
    }

    /// Moves past bytes of the body.
    fn pass(&mut self, len: usize) -> io::Result<()> {
        self.left = self
            .left
            .checked_sub(len as u64)
            .ok_or_else(|| io::Error::other("a body is too long"))?;
        self.at += len as u64;
        if self.left == 0 {
            self.state = State::Complete;
        }
        Ok(())
    }
}
