//! A client that pulls the model as the Python client does: `HEAD`, then `GET` on the same connection.
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bench_servers::sys;

use crate::head::Head;
use crate::model::Model;

const PATIENCE: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 256 << 10;

/// What the client does with the body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// The kernel drops it without a copy, so that the client is not the limit.
    Discard,
    Compare,
}

/// Seconds from before the connection was made.
pub struct Pulled {
    pub first_byte: f64,
    pub last_byte: f64,
}

pub fn pull(node: SocketAddr, path: &str, model: &Model, body: Body) -> io::Result<Pulled> {
    let began = Instant::now();
    let socket = TcpStream::connect(node)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let mut reader = BufReader::with_capacity(READ_BYTES, &socket);
    for method in ["HEAD", "GET"] {
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {node}\r\n\r\n");
        (&socket).write_all(request.as_bytes())?;
        let head = Head::read(&mut reader)?;
        let (status, len) = (head.word(1), head.field("content-length").unwrap_or("no"));
        if status != "200" || len.parse() != Ok(model.len) {
            return Err(io::Error::other(format!("{method} {path}: {status} with {len} bytes")));
        }
    }
    reader.fill_buf()?;
    let (first_byte, mut received) = (began.elapsed().as_secs_f64(), 0);
    while received < model.len {
        sys::check_interrupt()?;
        let len = if body == Body::Discard && reader.buffer().is_empty() {
            sys::discard(&socket, (model.len - received).min(1 << 30) as usize)?
        } else {
            let bytes = reader.fill_buf()?;
            if body == Body::Compare && !model.has_at(received, bytes) {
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
    Ok(Pulled { first_byte, last_byte: began.elapsed().as_secs_f64() })
}
