//! `/api/catalogue?kind=&own=&search=&sort=&offset=&limit=`: the stored artifacts, with one row for all versions of a name.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use straightway_mirrors::Family;
use tokio::time::timeout;

use crate::admin::query::{bad_request, parameters, parse_bool, parse_number, unknown_parameter};
use crate::admin::viewer::Viewer;
use crate::artifacts::lookup::with_inventory_of;
use crate::http::problem::Problem;
use crate::objects::MissingMember;
use crate::state::catalogue::{CatalogueRow, rows_of};

/// Number of rows in a response if the request has no `limit`.
const DEFAULT_LIMIT: usize = 50;
const MAX_LIMIT: usize = 1000;
/// How long a catalogue request may wait for earlier catalogue requests to finish.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(2);

/// One page of the response to `/api/catalogue`.
#[derive(Debug, Default, Serialize)]
pub(in crate::admin) struct CataloguePage {
    names: Vec<CatalogueRow>,
    /// The number of matching artifact names, over all pages.
    total: usize,
    /// The number of versions of the matching artifacts, over all pages.
    versions: usize,
    /// The number of search matches per mirror kind, ignoring the request's filter by kind.
    kinds: BTreeMap<&'static str, usize>,
    /// The number of own names that match the search and the kind.
    own: usize,
    missing_members: Vec<MissingMember>,
}

#[derive(Debug, Clone, Copy)]
enum SortOrder {
    Name,
    Size,
    Recent,
    Unused,
    State,
}

pub(in crate::admin) async fn answer(
    viewer: &Viewer,
    query: &str,
) -> Result<CataloguePage, Problem> {
    let node = viewer.node();
    let mut wants_only_own = false;
    let mut kind_filter = String::new();
    let mut search = String::new();
    let mut order = SortOrder::Name;
    let mut offset = 0;
    let mut limit = DEFAULT_LIMIT;
    for parameter in parameters(query) {
        match parameter? {
            ("kind", value) => kind_filter = value,
            (name @ "own", value) => wants_only_own = parse_bool(name, &value)?,
            ("search", value) => search = value.trim().to_lowercase(),
            ("sort", value) => order = SortOrder::parse(&value)?,
            (name @ "offset", value) => offset = parse_number(name, &value)?,
            (name @ "limit", value) => limit = parse_number(name, &value)?.min(MAX_LIMIT),
            (name, _) => {
                return Err(unknown_parameter(name, "kind, own, search, sort, offset and limit"));
            }
        }
    }
    let Some(proxy) = node.proxy() else { return Ok(CataloguePage::default()) };
    let routes = proxy.routes.load_full();
    let seen_routes = routes.iter().filter(|route| viewer.sees_mirror(route));
    let seen_kinds: Vec<_> = seen_routes.filter_map(|route| route.preset()).collect();
    // The cached rows sum up all versions, so they are not for readers.
    let mut row_cache = None;
    if !viewer.is_reader() {
        let turn = timeout(QUEUE_TIMEOUT, node.catalogue_rows.lock()).await;
        let busy = |_| Problem::busy("too many requests wait for the catalogue; try again");
        row_cache = Some(turn.map_err(busy)?);
    }
    let finder = viewer.names();
    let kept_versions = node.artifacts.keeps.status.versions();
    let listing = with_inventory_of(&finder, move |inventory| {
        let mut catalogue = CataloguePage::default();
        let mut kinds = inventory.kinds();
        kinds.retain(|kind| seen_kinds.contains(kind));
        // List models first, so that thousands of packages do not bury them.
        kinds.sort_by_key(|kind| match kind.family() {
            Family::Hub => (0, ""),
            Family::Image => (1, ""),
            Family::Package(kind) => (2, kind.about().name),
        });
        let rows_by_kind = kinds.iter().map(|kind| match &mut row_cache {
            Some(row_cache) => row_cache.rows(inventory, *kind, &kept_versions),
            None => rows_of(inventory, *kind, &kept_versions),
        });
        let rows_by_kind = rows_by_kind.collect::<Result<Vec<_>, _>>()?;
        let mut rows: Vec<&CatalogueRow> = Vec::new();
        for (kind, kind_rows) in kinds.iter().zip(&rows_by_kind) {
            let wanted_rows = kind_rows.iter().filter(|row| row.own || !wants_only_own);
            let matching_rows: Vec<_> =
                wanted_rows.filter(|row| row.matches_search(&search)).collect();
            catalogue.kinds.insert(kind.about().name, matching_rows.len());
            if kind_filter.is_empty() || kind_filter == kind.about().name {
                rows.extend(matching_rows);
            }
        }
        order.sort(&mut rows);
        catalogue.own = rows.iter().filter(|row| row.own).count();
        catalogue.total = rows.len();
        catalogue.versions = rows.iter().map(|row| row.versions).sum();
        catalogue.names = rows.into_iter().skip(offset).take(limit).cloned().collect();
        Ok(catalogue)
    });
    let (catalogue, missing_members) = listing.await?;
    Ok(CataloguePage { missing_members, ..catalogue })
}

impl SortOrder {
    fn parse(name: &str) -> Result<Self, Problem> {
        match name {
            "name" => Ok(Self::Name),
            "size" => Ok(Self::Size),
            "recent" => Ok(Self::Recent),
            "unused" => Ok(Self::Unused),
            "state" => Ok(Self::State),
            _ => Err(bad_request("sort is name, size, recent, unused or state")),
        }
    }

    /// Sorts `rows` by this criterion. The rows must already be in name order, which the stable sort preserves for ties.
    fn sort(self, rows: &mut [&CatalogueRow]) {
        match self {
            Self::Name => {}
            Self::Size => rows.sort_by_key(|row| Reverse(row.stored_bytes)),
            Self::Recent => rows.sort_by_key(|row| Reverse(row.last_pulled_ms)),
            Self::Unused => rows.sort_by_key(|row| row.last_pulled_ms),
            Self::State => rows.sort_by_key(|row| (row.lost == 0, row.incomplete == 0)),
        }
    }
}
