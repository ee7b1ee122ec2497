//! `/api/catalogue?kind=&search=&sort=&offset=&limit=`: the stored artifacts, with one row for all versions of a name.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use serde::Serialize;
use straightway_artifacts::inventory::{Artifact, Inventory};
use straightway_artifacts::keep::KeptVersions;
use straightway_mirrors::{ArtifactName, Preset};
use straightway_proxy::probe::InventoryError;

use crate::admin::artifacts::is_found_by;
use crate::admin::query::{bad, number, parameters, unknown};
use crate::artifacts::lookup::with_inventory;
use crate::http::problem::Problem;
use crate::objects::MissingMember;
use crate::state::NodeState;

/// Rows of an answer when the request does not say.
const DEFAULT_LIMIT: usize = 50;
const MAX_LIMIT: usize = 1000;
/// Most versions that a row names.
const MAX_LABELS: usize = 3;
const COMMIT_DIGITS: usize = 40;

/// One page.
#[derive(Debug, Default, Serialize)]
pub(super) struct Catalogue {
    names: Vec<NameRow>,
    /// The names on all pages.
    total: usize,
    /// Their versions.
    versions: usize,
    /// How many names of each kind the search finds, whichever kind is chosen.
    kinds: BTreeMap<&'static str, usize>,
    missing_members: Vec<MissingMember>,
}

/// All versions of one name, at all mirrors.
#[derive(Debug, Default, Serialize)]
struct NameRow {
    name: String,
    /// The tags or revisions of some versions. The default one comes first.
    labels: Vec<String>,
    versions: usize,
    kept: usize,
    incomplete: usize,
    lost: usize,
    short_of_replicas: usize,
    /// A file that versions share counts once.
    stored_bytes: u64,
    last_pulled_ms: Option<u64>,
    /// Whether the search finds one of its versions.
    #[serde(skip)]
    is_found: bool,
}

#[derive(Debug, Clone, Copy)]
enum Order {
    Name,
    Size,
    Recent,
    Unused,
    State,
}

pub(super) async fn answer(node: &NodeState, query: &str) -> Result<Catalogue, Problem> {
    let mut chosen = String::new();
    let mut search = String::new();
    let mut order = Order::Name;
    let mut offset = 0;
    let mut limit = DEFAULT_LIMIT;
    for parameter in parameters(query) {
        match parameter? {
            ("kind", value) => chosen = value,
            ("search", value) => search = value.trim().to_lowercase(),
            ("sort", value) => order = Order::named(&value)?,
            (name @ "offset", value) => offset = number(name, &value)?,
            (name @ "limit", value) => limit = number(name, &value)?.min(MAX_LIMIT),
            (name, _) => return Err(unknown(name, "kind, search, sort, offset and limit")),
        }
    }
    if node.proxied().is_none() {
        return Ok(Catalogue::default());
    }
    let kept = node.artifacts.keeps.versions();
    let listing = with_inventory(node, move |inventory| {
        let mut catalogue = Catalogue::default();
        let mut rows = Vec::new();
        let mut kinds = inventory.kinds();
        // Thousands of packages would bury the models.
        kinds.sort_by_key(|kind| (!kind.is_hub(), !kind.has_blobs(), kind.about().name));
        for kind in kinds {
            let found = rows_of(inventory, kind, &search, &kept)?;
            catalogue.kinds.insert(kind.about().name, found.len());
            if chosen.is_empty() || chosen == kind.about().name {
                rows.extend(found);
            }
        }
        order.sort(&mut rows);
        catalogue.total = rows.len();
        catalogue.versions = rows.iter().map(|row| row.versions).sum();
        catalogue.names = rows.into_iter().skip(offset).take(limit).collect();
        Ok(catalogue)
    });
    let (catalogue, missing_members) = listing.await?;
    Ok(Catalogue { missing_members, ..catalogue })
}

fn rows_of(
    inventory: Inventory<'_>,
    kind: &'static dyn Preset,
    search: &str,
    kept: &KeptVersions,
) -> Result<Vec<NameRow>, InventoryError> {
    let mut rows: Vec<NameRow> = Vec::new();
    let mut current: Option<ArtifactName> = None;
    let mut counted = HashSet::new();
    inventory.each(&ArtifactName::all(kind), |artifact| {
        let repository = &artifact.name.repository;
        // The length tells `library/alpine` from `alpine`, which selects it too.
        let is_same = current.as_ref().is_some_and(|name| {
            name.repository.len() == repository.len() && name.selects(repository)
        });
        if !is_same {
            let name = ArtifactName { version: None, ..artifact.name.clone() };
            rows.push(NameRow { name: name.to_string(), ..NameRow::default() });
            current = Some(name);
            counted.clear();
        }
        if let Some(row) = rows.last_mut() {
            row.add(&artifact, kept, &mut counted);
            row.is_found |= search.is_empty() || is_found_by(&artifact, search);
        }
    })?;
    rows.retain(|row| row.is_found);
    Ok(rows)
}

impl NameRow {
    /// `counted` has the keys of the files of its other versions.
    fn add(&mut self, artifact: &Artifact, kept: &KeptVersions, counted: &mut HashSet<String>) {
        self.versions += 1;
        self.kept += usize::from(kept.until_ms(artifact).is_some());
        self.incomplete += usize::from(!artifact.is_complete());
        self.lost += usize::from(artifact.has_lost_lists || artifact.lost_files() > 0);
        self.short_of_replicas += usize::from(kept.shortage(artifact).is_some());
        self.last_pulled_ms = self.last_pulled_ms.max(artifact.pulls.last_ms);
        for (key, bytes) in artifact.objects() {
            if bytes > 0 && counted.insert(key.to_owned()) {
                self.stored_bytes = self.stored_bytes.saturating_add(bytes);
            }
        }
        let default = artifact.name.kind.default_version();
        let names = artifact.pointers.iter().chain(&artifact.revision);
        self.labels.extend(names.max_by_key(|label| rank(label, default)).cloned());
        self.labels.sort_by_key(|label| Reverse(rank(label, default)));
        self.labels.truncate(MAX_LABELS);
    }
}

/// The default tag ranks highest, and commits and digests lowest. The others go by their numbers.
fn rank(label: &str, default: Option<&str>) -> (bool, bool, Vec<u64>) {
    let digits = label.split(|char: char| !char.is_ascii_digit());
    let numbers = digits.filter_map(|digits| digits.parse().ok()).collect();
    (Some(label) == default, label.len() < COMMIT_DIGITS, numbers)
}

impl Order {
    fn named(name: &str) -> Result<Self, Problem> {
        match name {
            "name" => Ok(Self::Name),
            "size" => Ok(Self::Size),
            "recent" => Ok(Self::Recent),
            "unused" => Ok(Self::Unused),
            "state" => Ok(Self::State),
            _ => Err(bad("sort is name, size, recent, unused or state")),
        }
    }

    /// The rows come in the order of their names, and equal ones stay in it.
    fn sort(self, rows: &mut [NameRow]) {
        match self {
            Self::Name => {}
            Self::Size => rows.sort_by_key(|row| Reverse(row.stored_bytes)),
            Self::Recent => rows.sort_by_key(|row| Reverse(row.last_pulled_ms)),
            Self::Unused => rows.sort_by_key(|row| row.last_pulled_ms),
            Self::State => rows.sort_by_key(|row| (row.lost == 0, row.incomplete == 0)),
        }
    }
}
