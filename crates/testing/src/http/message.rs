//! Heads, bodies and ranges, as the clients and the origin read them.
use std::io::{self, BufRead, Read};
use std::ops::Range;

/// An answer of a server.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// Names and values, in the order of the head.
    pub headers: Vec<(String, String)>,
    /// The body. Empty if only the head was read.
    pub body: Vec<u8>,
    /// Whether [`Self::header`] panics at a field that is repeated.
    pub(super) refuses_repeats: bool,
}

impl Answer {
    /// Reads a status line and headers.
    pub fn read_head(stream: &mut impl BufRead) -> io::Result<Self> {
        let (line, headers) = read_head(stream)?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { status, headers, body: Vec::new(), refuses_repeats: false })
    }

    /// The value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let is_refused = self.refuses_repeats && self.values(name).len() > 1;
        assert!(!is_refused, "{name} stands twice in {:?}", self.headers);
        field(&self.headers, name)
    }

    /// The values of all headers with this name.
    pub fn values(&self, name: &str) -> Vec<&str> {
        let named = self.headers.iter().filter(|(have, _)| have.eq_ignore_ascii_case(name));
        named.map(|(_, value)| value.as_str()).collect()
    }

    /// The body, which must be UTF-8.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }

    /// The body, which must be JSON.
    #[cfg(feature = "servers")]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("JSON")
    }

    /// Asserts that the answer has this status, and a problem document that states the same status.
    #[cfg(feature = "servers")]
    #[track_caller]
    pub fn assert_problem(&self, status: u16) {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        let json = self.json();
        assert_eq!(json["status"], status);
        assert!(json["detail"].as_str().is_some_and(|detail| !detail.is_empty()));
    }

    pub(super) fn framing(&self, answers_head: bool) -> io::Result<Framing> {
        if answers_head || matches!(self.status, 100..200 | 204 | 304) {
            return Ok(Framing::Length(0));
        }
        Framing::of(|name| self.header(name))
    }
}

/// Where a body ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// A body of known length, with the number of its unread bytes.
    Length(u64),
    /// A chunked body, with the number of unread bytes in the current chunk.
    Chunked(u64),
    UntilClosed,
}

impl Framing {
    pub(crate) fn of<'a>(field: impl Fn(&str) -> Option<&'a str>) -> io::Result<Self> {
        match (field("content-length").map(str::parse), field("transfer-encoding")) {
            (Some(Ok(len)), None) => Ok(Self::Length(len)),
            (None, Some(_)) => Ok(Self::Chunked(0)),
            (None, None) => Ok(Self::UntilClosed),
            (Some(_), _) => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// A body without its framing. Reading fails if the connection ends before the body does.
#[derive(Debug)]
pub struct Body<R> {
    pub(super) stream: R,
    pub(super) framing: Framing,
}

impl<R> Body<R> {
    pub(crate) fn new(stream: R, framing: Framing) -> Self {
        Self { stream, framing }
    }
}

impl<R: BufRead> Read for Body<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.framing == Framing::Chunked(0) {
            let size = u64::from_str_radix(&read_line(&mut self.stream)?, 16);
            self.framing = Framing::Chunked(size.map_err(|_| io::ErrorKind::InvalidData)?);
            if self.framing == Framing::Chunked(0) {
                while !read_line(&mut self.stream)?.is_empty() {}
                self.framing = Framing::Length(0);
            }
        }
        let (Framing::Length(left) | Framing::Chunked(left)) = &mut self.framing else {
            return self.stream.read(buffer);
        };
        if *left == 0 || buffer.is_empty() {
            return Ok(0);
        }
        let read = (&mut self.stream).take(*left).read(buffer)?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        *left -= read as u64;
        if self.framing == Framing::Chunked(0) {
            read_line(&mut self.stream)?;
        }
        Ok(read)
    }
}

/// The bytes that a `Range` with one range selects from a body of `len` bytes. Empty if it cannot be satisfied.
pub fn selected(range: &str, len: u64) -> Option<Range<u64>> {
    Some(match range.strip_prefix("bytes=")?.split_once('-')? {
        ("", suffix) => len.saturating_sub(suffix.parse().ok()?)..len,
        (first, "") => first.parse().ok()?..len,
        (first, last) => first.parse().ok()?..len.min(last.parse::<u64>().ok()?.saturating_add(1)),
    })
}

/// The `Content-Range` for these bytes, which must not be empty.
pub fn content_range(bytes: &Range<u64>, len: u64) -> String {
    format!("bytes {}-{}/{len}", bytes.start, bytes.end - 1)
}

/// Reads the first line and the fields of a request or a response.
pub fn read_head(
    stream: &mut (impl BufRead + ?Sized),
) -> io::Result<(String, Vec<(String, String)>)> {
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
fn read_line(stream: &mut (impl BufRead + ?Sized)) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    if !line.ends_with('\n') {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    line.truncate(line.trim_end().len());
    Ok(line)
}
