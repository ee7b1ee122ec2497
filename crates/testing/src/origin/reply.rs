//! Scripted replies of an origin, including stalls and broken connections.
use std::fmt;
use std::io::{self, BufWriter, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::request::Asked;
use crate::http::{content_range, selected};

/// Room for a head and a slice of 64 KiB. If a busy machine paused the origin between the two, a node would request the slice again.
const WRITE_BUFFER_BYTES: usize = 72 * 1024;

static HELD_REPLIES: AtomicUsize = AtomicUsize::new(0);

/// A response as the origin sends it.
#[derive(Debug, Clone)]
#[must_use]
pub struct Reply {
    status: u16,
    /// Lines of the head, without their ends.
    fields: Vec<String>,
    interim: Vec<String>,
    body: Bytes,
    framing: Framing,
    /// The scripted events, ordered by their offsets in the body. An offset of `None` means before the head.
    events: Vec<(Option<usize>, Event)>,
}

#[derive(Debug, Clone, Copy)]
enum Framing {
    /// `Content-Length`, which need not be true.
    Length(Option<usize>),
    Chunked,
    /// The body ends with the connection.
    Close,
}

#[derive(Clone)]
enum Event {
    Call(Arc<dyn Fn() + Send + Sync>),
    Cut,
    Reset,
}

/// Holds responses back until it is dropped.
#[derive(Debug)]
pub struct Hold(Sender<()>);

impl Hold {
    /// Whether any reply of this process is waiting for its release.
    pub fn is_any_reached() -> bool {
        HELD_REPLIES.load(Ordering::SeqCst) > 0
    }

    /// Lets the responses go on.
    pub fn release(self) {
        drop(self.0);
    }
}

impl Reply {
    /// A 200 with this body.
    pub fn ok(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::status(200) }
    }

    /// A 206 with this body. Add its `Content-Range` by [`Self::with`].
    pub fn part(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::status(206) }
    }

    /// The 200, 206 or 416 for a request with this `Range`, and a body of `len` bytes. `bytes` makes the part that is sent.
    ///
    /// As most stores do, it ignores several ranges.
    pub fn ranged<B: Into<Bytes>>(
        range: Option<&str>,
        len: usize,
        bytes: impl FnOnce(Range<usize>) -> B,
    ) -> Self {
        match range.and_then(|range| selected(range, len as u64)) {
            None => Self::ok(bytes(0..len)),
            Some(part) if part.is_empty() => {
                Self::status(416).with(format!("content-range: bytes */{len}"))
            }
            Some(part) => {
                let [start, end] = [part.start, part.end].map(|at| usize::try_from(at).unwrap());
                let field = format!("content-range: {}", content_range(&part, len as u64));
                Self::part(bytes(start..end)).with(field)
            }
        }
    }

    /// A response without a body.
    pub fn status(status: u16) -> Self {
        Self {
            status,
            fields: Vec::new(),
            interim: Vec::new(),
            body: Bytes::new(),
            framing: Framing::Length(None),
            events: Vec::new(),
        }
    }

    /// The length of the body.
    pub fn body_len(&self) -> usize {
        self.body.len()
    }

    /// Replaces the status.
    pub fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Adds a field: `name: value`.
    pub fn with(mut self, field: impl Into<String>) -> Self {
        self.fields.push(field.into());
        self
    }

    /// Sends a head like `103 Early Hints\r\nlink: </a>` before the response.
    pub fn after(mut self, interim: &str) -> Self {
        self.interim.push(interim.to_owned());
        self
    }

    /// The body is sent in chunks.
    pub fn chunked(mut self) -> Self {
        self.framing = Framing::Chunked;
        self
    }

    /// The body ends with the connection.
    pub fn until_closed(mut self) -> Self {
        self.framing = Framing::Close;
        self
    }

    /// Declares this `Content-Length`, whatever the real length of the body is.
    pub fn claims(mut self, length: usize) -> Self {
        self.framing = Framing::Length(Some(length));
        self
    }

    /// Pauses the response before its head, until the returned [`Hold`] is released.
    pub fn held(self) -> (Self, Hold) {
        self.wait(None)
    }

    /// Pauses the response after `offset` bytes of the body, until the returned [`Hold`] is released.
    pub fn held_at(self, offset: usize) -> (Self, Hold) {
        self.wait(Some(offset))
    }

    /// Calls a function after this many bytes of the body have been written. The response waits for it.
    pub fn calls_at(mut self, offset: usize, call: impl Fn() + Send + Sync + 'static) -> Self {
        self.events.push((Some(offset), Event::Call(Arc::new(call))));
        self
    }

    /// Closes the connection in place of a response.
    pub fn cut(mut self) -> Self {
        self.events.push((None, Event::Cut));
        self
    }

    /// Closes the connection after this many bytes of the body.
    pub fn cut_at(mut self, offset: usize) -> Self {
        self.events.push((Some(offset), Event::Cut));
        self
    }

    /// Resets the connection in place of a response.
    pub fn reset(mut self) -> Self {
        self.events.push((None, Event::Reset));
        self
    }

    /// Resets the connection after this many bytes of the body.
    pub fn reset_at(mut self, offset: usize) -> Self {
        self.events.push((Some(offset), Event::Reset));
        self
    }

    fn wait(mut self, offset: Option<usize>) -> (Self, Hold) {
        let (sender, receiver) = channel();
        let released = Mutex::new(receiver);
        // An error is the release: the other end was dropped.
        let wait = move || {
            HELD_REPLIES.fetch_add(1, Ordering::SeqCst);
            released.lock().unwrap().recv().unwrap_or_default();
            HELD_REPLIES.fetch_sub(1, Ordering::SeqCst);
        };
        self.events.push((offset, Event::Call(Arc::new(wait))));
        (self, Hold(sender))
    }

    /// Writes the response, with the head and a short body in one piece. Returns whether the connection can be used again.
    pub(super) fn send(&self, stream: &TcpStream, asked: &Asked) -> io::Result<bool> {
        let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, stream);
        let can_be_used = self.write(&mut writer, asked)?;
        writer.flush()?;
        Ok(can_be_used)
    }

    fn write(&self, writer: &mut BufWriter<&TcpStream>, asked: &Asked) -> io::Result<bool> {
        for (_, event) in self.events.iter().filter(|(offset, _)| offset.is_none()) {
            if !event.happen(writer)? {
                return Ok(false);
            }
        }
        for interim in &self.interim {
            writer.write_all(format!("HTTP/1.1 {interim}\r\n\r\n").as_bytes())?;
        }
        writer.write_all(self.head().as_bytes())?;
        if asked.method == "HEAD" || matches!(self.status, 204 | 304) {
            return Ok(true);
        }
        let mut sent = 0;
        for (offset, event) in self.events.iter().filter_map(|(at, event)| Some(((*at)?, event))) {
            self.write_part(writer, sent, offset)?;
            sent = offset;
            if !event.happen(writer)? {
                return Ok(false);
            }
        }
        self.write_part(writer, sent, self.body.len())?;
        if let Framing::Chunked = self.framing {
            writer.write_all(b"0\r\n\r\n")?;
        }
        Ok(matches!(self.framing, Framing::Length(None) | Framing::Chunked))
    }

    fn head(&self) -> String {
        // hyper copies an unusual reason phrase, which would show in counts of allocations.
        let reason = if self.status == 200 { "OK" } else { "status" };
        let mut lines = vec![format!("HTTP/1.1 {} {reason}", self.status)];
        lines.extend_from_slice(&self.fields);
        match self.framing {
            Framing::Length(_) if matches!(self.status, 204 | 304) => {}
            Framing::Length(length) => {
                lines.push(format!("content-length: {}", length.unwrap_or(self.body.len())));
            }
            Framing::Chunked => lines.push("transfer-encoding: chunked".to_owned()),
            Framing::Close => lines.push("connection: close".to_owned()),
        }
        lines.join("\r\n") + "\r\n\r\n"
    }

    fn write_part(&self, writer: &mut impl Write, from: usize, to: usize) -> io::Result<()> {
        let part = &self.body[from..to];
        if part.is_empty() {
            return Ok(());
        }
        if let Framing::Chunked = self.framing {
            writer.write_all(format!("{:x}\r\n", part.len()).as_bytes())?;
            writer.write_all(part)?;
            return writer.write_all(b"\r\n");
        }
        writer.write_all(part)
    }
}

impl Event {
    /// Carries out the event. Returns whether the response continues.
    fn happen(&self, writer: &mut BufWriter<&TcpStream>) -> io::Result<bool> {
        writer.flush()?;
        match self {
            Self::Call(call) => {
                call();
                Ok(true)
            }
            Self::Cut => Ok(false),
            Self::Reset => {
                rustix::net::sockopt::set_socket_linger(writer.get_ref(), Some(Duration::ZERO))?;
                Ok(false)
            }
        }
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Call(_) => "Call",
            Self::Cut => "Cut",
            Self::Reset => "Reset",
        })
    }
}
