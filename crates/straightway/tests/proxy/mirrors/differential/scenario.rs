//! Sequences of requests and of changes at a service.
use straightway_testing::{Random, rounds};

use crate::origins::kinds::Kind;
use crate::origins::service::{ANN, BOB, EVE};

pub(super) struct Scenario {
    pub(super) kind: Kind,
    pub(super) is_private: bool,
    /// Whether the route's `ttl` is zero. Otherwise it outlasts the run.
    pub(super) always_asks: bool,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Ask(Ask),
    /// A new release, to which all pointers move.
    Publish,
    /// The same, by a request with this method and path through the node.
    Upload((&'static str, &'static str)),
    /// The service answers all requests with this status, or is well again.
    Outage(Option<u16>),
    /// The second user of a private service loses access.
    Revoke,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Ask {
    pub(super) method: &'static str,
    pub(super) wanted: Wanted,
    pub(super) spelling: Spelling,
    pub(super) user: Option<&'static str>,
    /// The whole field.
    pub(super) range: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Wanted {
    Index,
    /// The index of a package that does not exist.
    Missing,
    /// A file of the hub by its branch.
    Branch,
    /// The file of this release.
    File(usize),
}

/// How a client writes a path.
#[derive(Debug, Clone, Copy)]
pub(super) enum Spelling {
    Plain,
    UpperEscape,
    LowerEscape,
    /// With `./` before its last segment, as apt does for a flat repository.
    Dot,
}

impl Spelling {
    pub(super) fn of(self, path: &str) -> String {
        let name = path.trim_end_matches('/').rfind('/').unwrap() + 1;
        let (folder, name) = path.split_at(name);
        let at = name.find([':', '_', '-']).unwrap_or(name.len() - 2);
        let before = &name[..at];
        let byte = name.as_bytes()[at];
        let behind = &name[at + 1..];
        match self {
            Self::Plain => path.to_owned(),
            Self::UpperEscape => format!("{folder}{before}%{byte:02X}{behind}"),
            Self::LowerEscape => format!("{folder}{before}%{byte:02x}{behind}"),
            Self::Dot => format!("{folder}./{name}"),
        }
    }
}

impl Scenario {
    /// Four seeds in a row have each combination of a private service and a lifetime.
    pub(super) fn generate(kind: Kind, seed: u64) -> Self {
        let random = &mut Random::new(seed << 8 | kind as u64);
        let is_private = seed & 1 != 0;
        let always_asks = seed & 2 == 0;
        let mut releases = 1;
        let mut is_down = false;
        let mut next = || match (random.below(20), upload(kind)) {
            (0, Some(upload)) if !is_down => {
                releases += 1;
                Step::Upload(upload)
            }
            (1, _) => {
                releases += 1;
                Step::Publish
            }
            (2..=4, _) => {
                is_down = !is_down;
                Step::Outage(is_down.then(|| random.one_of(&[429, 500, 503])))
            }
            (5, _) if is_private && always_asks && random.one_in(2) => Step::Revoke,
            _ => Step::Ask(Ask::generate(kind, releases, random)),
        };
        Self { kind, is_private, always_asks, steps: (0..rounds(30, 50)).map(|_| next()).collect() }
    }
}

impl Ask {
    fn generate(kind: Kind, releases: u64, random: &mut Random) -> Self {
        use Spelling::{Dot, LowerEscape, Plain, UpperEscape};
        let file = Wanted::File(usize::try_from(random.below(releases)).unwrap());
        let moving = if kind.preset() == "huggingface" { Wanted::Branch } else { Wanted::Index };
        let wanted = random.one_of(&[file, file, file, Wanted::Index, moving, Wanted::Missing]);
        let method = random.one_of(&["GET", "GET", "GET", "HEAD"]);
        let has_range = wanted == file && method == "GET" && random.one_in(4);
        Self {
            method,
            wanted,
            spelling: random.one_of(&[Plain, Plain, Plain, UpperEscape, LowerEscape, Dot]),
            user: random.one_of(&[None, Some(ANN), Some(ANN), Some(BOB), Some(EVE)]),
            range: has_range.then(|| random.one_of(&["range: bytes=100-", "range: bytes=5-99"])),
        }
    }
}

/// The request with which clients publish at the service's own address.
fn upload(kind: Kind) -> Option<(&'static str, &'static str)> {
    match kind.preset() {
        "huggingface" => Some(("POST", "/api/models/org/demo/commit/main")),
        "maven" => Some(("PUT", "/org/demo/maven-metadata.xml")),
        "npm" => Some(("PUT", "/demo")),
        _ => None,
    }
}
