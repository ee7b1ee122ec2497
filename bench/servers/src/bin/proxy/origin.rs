//! An origin that answers `/KIND/BYTES/NAME` with a body of that length, and counts its requests.
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// Bodies repeat this. Its length is no multiple of any usual one, so that bytes from a wrong place are noticed.
static BLOCK: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..1_000_003).map(|_| next()).collect()
});

/// The bytes of any body from `at` on, as far as they lie in one piece.
pub fn bytes_at(at: u64) -> &'static [u8] {
    &BLOCK[(at % BLOCK.len() as u64) as usize..]
}

#[derive(Default)]
struct Counts {
    requests: AtomicU64,
    bytes: AtomicU64,
    /// MiB a second for each response; 0: as fast as it goes.
    pace: AtomicU64,
}

/// A running origin. It ends with the program.
pub struct Origin {
    pub port: u16,
    counts: Arc<Counts>,
}

impl Origin {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let counts = Arc::<Counts>::default();
        let origin = Self { port, counts: counts.clone() };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let counts = counts.clone();
                // A proxy that goes away ends its connections as it likes.
                std::thread::spawn(move || serve(stream, &counts).ok());
            }
        });
        origin
    }

    pub fn set_pace(&self, mib_s: u64) {
        self.counts.pace.store(mib_s, Ordering::Relaxed);
    }

    /// Requests and bytes of bodies since the last call.
    pub fn take_counts(&self) -> (u64, u64) {
        (self.counts.requests.swap(0, Ordering::Relaxed), self.counts.bytes.swap(0, Ordering::Relaxed))
    }
}

fn serve(stream: TcpStream, counts: &Counts) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut line = String::new();
    loop {
        line.clear();
        if reader.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let total = line.split('/').nth(2).and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
        let mut range = None;
        while line.trim_end() != "" {
            line.clear();
            reader.read_line(&mut line)?;
            if let Some((name, value)) = line.split_once(':')
                && name.eq_ignore_ascii_case("range")
            {
                range = wanted(value.trim(), total);
            }
        }
        counts.requests.fetch_add(1, Ordering::Relaxed);
        answer(&stream, total, range, counts)?;
    }
}

fn wanted(value: &str, total: u64) -> Option<Range<u64>> {
    let (start, last) = value.strip_prefix("bytes=")?.split_once('-')?;
    let end = last.parse::<u64>().map_or(total, |last| (last + 1).min(total));
    Some(start.parse().ok()?..end)
}

fn answer(mut stream: &TcpStream, total: u64, range: Option<Range<u64>>, counts: &Counts) -> io::Result<()> {
    let status = match &range {
        Some(range) => format!("206 Partial Content\r\nContent-Range: bytes {}-{}/{total}", range.start, range.end - 1),
        None => "200 OK".to_owned(),
    };
    let Range { start: mut at, end } = range.unwrap_or(0..total);
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\nCache-Control: max-age=3600\r\nETag: \"1\"\r\n\
         Last-Modified: Tue, 01 Dec 2026 00:00:00 GMT\r\nAccept-Ranges: bytes\r\nContent-Type: application/octet-stream\r\n\r\n",
        end - at
    );
    // Head and first bytes in one packet, as a good server sends them.
    let first = &bytes_at(at)[..(end - at).min(bytes_at(at).len() as u64).min(64 << 10) as usize];
    stream.write_all(&[head.as_bytes(), first].concat())?;
    at += first.len() as u64;
    let (started, from, pace) = (Instant::now(), at, counts.pace.load(Ordering::Relaxed));
    counts.bytes.fetch_add(first.len() as u64, Ordering::Relaxed);
    while at < end {
        let bytes = bytes_at(at);
        let piece = &bytes[..bytes.len().min((end - at) as usize).min(256 << 10)];
        stream.write_all(piece)?;
        at += piece.len() as u64;
        counts.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        if pace > 0 {
            let due = Duration::from_secs_f64((at - from) as f64 / (pace << 20) as f64);
            std::thread::sleep(due.saturating_sub(started.elapsed()));
        }
    }
    Ok(())
}
