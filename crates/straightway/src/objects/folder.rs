//! The keys below a prefix as a file server shows them: the objects of a folder, and the folders in it.
use std::time::Duration;

use straightway_cache::ObjectMeta;
use tokio::time::Instant;

use super::ObjectError;
use super::front::Objects;

/// Keys that are read at a time.
const BATCH: usize = 1000;
/// The number of keys that are tried first to see whether a folder exists. Nearly always, one of them still has an object.
const FEW: usize = 8;
/// Longest that a page may take: each object may cost a read from the device.
const MAX_TIME: Duration = Duration::from_secs(5);
/// The highest character, which sorts after all others in a key.
const LAST: char = char::MAX;
/// The key prefixes of responses of origins, which share the cache with the node's own objects.
const OF_RESPONSES: [&str; 3] = ["file:", "http:", "https:"];

/// A page of a folder.
#[derive(Debug)]
pub(crate) struct FolderPage {
    /// The objects and folders, in the order of their keys.
    pub(crate) children: Vec<FolderEntry>,
    /// The cursor of the next page, or `None` on the last page.
    pub(crate) next: Option<String>,
}

/// An object or a folder in a folder.
#[derive(Debug)]
pub(crate) struct FolderEntry {
    /// The part of the key that follows the folder's, without a slash at its end.
    pub(crate) name: String,
    /// The object; `None`: a folder.
    pub(crate) object: Option<ObjectMeta>,
}

impl Objects {
    /// Reads at most `limit` children of the folder `prefix`, which ends with a slash or is empty. `after` is the `next` of the page
    /// before.
    pub(crate) async fn folder(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<FolderPage, ObjectError> {
        let deadline = Instant::now() + MAX_TIME;
        let mut children: Vec<FolderEntry> = Vec::new();
        // The folder whose keys are passed over.
        let mut passed: Option<String> = None;
        let mut place = after.map(str::to_owned);
        let mut from = place.as_deref().map(|place| end_of(prefix, place));
        loop {
            let keys = self.sorted_keys(prefix, from.as_deref(), BATCH).await?;
            for key in &keys {
                let rest = key.strip_prefix(prefix).unwrap_or_default();
                let folder = rest.split_once('/').map(|(folder, _)| folder);
                // A key that ends where the folder's does is a mark that some clients leave for it.
                if rest.is_empty() || folder.is_some() && folder == passed.as_deref() {
                    continue;
                }
                let found = self.stat(key).await?;
                if found.is_some() && children.len() >= limit {
                    return Ok(FolderPage { children, next: place });
                }
                let is_hidden = prefix.is_empty()
                    && found.is_none()
                    && folder.is_some_and(|name| OF_RESPONSES.contains(&name));
                place = Some(rest.to_owned());
                if let Some(name) = folder.filter(|_| found.is_some() || is_hidden) {
                    place = Some(format!("{name}/"));
                    passed = Some(name.to_owned());
                }
                if let Some(object) = found {
                    let name = folder.unwrap_or(rest).to_owned();
                    children.push(FolderEntry { name, object: folder.is_none().then_some(object) });
                }
                // Behind the first key, so that the next page begins further on.
                if Instant::now() >= deadline {
                    return Ok(FolderPage { children, next: place });
                }
            }
            let Some(last) = keys.last().filter(|_| keys.len() >= BATCH) else {
                return Ok(FolderPage { children, next: None });
            };
            from = place.as_deref().map(|place| end_of(prefix, place)).max(Some(last.clone()));
        }
    }

    /// Whether there is a folder: an object in it, or a mark for it.
    pub(crate) async fn is_folder(&self, prefix: &str) -> Result<bool, ObjectError> {
        let keys = self.sorted_keys(prefix, None, FEW).await?;
        for key in &keys {
            if self.stat(key).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(keys.len() == FEW && !self.folder(prefix, None, 1).await?.children.is_empty())
    }
}

/// The key after which the page continues. For a folder, this is the last possible key in it.
fn end_of(prefix: &str, place: &str) -> String {
    let mut key = format!("{prefix}{place}");
    if place.ends_with('/') {
        key.push(LAST);
    }
    key
}
