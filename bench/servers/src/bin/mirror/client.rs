//! A client that pulls the model as the Python client does: `HEAD`, then `GET` on the same connection.
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::{Duration, Instant};

use bench_servers::sys;

use crate::head::HttpHead;
use crate::model::Model;

const PATIENCE: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 256 << 10;

/// How the client treats a response body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BodyHandling {
    /// The kernel drops the body without a copy, so that the client is not the limit.
    Discard,
    Compare,
}

/// The times of one pull, in seconds since the client began to connect.
pub struct PullTimes {
    pub first_byte: f64,
    pub last_byte: f64,
}

pub fn pull(
    node: SocketAddr,
    path: &str,
    model: &Model,
    body: BodyHandling,
) -> io::Result<PullTimes> {
    let began = Instant::now();
    let socket = TcpStream::connect(node)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let mut reader = BufReader::with_capacity(READ_BYTES, &socket);
    for method in ["HEAD", "GET"] {
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {node}\r\n\r\n");
        (&socket).write_all(request.as_bytes())?;
        let head = HttpHead::read(&mut reader)?;
        let status = head.word(1);
        let len = head.field("content-length").unwrap_or("no");
        if status != "200" || len.parse() != Ok(model.len) {
            return Err(io::Error::other(format!("{method} {path}: {status} with {len} bytes")));
        }
    }
    reader.fill_buf()?;
    let first_byte = began.elapsed().as_secs_f64();
    let mut received = 0;
    while received < model.len {
        sys::check_interrupt()?;
        let len = if body == BodyHandling::Discard && reader.buffer().is_empty() {
            sys::discard(&socket, (model.len - received).min(1 << 30) as usize)?
        } else {
            let bytes = reader.fill_buf()?;
            if body == BodyHandling::Compare && !model.has_at(received, bytes) {
                return Err(io::Error::other(format!("{path}: wrong bytes after {received}")));
            }
            let len = bytes.len();
            reader.consume(len);
            len
        };
        if len == 0 {
            return Err(io::Error::other(format!("{path}: the body ends after {received} bytes")));
        }
        received += len as u64;
    }
    Ok(PullTimes { first_byte, last_byte: began.elapsed().as_secs_f64() })
}

/// Sends a `HEAD`, and waits for any answer.
pub fn ask_head(server: SocketAddr, path: &str) -> io::Result<()> {
    HttpHead::read(&mut send(server, "HEAD", path, "")?).map(drop)
}

/// Compares the model or a range of it as it arrives, for at most `limit`. Returns the number of bytes that arrived.
pub fn pull_for(
    server: SocketAddr,
    path: &str,
    model: &Model,
    range: Option<Range<u64>>,
    limit: Duration,
) -> io::Result<u64> {
    let began = Instant::now();
    let field =
        range.as_ref().map(|range| format!("Range: bytes={}-{}\r\n", range.start, range.end - 1));
    let mut reader = send(server, "GET", path, &field.unwrap_or_default())?;
    let head = HttpHead::read(&mut reader)?;
    let Range { start, end } = range.unwrap_or(0..model.len);
    let status = head.word(1);
    let len = head.field("content-length").unwrap_or("no");
    if len.parse() != Ok(end - start) {
        return Err(io::Error::other(format!("GET {path}: {status} with {len} bytes")));
    }
    let mut at = start;
    while at < end && began.elapsed() < limit {
        sys::check_interrupt()?;
        let bytes = reader.fill_buf()?;
        let len = bytes.len();
        if len == 0 || !model.has_at(at, bytes) {
            return Err(io::Error::other(format!("{path}: no or wrong bytes after {at}")));
        }
        reader.consume(len);
        at += len as u64;
    }
    Ok(at - start)
}

fn send(
    to: SocketAddr,
    method: &str,
    path: &str,
    fields: &str,
) -> io::Result<impl BufRead + use<>> {
    let mut socket = TcpStream::connect(to)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket
        .write_all(format!("{method} {path} HTTP/1.1\r\nHost: {to}\r\n{fields}\r\n").as_bytes())?;
    Ok(BufReader::with_capacity(READ_BYTES, socket))
}
