//! Lists the objects in this node's cache, either in index order or as sorted keys.
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::read::LocalObjects;
use crate::objects::count::{CountScope, ObjectCount};
use crate::objects::names::{is_object_key, url_of_key};
use crate::objects::page::{ObjectPage, PageCursor};
use crate::objects::{ObjectError, sorted};

/// Maximum number of objects examined for one page, because each may cost a disk read.
const MAX_SCANNED_OBJECTS: usize = 10_000;
/// The time limit for building one page of a listing.
const MAX_PAGE_TIME: Duration = Duration::from_secs(5);

impl LocalObjects {
    /// Reads a page of at most `limit` objects. It ends earlier after [`MAX_SCANNED_OBJECTS`] objects or [`MAX_PAGE_TIME`].
    pub(in crate::objects) async fn list(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ObjectPage, ObjectError> {
        let position = cursor.map_or(Ok(0), str::parse);
        let position =
            position.map_err(|_| ObjectError::Invalid("cursor is not a number".to_owned()))?;
        let mut walk = self.storage.walk_prefix(prefix, position).await;
        let mut objects = Vec::new();
        let deadline = Instant::now() + MAX_PAGE_TIME;
        for _ in 0..MAX_SCANNED_OBJECTS {
            if objects.len() == limit {
                break;
            }
            // Apply the deadline to `next` itself, because skipping many expired objects can take a long time.
            let Ok(next) = timeout_at(deadline, walk.next()).await else { break };
            match next {
                None => {
                    return Ok(ObjectPage { objects, cursor: None, missing_members: Vec::new() });
                }
                // Skip objects left over from an earlier cluster membership, which clients cannot request.
                Some(Ok(meta)) if is_object_key(&meta.key) => {}
                Some(Ok(mut meta)) if meta.key.starts_with(prefix) => {
                    self.storage.responses().add_sliced_len(&mut meta).await;
                    meta.key.truncate(url_of_key(&meta.key).len());
                    objects.push(meta);
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.into()),
            }
        }
        Ok(ObjectPage {
            objects,
            cursor: Some(PageCursor::Place(walk.cursor())),
            missing_members: Vec::new(),
        })
    }

    /// Counts the cached origin responses that match `scope`.
    pub(in crate::objects) async fn count(&self, scope: &CountScope) -> ObjectCount {
        scope.count(&self.storage).await
    }

    /// Returns up to `limit` keys that begin with `prefix` and come after `after`, in order.
    pub(in crate::objects) async fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, ObjectError> {
        sorted::keys(&self.storage, prefix, after, limit).await
    }
}
