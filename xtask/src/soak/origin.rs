//! The server of a site. Now and then it is slow, answers 500, stalls or breaks off.
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use straightway_testing::http::{field, read_head};
use straightway_testing::{DescribedBody, Random};

use super::site::{File, Site, Validator, content_range, selected};

/// The route's `stall_timeout`. A stall of the origin lasts a little longer.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(8);
/// Below this path, the origin has a body for any name that ends with its length, such as `a/1000`.
pub(super) const ANY: &str = "/site/any/";
/// How long a failure of the origin may take to reach the clients of a node on a busy machine.
const ECHO: Duration = Duration::from_secs(2);

/// Serves until the process ends, with a thread for each connection. Returns the URL.
pub(super) fn start(site: Arc<Site>, mut random: Random) -> io::Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let url = format!("http://{}", listener.local_addr()?);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (site, random) = (site.clone(), Random::new(random.next_u64()));
            thread::spawn(move || Connection { stream: &stream, site: &site, random }.serve());
        }
    });
    Ok(url)
}

struct Connection<'a> {
    stream: &'a TcpStream,
    site: &'a Site,
    random: Random,
}

impl Connection<'_> {
    /// Answers requests until one side breaks off.
    fn serve(mut self) -> io::Result<()> {
        self.stream.set_nodelay(true)?;
        let mut requests = BufReader::new(self.stream);
        loop {
            let (line, fields) = read_head(&mut requests)?;
            let mut words = line.split(' ');
            let (method, path) = words.next().zip(words.next()).unwrap_or_default();
            match self.site.files.iter().find(|file| file.path == path) {
                Some(file) if method == "POST" => {
                    let version = format!("x-version: {}", file.change());
                    self.send_head(200, &[version, "content-length: 0".into()])?;
                }
                Some(file) => self.send_file(file, method, &fields)?,
                None => self.send_any(path)?,
            }
        }
    }

    fn send_any(&mut self, path: &str) -> io::Result<()> {
        let len = path.strip_prefix(ANY).and_then(|name| name.rsplit('/').next()?.parse().ok());
        let Some(len) = len else { return self.send_head(404, &["content-length: 0".into()]) };
        self.send_head(
            200,
            &[format!("content-length: {len}"), "cache-control: max-age=600".into()],
        )?;
        self.send_bytes(DescribedBody::new(path, 1), 0..len, false)
    }

    fn send_file(
        &mut self,
        file: &File,
        method: &str,
        asked: &[(String, String)],
    ) -> io::Result<()> {
        // Read before the delay, so that a purge can overtake this response.
        let version = file.version();
        if self.random.one_in(4) {
            thread::sleep(Duration::from_millis(self.random.below(150)));
        }
        if self.fails_one_in(100) {
            file.note_failure(ECHO);
            if self.random.one_in(2) {
                return self.send_head(500, &["content-length: 0".into()]);
            }
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let kind = field(asked, "x-kind").unwrap_or_default();
        let etag = match file.validator {
            Validator::Strong => Some(format!("\"{}{version}\"", file.variant(kind))),
            Validator::Weak => Some(format!("W/\"{}{version}\"", file.variant(kind))),
            Validator::Missing => None,
        };
        let mut head = vec![
            format!("cache-control: {}", file.cache_control),
            format!("cache-tag: {}", file.tag),
        ];
        head.extend(etag.iter().map(|etag| format!("etag: {etag}")));
        head.extend(file.varies.then(|| "vary: x-kind".into()));
        if etag.is_some() && field(asked, "if-none-match") == etag.as_deref() {
            return self.send_head(304, &head);
        }
        let len = file.len(version);
        let is_same = field(asked, "if-range").is_none_or(|tag| Some(tag) == etag.as_deref());
        let range = field(asked, "range").filter(|_| is_same && !file.is_chunked);
        let (status, bytes) = match range.and_then(|range| selected(range, len)) {
            None => (200, 0..len),
            Some(bytes) if bytes.is_empty() => {
                return self.send_head(
                    416,
                    &[format!("content-range: bytes */{len}"), "content-length: 0".into()],
                );
            }
            Some(bytes) => {
                head.push(format!("content-range: {}", content_range(&bytes, len)));
                (206, bytes)
            }
        };
        head.push(format!("x-version: {version}"));
        head.push(if file.is_chunked {
            "transfer-encoding: chunked".into()
        } else {
            format!("content-length: {}", bytes.end - bytes.start)
        });
        self.send_head(status, &head)?;
        if method == "HEAD" {
            Ok(())
        } else {
            self.send_body(file, file.body(kind, version), bytes)
        }
    }

    fn send_body(&mut self, file: &File, body: DescribedBody, bytes: Range<u64>) -> io::Result<()> {
        if !bytes.is_empty() && self.fails_one_in(30) {
            let cut = bytes.start + self.random.below(bytes.end - bytes.start);
            self.send_bytes(body, bytes.start..cut, file.is_chunked)?;
            let stall = if self.random.one_in(10) { STALL_TIMEOUT + ECHO } else { Duration::ZERO };
            file.note_failure(stall + ECHO);
            thread::sleep(stall);
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.send_bytes(body, bytes, file.is_chunked)?;
        self.stream.write_all(if file.is_chunked { b"0\r\n\r\n" } else { b"" })
    }

    fn send_bytes(
        &mut self,
        body: DescribedBody,
        bytes: Range<u64>,
        in_chunks: bool,
    ) -> io::Result<()> {
        let most = self.random.one_of(&[50_001, 1 << 18]);
        let pause = Duration::from_millis(if self.random.one_in(5) { 3 } else { 0 });
        for at in bytes.clone().step_by(most) {
            let len = usize::try_from(bytes.end - at).map_or(most, |left| left.min(most));
            let mut piece = body.part(at, len);
            if in_chunks {
                piece = [format!("{len:x}\r\n").as_bytes(), &piece, b"\r\n"].concat();
            }
            self.stream.write_all(&piece)?;
            thread::sleep(pause);
        }
        Ok(())
    }

    fn send_head(&mut self, status: u16, fields: &[String]) -> io::Result<()> {
        let head = format!("HTTP/1.1 {status} Status\r\n{}\r\n\r\n", fields.join("\r\n"));
        self.stream.write_all(head.as_bytes())
    }

    fn fails_one_in(&mut self, n: u64) -> bool {
        self.random.one_in(n) && !self.site.is_calm.load(SeqCst)
    }
}
