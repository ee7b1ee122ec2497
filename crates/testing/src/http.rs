//! The smallest HTTP/1.1 client that can talk to a node.
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::PATIENCE;

/// One keep-alive connection.
#[derive(Debug)]
pub struct Client {
    /// For tests that send or read bytes themselves.
    pub stream: BufReader<TcpStream>,
}

/// An answer of a server.
#[derive(Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// Names and values, in the order of the head.
    pub headers: Vec<(String, String)>,
    /// Empty if only the head was read.
    pub body: Vec<u8>,
}

impl Answer {
    /// The value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        field(&self.headers, name)
    }
}

impl Client {
    /// Connects, and waits for answers as long as [`PATIENCE`].
    pub fn connect(to: SocketAddr) -> io::Result<Self> {
        Self::connect_within(to, PATIENCE)
    }

    /// One that waits for answers no longer than this.
    pub fn connect_within(to: SocketAddr, patience: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&to, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends a `PUT`, and returns the status.
    pub fn put(&mut self, path: &str, body: &[u8]) -> io::Result<u16> {
        self.request("PUT", path, &[], Some(body)).map(|a| a.status)
    }

    /// Sends a `GET`, and reads the whole answer.
    pub fn get(&mut self, path: &str) -> io::Result<Answer> {
        self.request("GET", path, &[], None)
    }

    /// Sends a `DELETE`, and returns the status.
    pub fn delete(&mut self, path: &str) -> io::Result<u16> {
        self.request("DELETE", path, &[], None).map(|a| a.status)
    }

    /// Sends a request, and reads the whole answer.
    pub fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> io::Result<Answer> {
        self.send(method, path, headers, body)?;
        self.answer(method)
    }

    /// Sends a request.
    pub fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> io::Result<()> {
        let mut head = format!("{method} {path} HTTP/1.1\r\nhost: node\r\n");
        for (name, value) in headers {
            head.extend([name, ": ", value, "\r\n"]);
        }
        if let Some(body) = body {
            head.extend(["content-length: ", &body.len().to_string(), "\r\n"]);
        }
        head += "\r\n";
        let socket = self.stream.get_mut();
        socket.write_all(head.as_bytes())?;
        socket.write_all(body.unwrap_or_default())
    }

    /// Reads a status line and headers.
    pub fn head(&mut self) -> io::Result<Answer> {
        let (line, headers) = read_head(&mut self.stream)?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        Ok(Answer { status: status.ok_or(io::ErrorKind::InvalidData)?, headers, body: Vec::new() })
    }

    /// The body behind `head`, which answers a request of `method`.
    pub fn body(&mut self, method: &str, head: &Answer) -> io::Result<Body<'_>> {
        let has_none = method == "HEAD" || head.status == 204 || head.status == 304;
        let has_chunks = !has_none && head.header("transfer-encoding") == Some("chunked");
        let left = if has_none || has_chunks {
            0
        } else {
            let len = head.header("content-length").and_then(|len| len.parse().ok());
            len.ok_or(io::ErrorKind::InvalidData)?
        };
        Ok(Body { stream: &mut self.stream, left, has_chunks })
    }

    /// Reads a whole answer to a request of `method`.
    pub fn answer(&mut self, method: &str) -> io::Result<Answer> {
        let mut answer = self.head()?;
        self.body(method, &answer)?.read_to_end(&mut answer.body)?;
        Ok(answer)
    }
}

/// A body without its framing. Reading fails if the connection ends before the body does.
#[derive(Debug)]
pub struct Body<'a> {
    stream: &'a mut BufReader<TcpStream>,
    /// Unread bytes of the body, or of the current chunk.
    left: u64,
    /// Whether the last chunk is still to come.
    has_chunks: bool,
}

impl Read for Body<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 && self.has_chunks {
            let size = u64::from_str_radix(&read_line(self.stream)?, 16);
            self.left = size.map_err(|_| io::ErrorKind::InvalidData)?;
            if self.left == 0 {
                self.has_chunks = false;
                while !read_line(self.stream)?.is_empty() {}
            }
        }
        if self.left == 0 || buffer.is_empty() {
            return Ok(0);
        }
        let read = self.stream.take(self.left).read(buffer)?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.left -= read as u64;
        if self.left == 0 && self.has_chunks {
            read_line(self.stream)?;
        }
        Ok(read)
    }
}

/// Reads the first line and the fields of a request or a response.
pub fn read_head(stream: &mut impl BufRead) -> io::Result<(String, Vec<(String, String)>)> {
    let first = read_line(stream)?;
    let mut fields = Vec::new();
    loop {
        let line = read_line(stream)?;
        if line.is_empty() {
            return Ok((first, fields));
        }
        let (name, value) = line.split_once(':').ok_or(io::ErrorKind::InvalidData)?;
        fields.push((name.to_owned(), value.trim().to_owned()));
    }
}

/// The value of the first field with this name.
pub fn field<'a>(fields: &'a [(String, String)], name: &str) -> Option<&'a str> {
    fields.iter().find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, v)| v.as_str())
}

/// A whole line, without its end.
fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    if !line.ends_with('\n') {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    line.truncate(line.trim_end().len());
    Ok(line)
}
