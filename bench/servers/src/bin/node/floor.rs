//! The floor for hits, and the origin: one thread that answers `GET /ANYTHING/SIZE/N` from the data file, and looks nothing up.
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{SendFlags, sockopt};

use crate::data::{DataFile, KIB, MIB};

/// MiB a second at which bodies below `/herd/` are sent.
pub const HERD_PACE: u32 = 100;

/// How bodies are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SendMethod {
    /// Writes from the mapped data file.
    Write,
    Sendfile,
    /// `sendfile` with `TCP_CORK` around each response.
    Corked,
    /// `sendfile` from 16 KiB on.
    BySize,
}

/// Counters of the traffic that the server has served.
#[derive(Default)]
pub struct ServedCounts {
    pub requests: AtomicU64,
    /// Bytes of bodies that sockets have taken, except below `/herd/`.
    pub bytes: AtomicU64,
}

/// Runs the server as the only job of this process.
pub fn run(way: &str, port: &str, data: &Path) -> io::Result<()> {
    let way = match way {
        "write" => SendMethod::Write,
        "sendfile" => SendMethod::Sendfile,
        "corked" => SendMethod::Corked,
        _ => SendMethod::BySize,
    };
    let data = Arc::new(DataFile::open(data)?);
    serve(&listen(port.parse().map_err(io::Error::other)?)?, &data, way, &ServedCounts::default())
}

pub fn listen(port: u16) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
    rustix::net::listen(&listener, 4096)?;
    Ok(listener)
}

/// Serves until the process ends.
pub fn serve(
    listener: &TcpListener,
    data: &Arc<DataFile>,
    way: SendMethod,
    served: &ServedCounts,
) -> io::Result<()> {
    const LISTENER: u64 = u64::MAX;
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&poller, listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    // By their descriptors.
    let mut connections: Vec<Option<AcceptedConnection>> = Vec::new();
    let mut events = Vec::with_capacity(64);
    let mut request = [0; 4096];
    loop {
        events.clear();
        match epoll::wait(&poller, spare_capacity(&mut events), None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for &epoll::Event { flags, data: token, .. } in &events {
            if token.u64() == LISTENER {
                let (socket, _) = listener.accept()?;
                socket.set_nonblocking(true)?;
                socket.set_nodelay(true)?;
                let index = socket.as_raw_fd() as usize;
                epoll::add(
                    &poller,
                    &socket,
                    EventData::new_u64(index as u64),
                    EventFlags::IN | EventFlags::OUT | EventFlags::ET,
                )?;
                connections.resize_with(connections.len().max(index + 1), || None);
                connections[index] = Some(AcceptedConnection {
                    socket,
                    way,
                    head: Vec::new(),
                    head_sent: 0,
                    at: 0,
                    left: 0,
                });
                continue;
            }
            let slot = &mut connections[token.u64() as usize];
            let Some(connection) = slot else { continue };
            let asked = if flags.contains(EventFlags::IN) {
                connection.read(&mut request, data)
            } else {
                Ok(None)
            };
            served.requests.fetch_add(u64::from(matches!(asked, Ok(Some(_)))), Ordering::Relaxed);
            if let Ok(Some(Pace::Herd)) = asked {
                epoll::delete(&poller, &connection.socket)?;
                let connection = slot.take();
                let data = data.clone();
                thread::spawn(move || connection.map(|connection| connection.send_slowly(&data)));
            } else if asked
                .and_then(|_| connection.send(data, served))
                .is_err_and(|error| error.kind() != ErrorKind::WouldBlock)
            {
                *slot = None;
            }
        }
    }
}

enum Pace {
    Full,
    Herd,
}

struct AcceptedConnection {
    socket: TcpStream,
    way: SendMethod,
    head: Vec<u8>,
    head_sent: usize,
    /// The offset of the body's first unsent byte in the data file.
    at: u64,
    left: u64,
}

impl AcceptedConnection {
    /// Reads a request, if there is one, and prepares its response. Requests are short and not pipelined, so one read has all of one.
    fn read(&mut self, buffer: &mut [u8], data: &DataFile) -> io::Result<Option<Pace>> {
        let len = match self.socket.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            read => read?,
        };
        let request = str::from_utf8(&buffer[..len]).map_err(io::Error::other)?;
        let (size, number, range) = parse(request).ok_or(ErrorKind::InvalidData)?;
        let (first, last) =
            range.map_or((0, size - 1), |(first, last)| (first, last.min(size - 1)));
        (self.at, self.left, self.head_sent) =
            (data.start_of(size, number) + first, last + 1 - first, 0);
        self.head.clear();
        match range {
            Some(_) => write!(
                self.head,
                "HTTP/1.1 206 Partial Content\r\nContent-Range: bytes {first}-{last}/{size}\r\n"
            )?,
            None => self.head.extend(b"HTTP/1.1 200 OK\r\n"),
        }
        write!(
            self.head,
            "Content-Length: {}\r\nContent-Type: application/octet-stream\r\n",
            self.left
        )?;
        self.head.extend(
            b"Cache-Control: public, max-age=86400\r\nETag: \"1\"\r\nAccept-Ranges: bytes\r\n\r\n",
        );
        if self.way == SendMethod::Corked {
            sockopt::set_tcp_cork(&self.socket, true)?;
        }
        Ok(Some(if request.starts_with("GET /herd/") { Pace::Herd } else { Pace::Full }))
    }

    /// Sends until the response is out or the socket is full.
    fn send(&mut self, data: &DataFile, served: &ServedCounts) -> io::Result<()> {
        while self.left > 0 {
            let head = &self.head[self.head_sent..];
            let sent = if self.way == SendMethod::Write
                || (self.way == SendMethod::BySize && self.left < 16 * KIB)
            {
                // `sendmsg`, because `writev` passes through the checks of the file layer.
                let parts = [IoSlice::new(head), IoSlice::new(data.bytes(self.at, self.left))];
                rustix::net::sendmsg(
                    &self.socket,
                    &parts,
                    &mut Default::default(),
                    SendFlags::empty(),
                )?
            } else if head.is_empty() {
                rustix::fs::sendfile(
                    &self.socket,
                    &data.file,
                    Some(&mut { self.at }),
                    self.left as usize,
                )?
            } else {
                rustix::net::send(&self.socket, head, SendFlags::MORE)?
            };
            let of_body = sent.saturating_sub(head.len()) as u64;
            served.bytes.fetch_add(of_body, Ordering::Relaxed);
            self.head_sent += sent.min(head.len());
            self.at += of_body;
            self.left -= of_body;
            if self.way == SendMethod::Corked && self.left == 0 {
                sockopt::set_tcp_cork(&self.socket, false)?;
            }
        }
        Ok(())
    }

    /// Sends the response at [`HERD_PACE`], and closes the connection.
    fn send_slowly(mut self, data: &DataFile) -> io::Result<()> {
        self.socket.set_nonblocking(false)?;
        self.socket.write_all(&self.head)?;
        let began = Instant::now();
        for (sent_mib, piece) in (0..).zip(data.bytes(self.at, self.left).chunks(MIB as usize)) {
            thread::sleep(
                (Duration::from_secs(sent_mib) / HERD_PACE).saturating_sub(began.elapsed()),
            );
            self.socket.write_all(piece)?;
        }
        Ok(())
    }
}

/// The offsets of the first and the last byte of a range.
type ByteRange = (u64, u64);

/// The size and number of the object, and the requested range.
fn parse(request: &str) -> Option<(u64, u64, Option<ByteRange>)> {
    let mut path = request.split(' ').nth(1)?.rsplit('/');
    let number = path.next()?.parse().ok()?;
    let size = path.next()?.parse().ok()?;
    let range = request.split_once("ange: bytes=").and_then(|(_, rest)| {
        let (first, last) = rest.lines().next()?.split_once('-')?;
        Some((first.parse().ok()?, last.parse().unwrap_or(u64::MAX)))
    });
    Some((size, number, range))
}
