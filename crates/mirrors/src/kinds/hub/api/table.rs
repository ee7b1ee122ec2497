//! [`FileTable`]: finds the files and folders of a commit without reading its whole list.
use std::collections::BTreeSet;

use super::list::{ListEntry, ListError, ListedFile};
use super::request::HubQuery;
use crate::digest::Algorithm;
use crate::path::percent_decode;

/// The estimated memory for a row's digest, and the allocator's overhead.
const ROW_OVERHEAD_BYTES: usize = 64;

/// The files and folders of a commit, sorted by path. A row has a file's length and digest, and says where its other fields are.
#[derive(Debug)]
pub struct FileTable {
    pub(super) rows: Vec<TableRow>,
}

/// A file or folder in a [`FileTable`].
#[derive(Debug, Clone)]
pub struct TableRow {
    /// The path, and for a file its length and digest.
    pub file: ListedFile,
    /// Whether the path names a folder.
    pub is_folder: bool,
    /// The index of the list's page that has the whole entry, or of the file in its record.
    pub source: usize,
}

impl TableRow {
    /// Parses the page of a file list that has the index `source`.
    ///
    /// # Errors
    /// Fails if `page` is not a JSON array of entries.
    pub fn parse_page(page: &[u8], source: usize) -> Result<Vec<Self>, ListError> {
        ListEntry::filter_page(page, |entry| {
            Some(Self { is_folder: !entry.is_file(), file: entry.into(), source })
        })
    }

    /// The estimated memory that the row uses.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.file.path.len() + ROW_OVERHEAD_BYTES
    }
}

impl FileTable {
    /// Makes a table from rows in any order.
    pub fn new(mut rows: Vec<TableRow>) -> Self {
        rows.sort_by(|left, right| left.file.path.cmp(&right.file.path));
        rows.shrink_to_fit();
        Self { rows }
    }

    /// The estimated memory that the table uses.
    pub fn memory_bytes(&self) -> usize {
        self.rows.iter().map(TableRow::memory_bytes).sum()
    }

    /// Whether any file has a digest by `algorithm`.
    pub fn has_digest_by(&self, algorithm: Algorithm) -> bool {
        let mut digests = self.rows.iter().filter_map(|row| row.file.digest.as_ref());
        digests.any(|digest| digest.algorithm() == algorithm)
    }

    /// Finds the file with this decoded path.
    pub fn file(&self, path: &str) -> Option<&TableRow> {
        self.row(path).filter(|row| !row.is_folder)
    }

    /// Returns the table of the paths that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let rows = self.rows.iter().filter(|row| other.row(&row.file.path).is_none());
        Self { rows: rows.cloned().collect() }
    }

    /// Returns the indexes of the pages whose entries are needed to answer `question`.
    pub fn pages_for(&self, question: &HubQuery) -> BTreeSet<usize> {
        self.rows_for(question).into_iter().map(|row| row.source).collect()
    }

    pub(crate) fn rows_for(&self, question: &HubQuery) -> Vec<&TableRow> {
        match question {
            HubQuery::Refs => Vec::new(),
            HubQuery::Info { .. } => self.rows.iter().collect(),
            HubQuery::File(path) => Vec::from_iter(self.file(&percent_decode(path))),
            HubQuery::Paths(paths) => paths.iter().filter_map(|path| self.row(path)).collect(),
            HubQuery::Tree { folder, is_recursive } => self.rows_in(folder, *is_recursive),
        }
    }

    fn row(&self, path: &str) -> Option<&TableRow> {
        self.rows_from(path).first().filter(|row| row.file.path == path)
    }

    fn rows_from(&self, path: &str) -> &[TableRow] {
        &self.rows[self.rows.partition_point(|row| row.file.path.as_str() < path)..]
    }

    fn rows_in(&self, folder: &str, is_recursive: bool) -> Vec<&TableRow> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let mut found = Vec::new();
        let mut rest = self.rows_from(&prefix);
        while let Some(row) = rest.first()
            && let Some(name) = row.file.path.strip_prefix(&prefix)
        {
            let subfolder = name.split_once('/').filter(|_| !is_recursive);
            // Any row proves that the folder exists, also in a list that has no entries for folders.
            if subfolder.is_none() || found.is_empty() {
                found.push(row);
            }
            rest = match subfolder {
                // `0` is the character after `/`, so this skips the subfolder's content.
                Some((subfolder, _)) => self.rows_from(&format!("{prefix}{subfolder}0")),
                None => &rest[1..],
            };
        }
        found
    }
}
