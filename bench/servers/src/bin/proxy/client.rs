//! Clients that compare every byte they get.
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::origin::bytes_at;

/// One kept connection.
pub struct Connection {
    stream: TcpStream,
    host: String,
    buffer: Vec<u8>,
}

impl Connection {
    pub fn open(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("connected");
        stream.set_nodelay(true).expect("an option");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("an option");
        Self { stream, host: format!("127.0.0.1:{port}"), buffer: vec![0; 256 * 1024] }
    }

    /// Fetches `/KIND/BYTES/NAME` and gives the time until its first byte. Anything but the right bytes is an error.
    pub fn get(&mut self, target: &str) -> io::Result<Duration> {
        let len = target.split('/').nth(2).and_then(|bytes| bytes.parse().ok()).expect("a length");
        self.stream.write_all(format!("GET {target} HTTP/1.1\r\nhost: {}\r\n\r\n", self.host).as_bytes())?;
        self.answer(0..len)
    }

    /// Fetches a part of it.
    pub fn get_range(&mut self, target: &str, range: Range<u64>) -> io::Result<Duration> {
        let (host, start, last) = (&self.host, range.start, range.end - 1);
        let head = format!("GET {target} HTTP/1.1\r\nhost: {host}\r\nrange: bytes={start}-{last}\r\n\r\n");
        self.stream.write_all(head.as_bytes())?;
        self.answer(range)
    }

    fn answer(&mut self, expected: Range<u64>) -> io::Result<Duration> {
        let asked = Instant::now();
        let mut filled = 0;
        let body = loop {
            match self.stream.read(&mut self.buffer[filled..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
            if let Some(end) = self.buffer[..filled].windows(4).position(|four| four == b"\r\n\r\n") {
                break end + 4;
            }
        };
        let first = asked.elapsed();
        let head = String::from_utf8_lossy(&self.buffer[..body]).to_ascii_lowercase();
        let len = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
        if !head.starts_with("http/1.1 20") || len != Some(expected.end - expected.start) {
            return Err(io::Error::other(head));
        }
        let mut at = expected.start;
        let mut unread = body..filled;
        loop {
            let mut rest = &self.buffer[unread];
            while !rest.is_empty() {
                let right = bytes_at(at);
                let len = right.len().min(rest.len());
                if rest[..len] != right[..len] {
                    return Err(io::Error::other(format!("wrong bytes at {at}")));
                }
                at += len as u64;
                rest = &rest[len..];
            }
            if at >= expected.end {
                return Ok(first);
            }
            let room = self.buffer.len().min((expected.end - at) as usize);
            match self.stream.read(&mut self.buffer[..room])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => unread = 0..read,
            }
        }
    }
}

/// Has `clients` connections make `requests` together, each for another target.
pub fn fetch_all(port: u16, clients: u64, requests: u64, target: impl Fn(u64) -> String + Sync) -> io::Result<Vec<Duration>> {
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let client = || {
            let mut connection = Connection::open(port);
            let mut waits = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= requests {
                    return Ok(waits);
                }
                waits.push(connection.get(&target(number))?);
            }
        };
        let clients: Vec<_> = (0..clients).map(|_| scope.spawn(client)).collect();
        clients.into_iter().map(|client| client.join().expect("a client")).collect::<io::Result<Vec<_>>>().map(|waits| waits.concat())
    })
}
