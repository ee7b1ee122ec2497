//! Stores and removes objects in a cluster. A majority of members commits each change before the client gets a response.
use std::sync::Arc;

use straightway_cluster::catalogue::{Condition as Agreed, Entry};
use straightway_cluster::{
    ClusterError, Consistency, NewObject, ObjectInfo, PutOutcome, StoreError,
};
use straightway_proxy::TimedWriter;

use super::member::ClusterObjects;
use super::store::{meta_of, store_options};
use crate::clock::now_ms;
use crate::objects::fields::StoredHeaders;
use crate::objects::names::object_key;
use crate::objects::options::ObjectOptions;
use crate::objects::{ObjectError, WriteCondition};

/// An uncommitted upload to the cluster. Once this node has the body, [`Self::finish`] replicates it to a majority and commits its
/// catalogue entry.
pub(in crate::objects) struct ClusterPut<'a> {
    member: &'a ClusterObjects,
    object: NewObject,
    info: ObjectInfo,
    condition: Agreed,
}

impl ClusterObjects {
    /// Starts an upload, which is written to the local cache under a new object ID. If `condition` already fails, returns an error before
    /// the body is read.
    pub(in crate::objects) async fn store(
        &self,
        key: &str,
        options: ObjectOptions,
        condition: WriteCondition<'_>,
    ) -> Result<(TimedWriter, ClusterPut<'_>), ObjectError> {
        let condition = self.check_condition(key, condition).await?;
        let now_ms = now_ms();
        let ttl = options.ttl.or(self.default_ttl);
        let lifetime_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let info = ObjectInfo {
            key: key.to_owned(),
            len: options.len,
            digest: None,
            content_type: options.content_type.unwrap_or_default(),
            content_encoding: options.stored_headers.content_encoding(),
            tags: options.tags,
            expires_ms: lifetime_ms
                .map_or(0, |lifetime_ms| now_ms.saturating_add(lifetime_ms).max(1)),
            last_modified_ms: now_ms,
        };
        let invalid_error = |error: ClusterError| ObjectError::Invalid(error.to_string());
        self.cluster.check(&info).map_err(invalid_error)?;
        // `shared_second` need not be stored, because cluster reads always assume that another version has the same `Last-Modified` second.
        let attributes =
            StoredHeaders { shared_second: false, ..options.stored_headers }.encode()?;
        let object = if attributes.is_empty() {
            self.cluster.new_object()
        } else {
            self.cluster.new_object_with_attributes()
        };
        let cache_key = object_key(object.id());
        let mut writer =
            self.storage.writer(&cache_key, info.len, store_options(&info, now_ms)).await?;
        writer.set_attributes(attributes)?;
        let put = ClusterPut { member: self, object, info, condition };
        Ok((writer, put))
    }

    /// Removes an object on all members.
    pub(in crate::objects) async fn remove(
        &self,
        key: &str,
        condition: WriteCondition<'_>,
    ) -> Result<(), ObjectError> {
        let mut commit_condition = Agreed::Any;
        if !condition.is_unconditional() {
            let entry = self.current_entry(key).await?.ok_or(ObjectError::NotFound)?;
            condition.evaluate(Some(&meta_of(&entry)))?;
            commit_condition = Agreed::Version(entry.index);
        }
        match self.cluster.remove(key, commit_condition).await {
            Ok(Some(true)) => Ok(()),
            Ok(Some(false)) => Err(ObjectError::NotFound),
            Ok(None) => Err(ObjectError::Precondition),
            Err(error) => Err(to_object_error(error)),
        }
    }

    /// Checks the request's preconditions against the key's current catalogue entry. The entry could change before the write commits, so
    /// this returns a condition for the cluster to check at commit time, such as "the key still has this version".
    async fn check_condition(
        &self,
        key: &str,
        condition: WriteCondition<'_>,
    ) -> Result<Agreed, ObjectError> {
        if condition.is_unconditional() {
            return Ok(Agreed::Any);
        }
        let entry = self.current_entry(key).await?;
        condition.evaluate(entry.as_deref().map(meta_of).as_ref())?;
        Ok(entry.map_or(Agreed::Absent, |entry| Agreed::Version(entry.index)))
    }

    /// The key's current entry, from a linearizable read.
    async fn current_entry(&self, key: &str) -> Result<Option<Arc<Entry>>, ObjectError> {
        let entry = self.cluster.read(key, Consistency::Linearizable).await?;
        Ok(entry.filter(|entry| entry.live(now_ms())))
    }
}

impl ClusterPut<'_> {
    /// Finishes the local copy and commits the object to the catalogue. Returns `true` if it replaced an existing object.
    pub(in crate::objects) async fn finish(
        self,
        writer: TimedWriter,
        digest: [u8; 32],
    ) -> Result<bool, ObjectError> {
        let Self { member, object, mut info, condition } = self;
        // Timestamp the object at the end of the upload rather than the start, because other versions may have been served in between.
        let now_ms = now_ms();
        if info.expires_ms != 0 {
            let upload_ms = now_ms.saturating_sub(info.last_modified_ms);
            info.expires_ms = info.expires_ms.saturating_add(upload_ms);
        }
        let previous_entry = member.cluster.catalogue().get(&info.key);
        info.last_modified_ms =
            next_modified_ms(now_ms, previous_entry.map(|entry| entry.last_modified_ms));
        let stored_object = writer.finish(Some(digest)).await?;
        info.len = Some(stored_object.len);
        info.digest = Some(digest);
        match member.cluster.put(object.id(), info, condition).await {
            Ok(PutOutcome::Created) => Ok(false),
            Ok(PutOutcome::Replaced) => Ok(true),
            Ok(PutOutcome::Failed) => Err(ObjectError::Precondition),
            Err(error) => Err(to_object_error(error)),
        }
    }
}

/// Maximum number of milliseconds by which a modification time from [`next_modified_ms`] may lie in the future.
const MAX_FUTURE_MS: u64 = 10_000;

/// Returns the modification time for a new version of an object. This is `now_ms`, raised if necessary to one second after `previous_ms`,
/// the previous version's time. It never exceeds `now_ms + MAX_FUTURE_MS`. The gap lets date-based conditional requests tell the versions
/// apart, even if they were stored in the same second or by members with skewed clocks.
fn next_modified_ms(now_ms: u64, previous_ms: Option<u64>) -> u64 {
    let next_ms = previous_ms.map_or(0, |earlier| earlier.saturating_add(1000));
    next_ms.clamp(now_ms, now_ms.saturating_add(MAX_FUTURE_MS))
}

fn to_object_error(error: ClusterError) -> ObjectError {
    tracing::debug!(%error, "a change failed");
    match error {
        ClusterError::Store(StoreError::Full { .. }) => ObjectError::NoSpace,
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::next_modified_ms;

    #[test]
    fn a_version_has_a_later_second_than_the_one_before() {
        for (earlier, expected) in [
            (None, 50_500),
            (Some(1000), 50_500),
            (Some(50_100), 51_100),
            (Some(51_200), 52_200),
            (Some(90_000), 60_500),
        ] {
            assert_eq!(next_modified_ms(50_500, earlier), expected, "{earlier:?}");
        }
    }
}
