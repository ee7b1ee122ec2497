//! Clients that download the site's files, whole and in ranges, and check every byte. Some are slow, and some leave early.
use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use straightway_testing::Random;
use straightway_testing::http::{Answer, Client, content_range, selected};

use super::deployment::{Deployment, is_timeout};
use super::excuses::{AT_RISK, Excuse, OVERTAKEN, REQUESTS};
use super::hub;
use super::node::SoakNode;
use super::report::Report;
use super::site::{File, MIB, SLICE};

/// The average rate of one client.
const BYTES_PER_SECOND: f64 = 4e6;
/// A slow client pauses this long after each of its first reads.
const NAP: Duration = Duration::from_millis(100);

/// One client: a few requests on each connection, until the run ends.
pub(super) fn run(deployment: &Deployment, report: &Report, mut random: Random) {
    while report.pause_about(100, &mut random) {
        let node = deployment.pick(&mut random);
        let opened = Instant::now();
        let mut connection = None;
        for _ in 0..=random.below(10) {
            let mut download = Download::new(node, deployment.site.pick(&mut random), &mut random);
            let result = download.run(&mut connection, report);
            let pace = Duration::from_secs_f64(download.received as f64 / BYTES_PER_SECOND);
            let is_usable = download.judge(result, opened, deployment, report);
            if !is_usable {
                connection = None;
            }
            if !report.pause(pace.saturating_sub(download.began.elapsed())) || !is_usable {
                break;
            }
        }
    }
}

/// One request, and what has arrived of its response.
struct Download<'a> {
    node: &'a SoakNode,
    file: &'a File,
    method: &'static str,
    kind: &'static str,
    range: Option<String>,
    revalidates: bool,
    naps: u32,
    /// The client closes the connection after this many bytes.
    leaves_after: u64,
    began: Instant,
    /// The oldest version that was not purged when the request began.
    floor: u32,
    /// The origin's version when the request began, or the response's if it is older.
    version: u32,
    cache_status: Option<String>,
    received: u64,
}

/// Why a download did not end with a whole and right body.
enum End {
    Left,
    Status(Answer),
    Broken(io::Error),
    Violation(&'static str, String),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl<'a> Download<'a> {
    fn new(node: &'a SoakNode, file: &'a File, random: &mut Random) -> Self {
        let len = file.shortest();
        let has_range = len > 5000 && random.one_in(if len > SLICE { 2 } else { 4 });
        Self {
            node,
            file,
            method: if random.one_in(30) { "HEAD" } else { "GET" },
            kind: random.one_of(&["a", "b", "c"]),
            range: has_range.then(|| any_range(len, random)),
            revalidates: random.one_in(25),
            naps: if random.one_in(25) { 30 } else { 0 },
            leaves_after: if random.one_in(15) { random.below(len + 1) } else { u64::MAX },
            began: Instant::now(),
            floor: file.floor(),
            version: file.version(),
            cache_status: None,
            received: 0,
        }
    }

    fn run(&mut self, connection: &mut Option<Client>, report: &Report) -> Result<(), End> {
        let client = match connection {
            Some(client) => client,
            None => connection.insert(Client::connect(self.node.data)?),
        };
        let mut headers = vec![("x-kind", self.kind)];
        headers.extend(self.range.as_deref().map(|range| ("range", range)));
        headers.extend(self.revalidates.then_some(("cache-control", "no-cache")));
        client.send(self.method, &self.file.path, &headers, None)?;
        let mut head = client.head()?;
        let status = head.values("cache-status").join(", ");
        report.count(if status.contains("; hit") { "hits" } else { "misses" });
        self.cache_status = Some(status);
        let mut body = client.body(self.method, &head)?;
        if !matches!(head.status, 200 | 206) {
            body.read_to_end(&mut head.body)?;
            return Err(End::Status(head));
        }
        let (version, bytes) = self.check_head(&head)?;
        report.add("ranges", u64::from(head.status == 206));
        if self.method == "HEAD" { Ok(()) } else { self.check_body(&mut body, version, bytes) }
    }

    /// Returns the version of the response, and the bytes of it that the body must have.
    fn check_head(&mut self, head: &Answer) -> Result<(u32, Range<u64>), End> {
        let wrong = || End::Violation("wrong head", format!("{head:?}"));
        let version = if self.file.is_model() {
            hub::version_of(head)
        } else {
            head.header("x-version").and_then(|text| text.parse().ok())
        };
        let version = version.ok_or_else(wrong)?;
        if version < self.floor {
            let detail = format!("version {version}, though all below {} were purged", self.floor);
            return Err(End::Violation("purged version", detail));
        }
        self.version = self.version.min(version);
        let len = self.file.len(version);
        let mut bytes = 0..len;
        if head.status == 206 {
            bytes =
                self.range.as_deref().and_then(|range| selected(range, len)).ok_or_else(wrong)?;
            if head.header("content-range") != Some(&content_range(&bytes, len)) {
                return Err(wrong());
            }
        }
        let announced = head.header("content-length");
        if announced.is_some_and(|len| len != (bytes.end - bytes.start).to_string()) {
            return Err(wrong());
        }
        Ok((version, bytes))
    }

    fn check_body(
        &mut self,
        body: &mut impl Read,
        version: u32,
        bytes: Range<u64>,
    ) -> Result<(), End> {
        let expected = self.file.body(self.kind, version);
        let mut buffer = vec![0; 1 << 17];
        while let read @ 1.. = body.read(&mut buffer)? {
            let checked = expected.check(bytes.start + self.received, &buffer[..read]);
            checked.map_err(|detail| End::Violation("wrong byte", detail))?;
            self.received += read as u64;
            if self.received >= self.leaves_after {
                return Err(End::Left);
            }
            if self.naps > 0 {
                self.naps -= 1;
                thread::sleep(NAP);
            }
        }
        if bytes.start + self.received != bytes.end {
            return Err(End::Violation(
                "body of a wrong length that looks whole",
                format!("{bytes:?}"),
            ));
        }
        Ok(())
    }

    /// Reports the result. Returns whether the connection, which dates from `opened`, can take another request.
    fn judge(
        &self,
        result: Result<(), End>,
        opened: Instant,
        deployment: &Deployment,
        report: &Report,
    ) -> bool {
        report.add("bytes checked", self.received);
        report.add("bytes checked of models", self.received * u64::from(self.file.is_model()));
        report.count(REQUESTS);
        report.add(OVERTAKEN, self.is_overtaken().into());
        report.add(AT_RISK, self.is_at_risk(deployment).into());
        let Err(end) = result else { return true };
        match end {
            End::Left => report.count("clients that left"),
            End::Violation(kind, detail) => {
                report.violation(kind, format_args!("{self}: {detail}"));
            }
            End::Broken(error) if is_timeout(&error) => report.violation("hang", self),
            // Trouble of another member is no cause, because the node can ask the origin itself.
            End::Broken(error) if self.node.was_troubled_since(opened) => {
                report.excuse_trouble(Some(&error));
            }
            End::Status(_) if self.node.was_troubled_since(opened) => report.excuse_trouble(None),
            End::Status(_) | End::Broken(_) if let Some(excuse) = self.excuse(&end, deployment) => {
                report.excuse(excuse);
            }
            End::Broken(error) => {
                report
                    .violation("broken transfer without a cause", format_args!("{self}: {error}"));
            }
            End::Status(answer) => {
                let detail = String::from_utf8_lossy(&answer.body);
                report.violation(
                    "error without a cause",
                    format_args!("{self}: {} {detail}", answer.status),
                );
            }
        }
        false
    }

    fn excuse(&self, end: &End, deployment: &Deployment) -> Option<Excuse> {
        if self.file.has_failed_since(self.began) {
            return Some(Excuse::OriginFailed);
        }
        // A body may lose its source when the origin cannot resume it (docs/reference/caching.md#delivery).
        let status = self.cache_status.as_deref().filter(|_| matches!(end, End::Broken(_)))?;
        if is_plain_hit(status, self.file.len(self.version)) {
            None
        } else if self.is_overtaken() {
            Some(Excuse::FileChanged)
        } else {
            self.is_at_risk(deployment).then_some(Excuse::MemberLost)
        }
    }

    fn is_overtaken(&self) -> bool {
        self.file.version() > self.version
    }

    fn is_at_risk(&self, deployment: &Deployment) -> bool {
        deployment.is_cluster()
            && deployment.was_troubled_since(self.began)
            && !self.file.can_resume()
    }
}

impl fmt::Display for Download<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, range, received, cache_status, file, version, .. } = self;
        write!(
            f,
            "{method} {range:?} from {}, {received} bytes of version {version} ",
            self.node.name
        )?;
        write!(f, "after {:.1?}, {cache_status:?}, {file:?}", self.began.elapsed())
    }
}

/// Whether the node that was asked had the whole body. Its entry is the last one. A hit of several slices may lack the later ones.
fn is_plain_hit(cache_status: &str, len: u64) -> bool {
    len <= SLICE && cache_status.rsplit(", ").next().is_some_and(|entry| entry.contains("; hit"))
}

/// A range that a body of at least `len` bytes can satisfy. Many begin at or just before the border of a slice.
fn any_range(len: u64, random: &mut Random) -> String {
    let anywhere = random.below(len);
    let first = random.one_of(&[anywhere, anywhere / SLICE * SLICE, (SLICE - 5).min(len - 1)]);
    match random.below(6) {
        0 => format!("bytes={first}-"),
        1 => "bytes=-5000".to_owned(),
        _ => format!("bytes={first}-{}", first + random.one_of(&[0, 999, 70_000, MIB, 9 * MIB])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misses_relayed_hits_and_slices_are_no_plain_hits() {
        assert!(is_plain_hit("straightway; hit; ttl=1", SLICE));
        assert!(!is_plain_hit("straightway; hit; ttl=1", SLICE + 1));
        assert!(!is_plain_hit("straightway; fwd=uri-miss", 1));
        assert!(!is_plain_hit("straightway; hit, straightway; fwd=uri-miss", 1));
    }
}
