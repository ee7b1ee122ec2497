//! Clients for hot objects, whose latency is measured, and clients for cold ones, which keep the disk busy.
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The number of connections that ask for hot objects.
const HOT_CLIENTS: u64 = 8;
const HOT_EVERY: Duration = Duration::from_millis(2);
/// The number of connections that ask for cold objects, without a pause.
const COLD_CLIENTS: u64 = 16;
/// Zipf exponent of the cold objects: the n-th is requested 1/n^this as often as the first.
const ZIPF: f64 = 0.9;

/// The names and the number of the objects.
#[derive(Clone, Copy)]
pub struct ObjectSet {
    pub hot: u64,
    pub cold: u64,
    pub cold_bytes: usize,
}

/// The latency of the hot clients, and the throughput of the cold ones.
pub struct LoadResult {
    pub p50_us: f64,
    pub p99_us: f64,
    pub cold_mib_s: f64,
    /// The share of the time in which the host of a virtual machine gave its processors to others. Near 1 %, that alone sets the p99.
    pub stolen_percent: f64,
}

/// Runs hot clients, with cold ones beside them if asked to.
pub fn run(port: u16, objects: ObjectSet, cold: bool, seconds: u64) -> LoadResult {
    let stop = AtomicBool::new(false);
    let cold_bytes = AtomicU64::new(0);
    let shares = zipf(objects.cold);
    let started = Instant::now();
    let before = ticks();
    let mut waits: Vec<u64> = std::thread::scope(|scope| {
        for client in 0..if cold { COLD_CLIENTS } else { 0 } {
            let stop = &stop;
            let cold_bytes = &cold_bytes;
            let shares = &shares;
            scope.spawn(move || ask_for_cold(port, client, shares, stop, cold_bytes));
        }
        let hot: Vec<_> = (0..HOT_CLIENTS)
            .map(|client| {
                scope.spawn(move || {
                    ask_for_hot(port, client, objects.hot, Duration::from_secs(seconds))
                })
            })
            .collect();
        let waits = hot.into_iter().flat_map(|client| client.join().expect("a client")).collect();
        stop.store(true, Ordering::Relaxed);
        waits
    });
    waits.sort_unstable();
    let at = |share: f64| {
        waits.get((waits.len() as f64 * share) as usize).map_or(f64::NAN, |ns| *ns as f64 / 1000.0)
    };
    let cold_mib_s = cold_bytes.load(Ordering::Relaxed) as f64
        / f64::from(1 << 20)
        / started.elapsed().as_secs_f64();
    let after = ticks();
    let stolen_percent = 100.0 * (after.0 - before.0) / (after.1 - before.1);
    LoadResult { p50_us: at(0.5), p99_us: at(0.99), cold_mib_s, stolen_percent }
}

/// The stolen ticks of all processors so far, and all their ticks.
fn ticks() -> (f64, f64) {
    let stat = std::fs::read_to_string("/proc/stat").expect("Linux");
    let ticks: Vec<f64> = stat
        .split_whitespace()
        .skip(1)
        .take(8)
        .map(|ticks| ticks.parse().expect("a number"))
        .collect();
    (ticks[7], ticks.iter().sum())
}

/// Sends requests at fixed times and returns their latencies in nanoseconds. If a response takes longer than the interval, the requests
/// that it delayed count too, each with the time that it would have waited. Otherwise a long stall would count as one slow request.
fn ask_for_hot(port: u16, client: u64, objects: u64, time: Duration) -> Vec<u64> {
    run_before_others();
    let mut connection = Connection::open(port);
    let mut random = Random(client * 2 + 1);
    let mut waits = Vec::new();
    let started = Instant::now();
    while started.elapsed() < time {
        std::thread::sleep(HOT_EVERY);
        let asked = Instant::now();
        connection.get(&format!("/hot-{}", random.next() % objects)).expect("a hot object");
        let mut wait = asked.elapsed();
        waits.push(wait.as_nanos() as u64);
        while wait > HOT_EVERY {
            wait -= HOT_EVERY;
            waits.push(wait.as_nanos() as u64);
        }
    }
    waits
}

/// Gives the calling thread the processor whenever it wants it. The cold clients run on the same core: without this, a response that has
/// arrived waits for them, and that would count as the server's latency.
fn run_before_others() {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let done = Command::new("chrt")
        .args(["--fifo", "--pid", "1", &thread])
        .status()
        .expect("chrt, from util-linux");
    assert!(done.success(), "chrt gave thread {thread} no priority: this needs root");
}

fn ask_for_cold(port: u16, client: u64, shares: &[f64], stop: &AtomicBool, bytes: &AtomicU64) {
    let mut connection = Connection::open(port);
    let mut random = Random(client * 2 + 1001);
    while !stop.load(Ordering::Relaxed) {
        let point = random.next() as f64 / u64::MAX as f64;
        let object = shares.partition_point(|share| *share < point);
        let got = connection.get(&format!("/cold-{object}")).expect("a cold object");
        bytes.fetch_add(got as u64, Ordering::Relaxed);
    }
}

/// For each object, the share of requests for it and those before it. Popular ones lie apart from each other.
fn zipf(objects: u64) -> Vec<f64> {
    let mut sum = 0.0;
    let weight = |object: u64| (((object * 7919) % objects + 1) as f64).powf(-ZIPF);
    let sums: Vec<f64> = (0..objects)
        .map(|object| {
            sum += weight(object);
            sum
        })
        .collect();
    sums.into_iter().map(|upto| upto / sum).collect()
}

struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

/// One keep-alive connection.
pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Connection {
    pub fn open(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("connected");
        stream.set_nodelay(true).expect("an option");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("an option");
        Self { stream, buffer: vec![0; 64 * 1024] }
    }

    /// Stores an object.
    pub fn put(&mut self, target: &str, body: &[u8]) -> io::Result<()> {
        let head = format!(
            "PUT {target} HTTP/1.1\r\nhost: bench\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        self.stream.write_all(head.as_bytes())?;
        self.stream.write_all(body)?;
        self.answer().map(drop)
    }

    /// Fetches an object and gives its length; anything but a whole 200 is an error.
    pub fn get(&mut self, target: &str) -> io::Result<usize> {
        self.stream
            .write_all(format!("GET {target} HTTP/1.1\r\nhost: bench\r\n\r\n").as_bytes())?;
        self.answer()
    }

    fn answer(&mut self) -> io::Result<usize> {
        let mut filled = 0;
        let end = loop {
            match self.stream.read(&mut self.buffer[filled..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
            if let Some(end) = self.buffer[..filled].windows(4).position(|four| four == b"\r\n\r\n")
            {
                break end + 4;
            }
        };
        let head = String::from_utf8_lossy(&self.buffer[..end]).to_ascii_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
        let (true, Some(length)) = (head.starts_with("http/1.1 20"), length) else {
            return Err(io::Error::other(head));
        };
        let mut left = length - (filled - end);
        while left > 0 {
            let room = left.min(self.buffer.len());
            match self.stream.read(&mut self.buffer[..room])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => left -= read,
            }
        }
        Ok(length)
    }
}
