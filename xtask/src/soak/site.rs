//! The files of an origin: how they are served, their current versions, and which versions have been purged.
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use straightway_testing::{DescribedBody, Random};

use super::report::lock;

pub(super) const MIB: u64 = 1 << 20;
/// A node fetches ranges in slices of this length.
pub(super) const SLICE: u64 = 8 * MIB;
/// The number of files. Together they are about four times as large as a node's cache.
const FILES: u64 = 240;
/// One in this many files is a model behind the mirror.
const MODELS_ONE_IN: u64 = 10;
/// The path of the mirror at a node.
pub(super) const MIRROR: &str = "/huggingface";
/// The number of files that get half of all requests.
const HOT: u64 = 24;
/// The number of folders, and of tags.
const GROUPS: u64 = 8;

#[derive(Debug)]
pub(super) struct Site {
    pub(super) files: Vec<Arc<File>>,
    /// Set after the load: the origin no longer fails.
    pub(super) is_calm: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validator {
    Strong,
    Weak,
    Missing,
}

#[derive(Debug)]
pub(super) struct File {
    pub(super) folder: String,
    pub(super) path: String,
    pub(super) tag: String,
    pub(super) cache_control: String,
    pub(super) validator: Validator,
    pub(super) is_chunked: bool,
    /// Whether the body depends on the request's `X-Kind`.
    pub(super) varies: bool,
    longest: u64,
    /// Each version is shorter than `longest` by less than this.
    shrinks_by: u64,
    version: AtomicU32,
    /// The oldest version that a request may get if it begins now.
    floor: AtomicU32,
    /// The end of the origin's last failure.
    failed_until: Mutex<Option<Instant>>,
    failures: AtomicU64,
}

impl Site {
    pub(super) fn new(random: &mut Random) -> Self {
        let files = (0..FILES).map(|number| Arc::new(File::new(number, random))).collect();
        Self { files, is_calm: AtomicBool::new(false) }
    }

    /// The number of requests that the origin and the hub have failed.
    pub(super) fn failures(&self) -> u64 {
        self.files.iter().map(|file| file.failures.load(SeqCst)).sum()
    }

    /// The file for the next request.
    pub(super) fn pick(&self, random: &mut Random) -> &File {
        let among = random.one_of(&[HOT, FILES]);
        &self.files[usize::try_from(random.below(among)).unwrap_or_default()]
    }
}

impl File {
    fn new(number: u64, random: &mut Random) -> Self {
        use Validator::{Missing, Strong, Weak};
        // The fixed lengths lie at the limits between the ways in which a node stores and sends a body.
        let longest = match random.below(100) {
            0..30 => random.one_of(&[0, 1, 100, 4096, 16_384, 65_535, 65_536, 65_537, 131_072]),
            30..62 => random.below(300_000),
            62..70 => random.one_of(&[896 << 10, (896 << 10) + 1, MIB, SLICE, SLICE + 1]),
            70..95 => random.below(3 * MIB),
            _ => SLICE + random.below(12 * MIB),
        };
        let is_model = number % MODELS_ONE_IN == 3;
        let longest = match (is_model, number / MODELS_ONE_IN % 4) {
            // Three or four slices, which a node may fetch side by side.
            (true, 1) => 2 * SLICE + 6 * MIB + random.below(8 * MIB),
            // Shorter bodies would not differ between versions.
            (true, _) => longest.max(100),
            (false, _) => longest,
        };
        let lifetime = random.one_of(&[1, 2, 3600, 3600]);
        let more = random.one_of(&["", "", ", stale-while-revalidate=3", ", must-revalidate"]);
        let folder = format!("/site/{}/", number % GROUPS);
        let file = Self {
            path: format!("{folder}{number}"),
            folder,
            tag: format!("tag{}", number / GROUPS % GROUPS),
            cache_control: format!("max-age={lifetime}{more}"),
            validator: random.one_of(&[Strong, Strong, Strong, Strong, Strong, Weak, Missing]),
            is_chunked: random.one_in(4),
            varies: random.one_in(5),
            longest,
            shrinks_by: if random.one_in(3) { longest / 4 + 1 } else { 1 },
            version: AtomicU32::new(1),
            floor: AtomicU32::new(1),
            failed_until: Mutex::new(None),
            failures: AtomicU64::new(0),
        };
        if !is_model {
            return file;
        }
        let folder = format!("{MIRROR}/owner{}/", number % GROUPS);
        let path = format!("{folder}model{number}/resolve/main/weights");
        Self { folder, path, validator: Strong, is_chunked: false, varies: false, ..file }
    }

    /// Whether the hub has the file, and clients get it through the mirror.
    pub(super) fn is_model(&self) -> bool {
        self.path.starts_with(MIRROR)
    }

    pub(super) fn len(&self, version: u32) -> u64 {
        self.longest - u64::from(version) * 7717 % self.shrinks_by
    }

    /// A length that every version has at least.
    pub(super) fn shortest(&self) -> u64 {
        self.longest + 1 - self.shrinks_by
    }

    /// The variant for a request with this `X-Kind`.
    pub(super) fn variant<'a>(&self, kind: &'a str) -> &'a str {
        if self.varies { kind } else { "" }
    }

    pub(super) fn body(&self, kind: &str, version: u32) -> DescribedBody {
        DescribedBody::new(&format!("{}{}", self.path, self.variant(kind)), version)
    }

    /// Whether the origin can send the rest of a version.
    pub(super) fn can_resume(&self) -> bool {
        self.validator == Validator::Strong && !self.is_chunked
    }

    pub(super) fn version(&self) -> u32 {
        self.version.load(SeqCst)
    }

    /// Makes a new version, and returns it.
    pub(super) fn change(&self) -> u32 {
        self.version.fetch_add(1, SeqCst) + 1
    }

    pub(super) fn floor(&self) -> u32 {
        self.floor.load(SeqCst)
    }

    /// Notes that a purge was answered which began when `version` was current.
    pub(super) fn note_purge(&self, version: u32) {
        self.floor.fetch_max(version, SeqCst);
    }

    /// Notes that the origin fails a request for this file, and takes this long to do so.
    pub(super) fn note_failure(&self, lasting: Duration) {
        self.failures.fetch_add(1, SeqCst);
        let mut until = lock(&self.failed_until);
        *until = (*until).max(Some(Instant::now() + lasting));
    }

    pub(super) fn has_failed_since(&self, since: Instant) -> bool {
        *lock(&self.failed_until) >= Some(since)
    }
}
