//! The origin of the files that the soak keeps.
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use straightway_testing::DescribedBody;
use straightway_testing::origin::{Origin, Reply};

use super::report::lock;

pub(super) const FOLDER: &str = "/kept/";
/// How long a purge that has got no answer may still take effect.
const PURGE_ECHO: Duration = Duration::from_secs(10);

/// A server that never fails, and has one file at a time.
#[derive(Debug)]
pub(super) struct KeptOrigin {
    server: Origin,
    state: Arc<OriginState>,
    /// The end of the last purge of everything, which is in the future while it lasts.
    purged_until: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct OriginState {
    /// The path and the length of the file that the origin serves.
    file: Mutex<Option<(String, usize)>>,
    downloads: AtomicU64,
}

/// A purge of everything that is under way.
pub(super) struct PurgeOfAll<'a>(&'a KeptOrigin);

impl KeptOrigin {
    pub(super) fn start() -> Self {
        let state = Arc::<OriginState>::default();
        let shared = state.clone();
        let server = Origin::unrecorded(move |asked| {
            let file = lock(&shared.file).clone().filter(|(path, _)| *path == asked.target);
            let Some((path, len)) = file else { return Reply::status(404) };
            let reply = if asked.field("if-none-match").is_some() {
                Reply::status(304)
            } else {
                shared.downloads.fetch_add(1, SeqCst);
                Reply::ranged(asked.field("range"), len, |part| {
                    DescribedBody::new(&path, 1).part(part.start as u64, part.len())
                })
            };
            reply.with("cache-control: max-age=1").with("etag: \"1\"").with("accept-ranges: bytes")
        });
        Self { server, state, purged_until: Mutex::default() }
    }

    /// The route to this origin, as a table of the settings file.
    pub(super) fn route(&self) -> String {
        format!("[[route]]\npath = {FOLDER:?}\norigin = {:?}\n", self.server.url())
    }

    /// The origin's URL, without a trailing slash.
    pub(super) fn url(&self) -> String {
        self.server.url()
    }

    /// Serves a file of `len` bytes at `path`, in place of the previous file.
    pub(super) fn publish(&self, path: &str, len: usize) {
        *lock(&self.state.file) = Some((path.to_owned(), len));
    }

    /// Answers 404 until the next file is published.
    pub(super) fn withdraw(&self) {
        *lock(&self.state.file) = None;
    }

    /// The number of unconditional requests for published files so far.
    pub(super) fn downloads(&self) -> u64 {
        self.state.downloads.load(SeqCst)
    }

    /// Whether a purge of everything may have taken effect at or after `since`.
    pub(super) fn may_be_purged_since(&self, since: Instant) -> bool {
        *lock(&self.purged_until) >= Some(since)
    }

    pub(super) fn during_purge_of_all(&self) -> PurgeOfAll<'_> {
        *lock(&self.purged_until) = Some(Instant::now() + Duration::from_hours(1));
        PurgeOfAll(self)
    }
}

impl Drop for PurgeOfAll<'_> {
    fn drop(&mut self) {
        *lock(&self.0.purged_until) = Some(Instant::now() + PURGE_ECHO);
    }
}
