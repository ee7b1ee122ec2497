//! [`PageSpans`]: remembers the path range on each page of a hub's file list, so that an S3 list request reads only the pages that it
//! needs.
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use straightway_mirrors::ListedFile;

use crate::bounded_table::BoundedTable;
use crate::route::Route;

const MAX_SPANS: usize = 4096;
/// The maximum total length of the paths and the link in one span.
const MAX_SPAN_BYTES: usize = 2048;
/// How long a span is used. The files of a commit never change, but the hub's cursors may.
const LIFETIME: Duration = Duration::from_mins(5);

/// The range of paths on one page of a hub's file list. It assumes no order of the files.
#[derive(Debug)]
pub struct PageSpan {
    /// From the lowest path to the highest. `None`: the page has only folders.
    pub paths: Option<RangeInclusive<String>>,
    /// The path and query of the next page. `None` on the last page.
    pub next: Option<String>,
}

/// The spans of recently read pages, by their origins and targets.
#[derive(Debug, Default)]
pub struct PageSpans(BoundedTable<Arc<PageSpan>, MAX_SPANS>);

impl PageSpans {
    /// The remembered span of a page. `None` if the page has to be read.
    pub fn find(&self, route: &Route, target: &str) -> Option<Arc<PageSpan>> {
        let (span, age) = self.0.get((route.root(), target))?;
        (age < LIFETIME).then_some(span)
    }

    /// Records the path range of `files` and the `next` link for the file list page at `target`.
    pub fn note(&self, route: &Route, target: &str, files: &[ListedFile], next: Option<&str>) {
        let lowest = files.iter().map(|file| file.path.as_str()).min();
        let highest = files.iter().map(|file| file.path.as_str()).max();
        if [lowest, highest, next].into_iter().flatten().map(str::len).sum::<usize>()
            <= MAX_SPAN_BYTES
        {
            let paths = lowest.zip(highest).map(|(lowest, highest)| lowest.into()..=highest.into());
            let span = PageSpan { paths, next: next.map(String::from) };
            self.0.insert((route.root(), target), Arc::new(span));
        }
    }
}
