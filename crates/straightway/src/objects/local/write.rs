//! Stores and removes objects in this node's cache.
use straightway_cache::{CacheError, Expect, Object, StoreOptions};
use straightway_proxy::TimedWriter;

use super::read::LocalObjects;
use crate::objects::fields::StoredHeaders;
use crate::objects::options::ObjectOptions;
use crate::objects::{ObjectError, WriteCondition};

/// The state needed to commit a PUT on a standalone node, once the body has been written.
pub(in crate::objects) struct LocalPut<'a> {
    local: &'a LocalObjects,
    key: &'a str,
    stored_headers: StoredHeaders,
    condition: WriteCondition<'a>,
    /// When the existing object was stored, as seen by the precondition check. `None` if there was no object or no precondition.
    stored_ms: Option<u64>,
}

/// The result of a successful precondition check.
struct CheckedCondition {
    /// The precondition that the cache checks when it commits the object.
    expect: Expect,
    /// When the existing object was stored. `None` if there was no object or no precondition.
    stored_ms: Option<u64>,
}

impl LocalObjects {
    /// Starts an upload. If `condition` already fails, returns an error before the body is read.
    pub(in crate::objects) async fn store<'a>(
        &'a self,
        key: &'a str,
        options: ObjectOptions,
        condition: WriteCondition<'a>,
    ) -> Result<(TimedWriter, LocalPut<'a>), ObjectError> {
        let CheckedCondition { expect, stored_ms } = self.check_condition(key, condition).await?;
        let ObjectOptions { len, content_type, ttl, tags, stored_headers } = options;
        let options = StoreOptions { content_type, ttl, tags, expect, last_modified_ms: None };
        let writer = self.storage.writer(key, len, options).await?;
        let put = LocalPut { local: self, key, stored_headers, condition, stored_ms };
        Ok((writer, put))
    }

    /// Removes the object under `key` if the precondition `condition` holds.
    pub(in crate::objects) async fn remove(
        &self,
        key: &str,
        condition: WriteCondition<'_>,
    ) -> Result<(), ObjectError> {
        let mut expect = Expect::Any;
        if !condition.is_unconditional() {
            // Remove only the version that passed the precondition, in case the object is replaced concurrently.
            let object = self.storage.open_to_change(key).await?.ok_or(ObjectError::NotFound)?;
            condition.evaluate(Some(object.meta()))?;
            expect = Expect::Version(object.version());
        }
        if self.storage.remove_if(key, expect).await? { Ok(()) } else { Err(ObjectError::NotFound) }
    }

    async fn check_condition(
        &self,
        key: &str,
        condition: WriteCondition<'_>,
    ) -> Result<CheckedCondition, ObjectError> {
        if condition.is_unconditional() {
            return Ok(CheckedCondition { expect: Expect::Any, stored_ms: None });
        }
        let object = self.storage.open_to_change(key).await?;
        condition.evaluate(object.as_ref().map(Object::meta))?;
        Ok(CheckedCondition {
            expect: object
                .as_ref()
                .map_or(Expect::Absent, |object| Expect::Version(object.version())),
            stored_ms: object.map(|object| object.meta().stored_ms),
        })
    }
}

impl LocalPut<'_> {
    /// Makes the object visible. Returns `true` if it replaced an existing object.
    pub(in crate::objects) async fn finish(
        mut self,
        mut writer: TimedWriter,
        digest: [u8; 32],
    ) -> Result<bool, ObjectError> {
        // Check for another write in the same second just before `writer.finish`, because that call assigns the object's timestamp.
        let version = self.local.recent_keys.begin(self.key).await;
        self.stored_headers.shared_second = version.shares_second;
        writer.set_attributes(self.stored_headers.encode()?)?;
        match writer.finish(Some(digest)).await {
            Ok(stored) => Ok(stored.replaced),
            Err(CacheError::PreconditionFailed { .. }) => Err(self.commit_conflict_error().await),
            Err(error) => Err(error.into()),
        }
    }

    /// Chooses the error for a conditional PUT whose precondition failed at commit. Returns `Precondition` if another request changed the
    /// object, or the retryable `Relocated` if the cache merely relocated it on disk.
    async fn commit_conflict_error(&self) -> ObjectError {
        // Wait for pending changes first. The conflicting change may be in the same disk write as this PUT, and is invisible until that
        // write completes.
        if let Err(error) = self.local.storage.wait_for_changes().await {
            return error.into();
        }
        match self.local.check_condition(self.key, self.condition).await {
            Ok(recheck) if recheck.stored_ms == self.stored_ms => ObjectError::Relocated,
            // Another request replaced the object first. This PUT fails even though its precondition still holds, as it does if the bytes
            // are identical.
            Ok(_) => ObjectError::Precondition,
            Err(error) => error,
        }
    }
}
