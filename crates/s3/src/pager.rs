//! [`Pager`]: makes one page of a listing, and asks only for the file lists that the page needs.
use std::collections::{BTreeMap, BTreeSet};

use crate::key::{ModelFolder, is_safe_path};
use crate::listing::ListRequest;

/// Builds one page of a listing. Call [`Self::add_file`] for the files of each [`Self::next_folder`], and then [`Self::finish`].
#[derive(Debug)]
pub struct Pager<'a> {
    request: &'a ListRequest,
    folders: BTreeSet<ModelFolder>,
    /// The lowest-sorting entries found so far, at most `max_keys + 1`. The extra entry shows that the listing is truncated.
    entries: BTreeMap<String, ListEntry>,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The keys and common prefixes, in the order of their bytes.
    pub entries: BTreeMap<String, ListEntry>,
    /// Whether more entries follow.
    pub is_truncated: bool,
}

/// An entry in a listing page: a file or a common prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListEntry {
    /// The key of a file.
    File(FileInfo),
    /// A prefix shared by a group of keys, up to the delimiter.
    CommonPrefix,
}

/// A file's metadata in a listing. It must match the file's response headers, because clients use it in conditional requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileInfo {
    /// The length of the file.
    pub size_bytes: u64,
    /// The `ETag`, with its quotes.
    pub etag: String,
    /// `Last-Modified`, in seconds since the Unix epoch. It should be in the past, because the s5cmd client skips files modified after it
    /// began listing.
    pub modified_seconds: i64,
}

impl<'a> Pager<'a> {
    /// Starts a page. The caller must check that all `folders` exist and that the client may read them. The pager may list a folder as a
    /// common prefix without ever asking for its files.
    pub fn new(request: &'a ListRequest, folders: impl IntoIterator<Item = ModelFolder>) -> Self {
        Self { request, folders: folders.into_iter().collect(), entries: BTreeMap::new() }
    }

    /// Returns the next folder whose files must be added, or `None` if the page is complete.
    pub fn next_folder(&mut self) -> Option<ModelFolder> {
        let ListRequest { prefix, max_keys, .. } = self.request;
        while *max_keys > 0 && self.entries.len() <= *max_keys {
            let folder = self.folders.pop_first()?;
            let name = folder.as_str();
            let overlaps_prefix = name.starts_with(prefix) || prefix.starts_with(name);
            let is_after_cursor = name > self.position() || self.position().starts_with(name);
            if let Some(common_prefix) = self.request.common_prefix(name) {
                self.insert(common_prefix, ListEntry::CommonPrefix);
            } else if overlaps_prefix && is_after_cursor {
                return Some(folder);
            }
        }
        None
    }

    /// Whether any file in `folder` whose path sorts between `lowest` and `highest`, inclusive, could change this page. If not, the caller
    /// can skip all files in that range.
    pub fn wants(&self, folder: &ModelFolder, lowest: &str, highest: &str) -> bool {
        let ListRequest { prefix, max_keys, .. } = self.request;
        let [lowest, highest] = [lowest, highest].map(|path| [folder.as_str(), path].concat());
        let overlaps_prefix =
            highest >= *prefix && (lowest < *prefix || lowest.starts_with(prefix));
        // Grouping keys into common prefixes preserves their order, so all entries for this range lie between `first_entry` and
        // `last_entry`.
        let first_entry = self.request.common_prefix(&lowest).unwrap_or(&lowest);
        let last_entry = self.request.common_prefix(&highest).unwrap_or(&highest);
        let fits_on_page = self.entries.len() <= *max_keys
            || self
                .entries
                .last_key_value()
                .is_some_and(|(page_end, _)| first_entry < page_end.as_str());
        let is_already_listed = first_entry == last_entry && self.entries.contains_key(first_entry);
        overlaps_prefix && fits_on_page && !is_already_listed && last_entry > self.position()
    }

    /// Adds the file at the percent-decoded `path` in `folder`. Files may be added in any order. Ignores files outside the request's
    /// prefix, and invalid paths such as `../x`.
    pub fn add_file(&mut self, folder: &ModelFolder, path: &str, info: FileInfo) {
        let key = [folder.as_str(), path].concat();
        if !is_safe_path(path) || !key.starts_with(&self.request.prefix) {
            return;
        }
        match self.request.common_prefix(&key) {
            Some(common_prefix) => self.insert(common_prefix, ListEntry::CommonPrefix),
            None => self.insert(&key, ListEntry::File(info)),
        }
    }

    /// Returns the part of the prefix that lies inside `folder`, which is empty if the prefix covers all its files.
    pub fn prefix_in(&self, folder: &ModelFolder) -> &'a str {
        self.request.prefix.strip_prefix(folder.as_str()).unwrap_or_default()
    }

    /// Whether the page begins before all files of `folder` that match the prefix.
    pub fn covers(&self, folder: &ModelFolder) -> bool {
        self.position() <= folder.as_str() || self.position() <= self.request.prefix.as_str()
    }

    /// Whether the page shows only the names of subfolders, and not their files.
    pub fn groups_subfolders(&self) -> bool {
        self.request.delimiter.as_deref() == Some("/")
    }

    /// Adds the common prefix for a subfolder that has files. `path` ends with a slash.
    pub fn add_subfolder(&mut self, folder: &ModelFolder, path: &str) {
        let key = [folder.as_str(), path].concat();
        if path.strip_suffix('/').is_some_and(is_safe_path)
            && let Some(common_prefix) = self.request.common_prefix(&key)
        {
            self.insert(common_prefix, ListEntry::CommonPrefix);
        }
    }

    /// Returns the finished page.
    pub fn finish(mut self) -> Page {
        let is_truncated = self.entries.len() > self.request.max_keys;
        if is_truncated {
            self.entries.pop_last();
        }
        Page { entries: self.entries, is_truncated }
    }

    /// The key after which this page starts, from the continuation token, `marker` or `start-after`.
    fn position(&self) -> &str {
        self.request.continued_after.as_ref().unwrap_or(&self.request.start_after)
    }

    fn insert(&mut self, name: &str, entry: ListEntry) {
        if name > self.position() {
            self.entries.insert(name.to_owned(), entry);
        }
        if self.entries.len() > self.request.max_keys + 1 {
            self.entries.pop_last();
        }
    }
}
