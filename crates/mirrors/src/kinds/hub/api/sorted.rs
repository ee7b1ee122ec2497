//! [`SortedFiles`]: finds a few files in a long list without reading the others.
use std::ops::Range;
use std::sync::Arc;

use super::table::{FileTable, TableRow};

/// Maximum number of files that are returned at a time.
const BATCH_FILES: usize = 8;

/// A cursor over a commit's files, sorted by path. Clones share the file list.
#[derive(Debug, Clone)]
pub struct SortedFiles {
    table: Arc<FileTable>,
    /// A stack of the index ranges still to visit, with the next range on top.
    pending_ranges: Vec<Range<usize>>,
}

impl SortedFiles {
    /// Creates a cursor at the table's first row.
    pub fn new(table: Arc<FileTable>) -> Self {
        let full_range = 0..table.rows.len();
        Self { table, pending_ranges: vec![full_range] }
    }

    /// Returns the next batch of rows. `wants_range` is called with the first and last path of a range of files, and returns `false` to
    /// skip that range.
    pub fn next_batch(&mut self, wants_range: impl Fn(&str, &str) -> bool) -> Option<&[TableRow]> {
        loop {
            let range = self.pending_ranges.pop()?;
            let rows = &self.table.rows[range.clone()];
            if !wants_range(&rows.first()?.file.path, &rows.last()?.file.path) {
                continue;
            }
            if rows.len() <= BATCH_FILES {
                return Some(rows);
            }
            let middle = range.start.midpoint(range.end);
            self.pending_ranges.extend([middle..range.end, range.start..middle]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::kinds::hub::api::list::ListedFile;

    #[test]
    fn the_steps_for_a_page_hardly_depend_on_the_length_of_the_list() {
        for count in [0, 1, 9, 5003] {
            let paths: Vec<_> = (0..count).map(|number| format!("{number:04}")).collect();
            let file = |path: &String| ListedFile { path: path.clone(), len: 0, digest: None };
            let row = |path| TableRow { file: file(path), is_folder: false, source: 0 };
            let start =
                SortedFiles::new(FileTable::new(paths.iter().rev().map(row).collect()).into());
            assert_eq!(start.clone().next_batch(|_, _| true).is_some(), count > 0);
            for page in paths.chunks(100) {
                let steps = Cell::new(0);
                let wants = |lowest: &str, highest: &str| {
                    steps.set(steps.get() + 1);
                    highest >= page[0].as_str() && lowest <= page[page.len() - 1].as_str()
                };
                let mut list = start.clone();
                let mut found = Vec::new();
                while let Some(files) = list.next_batch(wants) {
                    found.extend(files.iter().map(|row| row.file.path.clone()));
                }
                found.retain(|path| wants(path, path));
                assert_eq!(found, page);
                assert!(steps.get() < 250, "{steps:?} at {}", page[0]);
            }
        }
    }
}
