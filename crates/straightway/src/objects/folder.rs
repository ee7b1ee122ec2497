//! Lists the keys under a prefix as a folder of objects and subfolders, like a file server.
use std::time::Duration;

use straightway_cache::ObjectMeta;
use tokio::time::Instant;

use super::ObjectError;
use super::front::Objects;

/// Number of keys read per batch.
const BATCH_KEYS: usize = 1000;
/// Number of keys sampled to check quickly whether a folder exists. One key is not enough, because the key index may list objects that are
/// gone.
const EXISTENCE_SAMPLE_KEYS: usize = 8;
/// The time limit for building one page of a listing. Needed because each object may cost a disk read.
const MAX_PAGE_TIME: Duration = Duration::from_secs(5);
/// The highest character, which sorts after all others in a key.
const MAX_CHAR: char = char::MAX;
/// The key prefixes of cached origin responses, which share the cache with uploaded objects.
const RESPONSE_KEY_PREFIXES: [&str; 3] = ["file:", "http:", "https:"];

/// One page of a folder listing.
#[derive(Debug)]
pub(crate) struct FolderPage {
    /// The objects and folders, in the order of their keys.
    pub(crate) children: Vec<FolderEntry>,
    /// The cursor of the next page, or `None` on the last page.
    pub(crate) next: Option<String>,
}

/// An entry in a folder listing: an object or a subfolder.
#[derive(Debug)]
pub(crate) struct FolderEntry {
    /// The entry's name relative to its parent folder, without a trailing slash.
    pub(crate) name: String,
    /// The object's metadata, or `None` if the entry is a subfolder.
    pub(crate) object: Option<ObjectMeta>,
}

impl Objects {
    /// Lists up to `limit` direct children of the folder `prefix`, which is empty or ends with a slash. To continue a listing, pass the
    /// previous page's [`FolderPage::next`] as `after`.
    pub(crate) async fn list_folder(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<FolderPage, ObjectError> {
        let deadline = Instant::now() + MAX_PAGE_TIME;
        let mut children: Vec<FolderEntry> = Vec::new();
        // The most recently handled subfolder. Its remaining keys are skipped.
        let mut passed: Option<String> = None;
        let mut place = after.map(str::to_owned);
        let mut from = place.as_deref().map(|place| resume_key(prefix, place));
        loop {
            let keys = self.sorted_keys(prefix, from.as_deref(), BATCH_KEYS).await?;
            for key in &keys {
                let rest = key.strip_prefix(prefix).unwrap_or_default();
                let folder = rest.split_once('/').map(|(folder, _)| folder);
                // Skip a key equal to `prefix`, which some clients store as a folder placeholder. Also skip keys in a subfolder that was
                // already handled.
                if rest.is_empty() || folder.is_some() && folder == passed.as_deref() {
                    continue;
                }
                let found = self.stat(key).await?;
                if found.is_some() && children.len() >= limit {
                    return Ok(FolderPage { children, next: place });
                }
                let is_hidden = prefix.is_empty()
                    && found.is_none()
                    && folder.is_some_and(|name| RESPONSE_KEY_PREFIXES.contains(&name));
                place = Some(rest.to_owned());
                if let Some(name) = folder.filter(|_| found.is_some() || is_hidden) {
                    place = Some(format!("{name}/"));
                    passed = Some(name.to_owned());
                }
                if let Some(object) = found {
                    let name = folder.unwrap_or(rest).to_owned();
                    children.push(FolderEntry { name, object: folder.is_none().then_some(object) });
                }
                // Check the deadline only after handling a key, so that every page advances the cursor.
                if Instant::now() >= deadline {
                    return Ok(FolderPage { children, next: place });
                }
            }
            let Some(last) = keys.last().filter(|_| keys.len() >= BATCH_KEYS) else {
                return Ok(FolderPage { children, next: None });
            };
            from = place.as_deref().map(|place| resume_key(prefix, place)).max(Some(last.clone()));
        }
    }

    /// Whether the folder `prefix` exists: it contains an object, or a placeholder object is stored under `prefix` itself.
    pub(crate) async fn is_folder(&self, prefix: &str) -> Result<bool, ObjectError> {
        let keys = self.sorted_keys(prefix, None, EXISTENCE_SAMPLE_KEYS).await?;
        for key in &keys {
            if self.stat(key).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(keys.len() == EXISTENCE_SAMPLE_KEYS
            && !self.list_folder(prefix, None, 1).await?.children.is_empty())
    }
}

/// Converts the cursor `place` into the key after which a listing resumes. If `place` is a subfolder, returns the last possible key in it,
/// so that its contents are skipped.
fn resume_key(prefix: &str, place: &str) -> String {
    let mut key = format!("{prefix}{place}");
    if place.ends_with('/') {
        key.push(MAX_CHAR);
    }
    key
}
