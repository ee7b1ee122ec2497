//! The server of a site. Now and then it is slow, answers 500, stalls or breaks off.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use straightway_testing::origin::{Asked, Origin, Reply};
use straightway_testing::{DescribedBody, Random};

use super::site::{File, Site, Validator};

/// The route's `stall_timeout`. A stall of the origin lasts a little longer.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(8);
/// Below this path, the origin has a body for any name that ends with its length, such as `a/1000`.
pub(super) const ANY: &str = "/site/any/";
/// How long a failure of the origin may take to reach the clients of a node on a busy machine.
const ECHO: Duration = Duration::from_secs(2);
/// As [`ECHO`], for a cut that cannot be resumed. Clients join such a body until the node has read up to the cut, and a slow disk or a slow
/// client holds that back.
const LONG_ECHO: Duration = Duration::from_secs(10);

/// Starts the server.
pub(super) fn start(site: Arc<Site>, random: &mut Random) -> Origin {
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is not generic over its lifetime"
    )]
    serve(site, random, |exchange| exchange.reply())
}

/// Starts a server whose script can delay and fail as this one's does.
pub(super) fn serve(
    site: Arc<Site>,
    random: &mut Random,
    script: impl Fn(&mut Exchange) -> Reply + Send + Sync + 'static,
) -> Origin {
    let seeds = AtomicU64::new(random.next_u64());
    Origin::unrecorded(move |asked| {
        let random = Random::new(seeds.fetch_add(1, SeqCst));
        script(&mut Exchange { asked, site: &site, random })
    })
}

/// One request to the origin, while its reply is chosen.
pub(super) struct Exchange<'a> {
    pub(super) asked: &'a Asked,
    pub(super) site: &'a Site,
    random: Random,
}

impl Exchange<'_> {
    fn reply(&mut self) -> Reply {
        let path = &self.asked.target;
        match self.site.files.iter().find(|file| file.path == *path) {
            Some(file) if self.asked.method == "POST" => {
                Reply::status(200).with(format!("x-version: {}", file.change()))
            }
            Some(file) => {
                // Read before the delay, so that a purge can overtake this response.
                let version = file.version();
                self.delay_or_fail(file).unwrap_or_else(|| self.file(file, version))
            }
            None => any(path).unwrap_or(Reply::status(404)),
        }
    }

    /// Sometimes sleeps, and sometimes returns a failing reply. `None` if the request is to be answered normally.
    pub(super) fn delay_or_fail(&mut self, file: &File) -> Option<Reply> {
        if self.random.one_in(4) {
            thread::sleep(Duration::from_millis(self.random.below(150)));
        }
        self.fails_one_in(100).then(|| {
            file.note_failure(ECHO);
            if self.random.one_in(2) { Reply::status(500) } else { Reply::status(500).cut() }
        })
    }

    /// A version of a file, as the request asks for it.
    pub(super) fn file(&mut self, file: &Arc<File>, version: u32) -> Reply {
        let asked = self.asked;
        let kind = asked.field("x-kind").unwrap_or_default();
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
        if etag.is_some() && asked.field("if-none-match") == etag.as_deref() {
            return head.into_iter().fold(Reply::status(304), Reply::with);
        }
        let is_same = asked.field("if-range").is_none_or(|tag| Some(tag) == etag.as_deref());
        let range = asked.field("range").filter(|_| is_same && !file.is_chunked);
        let len = usize::try_from(file.len(version)).unwrap_or_default();
        let mut is_satisfiable = false;
        let reply = Reply::ranged(range, len, |part| {
            is_satisfiable = true;
            file.body(kind, version).part(part.start as u64, part.len())
        });
        if !is_satisfiable {
            return reply;
        }
        head.push(format!("x-version: {version}"));
        let reply = head.into_iter().fold(reply, Reply::with);
        self.in_pieces(if file.is_chunked { reply.chunked() } else { reply }, file)
    }

    /// Has the body sent in pieces, with or without pauses. It may break off, at once or after a stall.
    fn in_pieces(&mut self, mut reply: Reply, file: &Arc<File>) -> Reply {
        let len = reply.body_len();
        let cut = (len > 0 && self.fails_one_in(30)).then(|| self.random.below(len as u64));
        let cut = cut.and_then(|cut| usize::try_from(cut).ok());
        let piece_len = self.random.one_of(&[50_001, 1 << 18]);
        let pause = Duration::from_millis(if self.random.one_in(5) { 3 } else { 0 });
        for at in (piece_len..cut.unwrap_or(len)).step_by(piece_len) {
            reply = reply.calls_at(at, move || thread::sleep(pause));
        }
        let Some(cut) = cut else { return reply };
        let stall = if self.random.one_in(10) { STALL_TIMEOUT + ECHO } else { Duration::ZERO };
        let file = file.clone();
        let fail = move || {
            file.note_failure(stall + if file.can_resume() { ECHO } else { LONG_ECHO });
            thread::sleep(stall);
        };
        reply.calls_at(cut, fail).cut_at(cut)
    }

    fn fails_one_in(&mut self, n: u64) -> bool {
        self.random.one_in(n) && !self.site.is_calm.load(SeqCst)
    }
}

/// The body at a path below [`ANY`].
fn any(path: &str) -> Option<Reply> {
    let len = path.strip_prefix(ANY)?.rsplit('/').next()?.parse().ok()?;
    Some(Reply::ok(DescribedBody::new(path, 1).part(0, len)).with("cache-control: max-age=600"))
}
