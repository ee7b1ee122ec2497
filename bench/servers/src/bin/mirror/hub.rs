//! A stand-in for the model hub, and for the storage to which it redirects.
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::head::HttpHead;
use crate::model::Model;

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
/// The repository whose file has a digest.
pub const VERIFIED: &str = "verified";
/// A repository with the same file, and no digest.
pub const UNVERIFIED: &str = "unverified";

/// The servers of the hub and its storage, which run until the program ends.
pub struct Hub {
    pub address: SocketAddr,
    pub storage: SocketAddr,
    model_bytes: u64,
    sent_bytes: Arc<AtomicU64>,
}

impl Hub {
    /// Starts both servers. `rate` limits each connection to the storage, in bytes per second.
    pub fn start(model: &Arc<Model>, rate: Option<u64>) -> io::Result<Self> {
        let sent_bytes = Arc::<AtomicU64>::default();
        let stored_model = model.clone();
        let counter = sent_bytes.clone();
        let storage = serve(move |request, socket| {
            send_file(&stored_model, rate, &counter, request, socket)
        })?;
        let digest = model.sha256();
        let len = model.len;
        let address = serve(move |request, mut socket| {
            let promise = match request.word(1) {
                path if path == file_in(VERIFIED) => format!("X-Linked-ETag: \"{digest}\"\r\n"),
                path if path == file_in(UNVERIFIED) => String::new(),
                _ => {
                    return socket
                        .write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n");
                }
            };
            let head = format!(
                "HTTP/1.1 302 Found\r\nLocation: http://{storage}/model?Signature=1\r\nCache-Control: no-store\r\n\
                 X-Repo-Commit: {COMMIT}\r\nX-Linked-Size: {len}\r\n{promise}Content-Length: 0\r\n\r\n"
            );
            socket.write_all(head.as_bytes())
        })?;
        Ok(Self { address, storage, model_bytes: len, sent_bytes })
    }

    /// How often the storage has sent the model since the last call, whole or in ranges, rounded.
    pub fn take_transfers(&self) -> u64 {
        (self.sent_bytes.swap(0, Ordering::SeqCst) + self.model_bytes / 2) / self.model_bytes
    }
}

/// The path of the model at the hub.
pub fn file_in(repository: &str) -> String {
    format!("/acme/{repository}/resolve/{COMMIT}/model.safetensors")
}

/// Answers on a free port, with a thread for each connection.
fn serve(
    answer: impl Fn(&HttpHead, &TcpStream) -> io::Result<()> + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let answer = Arc::new(answer);
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let answer = answer.clone();
            // An error ends the connection, and the client of the node reports what follows from that.
            std::thread::spawn(move || -> io::Result<()> {
                socket.set_nodelay(true)?;
                let mut reader = BufReader::new(&socket);
                loop {
                    answer(&HttpHead::read(&mut reader)?, &socket)?;
                }
            });
        }
    });
    Ok(address)
}

fn send_file(
    model: &Model,
    rate: Option<u64>,
    sent_bytes: &AtomicU64,
    request: &HttpHead,
    mut socket: &TcpStream,
) -> io::Result<()> {
    let (status, range) = match request.field("range").and_then(|range| part(range, model.len)) {
        Some(range) => {
            let first = range.start;
            let last = range.end - 1;
            let len = model.len;
            (format!("206 Partial Content\r\nContent-Range: bytes {first}-{last}/{len}"), range)
        }
        None => ("200 OK".to_owned(), 0..model.len),
    };
    let len = range.end - range.start;
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {len}\r\nContent-Type: application/octet-stream\r\nETag: \"model\"\r\n\
         Accept-Ranges: bytes\r\nCache-Control: max-age=86400\r\n\r\n"
    );
    socket.write_all(head.as_bytes())?;
    if request.word(0) == "HEAD" {
        return Ok(());
    }
    let began = Instant::now();
    let step = if rate.is_some() { 64 << 10 } else { 4 << 20 };
    for at in range.clone().step_by(step) {
        let end = range.end.min(at + step as u64);
        if let Some(rate) = rate {
            let due = Duration::from_secs_f64((end - range.start) as f64 / rate as f64);
            std::thread::sleep(due.saturating_sub(began.elapsed()));
        }
        // Counted first, so that a client cannot end before its bytes are counted.
        sent_bytes.fetch_add(end - at, Ordering::SeqCst);
        model.send(at..end, socket)?;
    }
    Ok(())
}

/// Parses `bytes=FIRST-[LAST]` for a body of `len` bytes.
fn part(range: &str, len: u64) -> Option<Range<u64>> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { len } else { last.parse::<u64>().ok()?.min(len - 1) + 1 };
    Some(first.parse().ok()?..end).filter(|range| !range.is_empty())
}
