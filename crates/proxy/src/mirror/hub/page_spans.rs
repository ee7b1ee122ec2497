//! [`PageSpanCache`]: remembers the path range on each page of a hub's file list, so that an S3 list request reads only the pages that it
//! needs.
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use straightway_mirrors::TableRow;

use crate::bounded_table::BoundedTable;
use crate::route::Route;

const MAX_SPANS: usize = 4096;
/// Maximum combined length of the two paths and the next-page link in a [`PageSpan`]. Longer entries are not cached.
const MAX_SPAN_BYTES: usize = 2048;
/// How long the path range and next-page link of a file list page are cached. A commit's files never change, but the hub's pagination
/// cursors may.
const SPAN_TTL: Duration = Duration::from_mins(5);

/// The range of paths on one page of a hub's file list. The files need not be sorted, so the ranges of different pages may overlap.
#[derive(Debug)]
pub struct PageSpan {
    /// The lowest and highest file path on the page, or `None` if the page lists no files.
    pub paths: Option<RangeInclusive<String>>,
    /// The path and query of the next page. `None` on the last page.
    pub next: Option<String>,
}

/// Caches the range of paths on each recently read page of a hub's file list, keyed by the page's URL.
#[derive(Debug, Default)]
pub struct PageSpanCache(BoundedTable<Arc<PageSpan>, MAX_SPANS>);

impl PageSpanCache {
    /// Returns the cached path range of the file list page at `target`, or `None` if it is unknown or has expired.
    pub fn find(&self, route: &Route, target: &str) -> Option<Arc<PageSpan>> {
        let (span, age) = self.0.get((route.root(), target))?;
        (age < SPAN_TTL).then_some(span)
    }

    /// Records the path range of `rows` and the `next` link for the file list page at `target`.
    pub fn note(&self, route: &Route, target: &str, rows: &[TableRow], next: Option<&str>) {
        let lowest = rows.iter().map(|row| row.file.path.as_str()).min();
        let highest = rows.iter().map(|row| row.file.path.as_str()).max();
        if [lowest, highest, next].into_iter().flatten().map(str::len).sum::<usize>()
            <= MAX_SPAN_BYTES
        {
            let paths = lowest.zip(highest).map(|(lowest, highest)| lowest.into()..=highest.into());
            let span = PageSpan { paths, next: next.map(String::from) };
            self.0.insert((route.root(), target), Arc::new(span));
        }
    }
}
