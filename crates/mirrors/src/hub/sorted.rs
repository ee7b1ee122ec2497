//! [`SortedFiles`]: finds a few files in a long list without reading the others.
use std::ops::Range;
use std::sync::Arc;

use super::list::ListedFile;

/// Maximum number of files that are returned at a time.
const BATCH_FILES: usize = 8;

/// A cursor over a commit's files, sorted by path. Clones share the file list.
#[derive(Debug, Clone)]
pub struct SortedFiles {
    files: Arc<[ListedFile]>,
    /// A stack of the index ranges still to visit, with the next range on top.
    pending_ranges: Vec<Range<usize>>,
}

impl SortedFiles {
    /// Sorts `files` by path, and creates a cursor at the first file.
    pub fn new(mut files: Vec<ListedFile>) -> Self {
        files.sort_by(|left, right| left.path.cmp(&right.path));
        let full_range = 0..files.len();
        Self { files: files.into(), pending_ranges: vec![full_range] }
    }

    /// The memory used by the shared file list, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.files.iter().map(|file| size_of::<ListedFile>() + file.path.len()).sum()
    }

    /// Returns the next batch of files. `wants_range` is called with the first and last path of a range of files, and returns `false` to
    /// skip that range.
    pub fn next_batch(
        &mut self,
        wants_range: impl Fn(&str, &str) -> bool,
    ) -> Option<&[ListedFile]> {
        loop {
            let range = self.pending_ranges.pop()?;
            let files = &self.files[range.clone()];
            if !wants_range(&files.first()?.path, &files.last()?.path) {
                continue;
            }
            if files.len() <= BATCH_FILES {
                return Some(files);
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

    #[test]
    fn the_steps_for_a_page_hardly_depend_on_the_length_of_the_list() {
        for count in [0, 1, 9, 5003] {
            let paths: Vec<_> = (0..count).map(|number| format!("{number:04}")).collect();
            let file = |path: &String| ListedFile { path: path.clone(), len: 0, digest: None };
            let start = SortedFiles::new(paths.iter().rev().map(file).collect());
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
                    found.extend(files.iter().map(|file| file.path.clone()));
                }
                found.retain(|path| wants(path, path));
                assert_eq!(found, page);
                assert!(steps.get() < 250, "{steps:?} at {}", page[0]);
            }
        }
    }
}
