//! A request as the origin reads it.
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;

use crate::http::{Body, Framing, read_head};

/// A request that reached the origin.
#[derive(Debug, Clone)]
pub struct Asked {
    /// The method, in upper case.
    pub method: String,
    /// The target, exactly as in the request line.
    pub target: String,
    /// The protocol version, such as `HTTP/1.1`.
    pub version: String,
    /// The header fields, with their names in lower case.
    pub fields: Vec<(String, String)>,
    /// The body, without its framing.
    pub body: Vec<u8>,
    /// Whether the body came to its end.
    pub complete: bool,
    /// Whether all of the response could be written; `None` while it is on its way.
    pub answered: Option<bool>,
}

impl Asked {
    /// The value of a field, which must not be repeated.
    pub fn field(&self, name: &str) -> Option<&str> {
        let mut found = self.fields.iter().filter(|(have, _)| have == name);
        let first = found.next().map(|(_, value)| value.as_str());
        assert!(found.next().is_none(), "{name} stands twice in {:?}", self.fields);
        first
    }

    /// The next request, with as much of its body as came.
    pub(super) fn read(reader: &mut BufReader<&TcpStream>) -> io::Result<Self> {
        let (line, mut fields) = read_head(reader)?;
        for (name, _) in &mut fields {
            name.make_ascii_lowercase();
        }
        let mut words = line.split_whitespace().map(str::to_owned);
        let (method, target) = words.next().zip(words.next()).ok_or(io::ErrorKind::InvalidData)?;
        let version = words.next().unwrap_or_default();
        let body = Vec::new();
        let answered = None;
        let mut asked = Self { method, target, version, fields, body, complete: true, answered };
        if asked.field("expect").is_some() {
            reader.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let framing = Framing::of(|name| asked.field(name))?;
        if framing != Framing::UntilClosed {
            asked.complete = Body::new(reader, framing).read_to_end(&mut asked.body).is_ok();
        }
        Ok(asked)
    }
}
