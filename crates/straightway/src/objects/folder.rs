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
    pub(crate) next_cursor: Option<String>,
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
    /// previous page's [`FolderPage::next_cursor`] as `after`.
    pub(crate) async fn list_folder(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<FolderPage, ObjectError> {
        let deadline = Instant::now() + MAX_PAGE_TIME;
        let mut children: Vec<FolderEntry> = Vec::new();
        // The most recently handled subfolder. Its remaining keys are skipped.
        let mut last_subfolder: Option<String> = None;
        let mut cursor = after.map(str::to_owned);
        let mut resume_after = cursor.as_deref().map(|cursor| resume_key(prefix, cursor));
        loop {
            let keys = self.sorted_keys(prefix, resume_after.as_deref(), BATCH_KEYS).await?;
            for key in &keys {
                let relative_key = key.strip_prefix(prefix).unwrap_or_default();
                let folder = relative_key.split_once('/').map(|(folder, _)| folder);
                // Skip a key equal to `prefix`, which some clients store as a folder placeholder. Also skip keys in a subfolder that was
                // already handled.
                if relative_key.is_empty()
                    || folder.is_some() && folder == last_subfolder.as_deref()
                {
                    continue;
                }
                let meta = self.stat(key).await?;
                if meta.is_some() && children.len() >= limit {
                    return Ok(FolderPage { children, next_cursor: cursor });
                }
                let is_hidden = prefix.is_empty()
                    && meta.is_none()
                    && folder.is_some_and(|name| RESPONSE_KEY_PREFIXES.contains(&name));
                cursor = Some(relative_key.to_owned());
                if let Some(name) = folder.filter(|_| meta.is_some() || is_hidden) {
                    cursor = Some(format!("{name}/"));
                    last_subfolder = Some(name.to_owned());
                }
                if let Some(object) = meta {
                    let name = folder.unwrap_or(relative_key).to_owned();
                    children.push(FolderEntry { name, object: folder.is_none().then_some(object) });
                }
                // Check the deadline only after handling a key, so that every page advances the cursor.
                if Instant::now() >= deadline {
                    return Ok(FolderPage { children, next_cursor: cursor });
                }
            }
            let Some(last) = keys.last().filter(|_| keys.len() >= BATCH_KEYS) else {
                return Ok(FolderPage { children, next_cursor: None });
            };
            resume_after =
                cursor.as_deref().map(|cursor| resume_key(prefix, cursor)).max(Some(last.clone()));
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

/// Converts the cursor `cursor` into the key after which a listing resumes. If `cursor` is a subfolder, returns the last possible key in
/// it, so that its contents are skipped.
fn resume_key(prefix: &str, cursor: &str) -> String {
    let mut key = format!("{prefix}{cursor}");
    if cursor.ends_with('/') {
        key.push(MAX_CHAR);
    }
    key
}
