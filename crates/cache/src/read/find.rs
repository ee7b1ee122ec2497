//! Looks up a key and pins its object, so that the object's disk space is not reused while it is read.
//!
//! A reader looks up the key in the index and pins the segment. Only then does it trust the location: the description
//! must belong to the pinned segment, and its full key must match. So an index slot that was read while it changed is a
//! miss, and never another object's bytes.
use std::sync::Arc;

use super::object::{Object, PinnedExtent};
use super::pin::PinGuard;
use crate::error::CacheError;
use crate::format::location::Location;
use crate::meta::{Version, check_key};
use crate::observe::Removal;
use crate::read::side::ReadContext;
use crate::state::description::ExtentDescription;

impl Object {
    /// Records a hit for the eviction policy: increments the object's use counter, and updates the last-hit time of its segments.
    pub(super) fn record_use(&self) {
        let PinnedExtent {
            reads, description, location, first_region, pinned_at, part_pins, ..
        } = &*self.0;
        reads.catalog.index.touch(description.hash, *location);
        let last_hits = &reads.segments.last_hits;
        // Record the hit only on segments that hold body bytes. A hit on bare metadata says nothing about the segment's other objects, and
        // such metadata is also read when other objects are stored.
        match part_pins {
            Some(part_pins) => {
                part_pins
                    .locations
                    .segments
                    .iter()
                    .for_each(|(first_region, _)| last_hits.record(*first_region, *pinned_at));
            }
            None if description.meta.len > 0 => last_hits.record(*first_region, *pinned_at),
            None => {}
        }
    }

    /// Turns a corruption or I/O error in `result` into a cache miss (`Ok(None)`), if the body is short enough to be verified when it is
    /// opened (the `verify_ahead` limit). For a longer body, the error is returned.
    pub(crate) fn damage_to_miss<T>(
        &self,
        result: Result<T, CacheError>,
    ) -> Result<Option<T>, CacheError> {
        match result {
            Err(CacheError::Corrupt { .. } | CacheError::Io { .. })
                if self.len() <= self.reads().verify_ahead_bytes =>
            {
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl ReadContext {
    /// Finds and pins the object for `key`. If `include_expired` is true, also finds an expired object stored with `keep_when_expired`.
    /// Does not update statistics, verify the body or mark the object as used.
    async fn find(
        self: &Arc<Self>,
        key: &str,
        include_expired: bool,
    ) -> Result<Option<Object>, CacheError> {
        check_key(key)?;
        let hash = self.catalog.hash(key);
        if self.catalog.rules.is_removal_overdue(hash) {
            return Ok(None);
        }
        let (object, location) = loop {
            let Some(location) = self.catalog.index.find(hash) else { return Ok(None) };
            let Some(object) = self.find_at(key, hash, location).await? else { return Ok(None) };
            if object.part_pins().is_some() || object.part_layout().is_none() {
                break (object, location);
            }
            // The body's parts could not be pinned. Retry only if the index has changed, because the object may have been replaced while
            // its metadata was read.
            if self
                .catalog
                .index
                .find(hash)
                .is_none_or(|current_location| current_location.is_same_extent(location))
            {
                // A part is missing because of a crash, or an eviction that is under way.
                object.remove_and_stop_readers(Removal::Evicted);
                return Ok(None);
            }
        };
        if self.catalog.rules.is_purged(object.description()) {
            return Ok(None);
        }
        if object.meta().is_expired(self.catalog.clock.now_ms()) {
            if object.description().extras.outlives_expiry {
                return Ok(include_expired.then_some(object));
            }
            self.catalog.drop_unusable(object.description(), location, Removal::Expired);
            return Ok(None);
        }
        Ok(Some(object))
    }

    /// Whether a key has an object, even an expired one, for
    /// [`RawDiskCache::contains_expired`](crate::RawDiskCache::contains_expired).
    pub(crate) async fn contains_expired(self: &Arc<Self>, key: &str) -> Result<bool, CacheError> {
        Ok(self.find(key, true).await?.is_some())
    }

    /// Whether `key` has an object that is visible in listings.
    pub(crate) async fn is_listed(self: &Arc<Self>, key: &str) -> Result<bool, CacheError> {
        Ok(self.find_listed(key).await?.is_some())
    }

    /// Returns the metadata of the object for `key`, or `None` if no such object is visible in listings.
    pub(crate) async fn find_listed(
        self: &Arc<Self>,
        key: &str,
    ) -> Result<Option<Arc<ExtentDescription>>, CacheError> {
        let found = self.find(key, true).await?.map(|object| object.description().clone());
        Ok(found.filter(|description| description.is_listed(self.catalog.clock.now_ms())))
    }

    /// Opens the object for `key` at `location`. Also pins the parts of a large body, unless some parts are missing.
    async fn find_at(
        self: &Arc<Self>,
        key: &str,
        hash: u64,
        location: Location,
    ) -> Result<Option<Object>, CacheError> {
        let Some((first_region, seq)) = self.catalog.try_pin(location) else { return Ok(None) };
        let version = Version { unit: location.offset_units(), seq };
        let guard = PinGuard::new(self, first_region);
        let cached_description = self.descriptions.find(version);
        let description = if cached_description.is_some() {
            cached_description
        } else {
            match self.load_header(version).await {
                Err(error) if self.should_drop_object(&error, Some(key)) => None,
                loaded => loaded?,
            }
        };
        let Some(description) = description else {
            self.catalog.forget_unreadable(hash, location);
            return Ok(None);
        };
        if description.meta.key != key {
            return Ok(None);
        }
        let part_pins = self.pin_parts(&description);
        Ok(Some(guard.into_object(description, location, part_pins)))
    }

    /// Returns the metadata of the unexpired object for `key`, without affecting the statistics or the eviction order.
    pub(crate) async fn peek(
        self: &Arc<Self>,
        key: &str,
    ) -> Result<Option<Arc<ExtentDescription>>, CacheError> {
        Ok(self.find(key, false).await?.map(|object| object.description().clone()))
    }

    /// Marks the unexpired object for `key` as used. Returns `false` if there is no such object.
    pub(crate) async fn touch(self: &Arc<Self>, key: &str) -> Result<bool, CacheError> {
        let Some(object) = self.find(key, false).await? else { return Ok(false) };
        object.record_use();
        Ok(true)
    }

    /// Finds an object for a reader. Counts the lookup, marks the object as used, and verifies all of it if it is small
    /// enough.
    pub(crate) async fn open(self: &Arc<Self>, key: &str) -> Result<Option<Object>, CacheError> {
        let object = self.find(key, false).await?;
        self.verify_and_count(object).await
    }

    /// Opens the object for `key`, including an expired object stored with `keep_when_expired`. If `counts_as_use`, also counts the lookup,
    /// marks the object as used, and verifies a small body.
    pub(crate) async fn open_expired(
        self: &Arc<Self>,
        key: &str,
        counts_as_use: bool,
    ) -> Result<Option<Object>, CacheError> {
        let object = self.find(key, true).await?;
        if counts_as_use { self.verify_and_count(object).await } else { Ok(object) }
    }

    /// Opens the object for `key`, even if it has expired. The object is one slice of a larger body, and `total_len` is that body's length.
    /// The slice is verified up front only if `total_len` is within the `verify_ahead` limit.
    pub(crate) async fn open_slice(
        self: &Arc<Self>,
        key: &str,
        total_len: u64,
    ) -> Result<Option<Object>, CacheError> {
        let object = self.find(key, true).await?;
        if total_len <= self.verify_ahead_bytes {
            self.verify_and_count(object).await
        } else {
            Ok(self.count_lookup(object))
        }
    }

    fn count_lookup(&self, lookup: Option<Object>) -> Option<Object> {
        match &lookup {
            Some(object) => {
                object.record_use();
                self.catalog.counters.hits.add(1);
            }
            None => self.catalog.counters.misses.add(1),
        }
        lookup
    }

    async fn verify_and_count(
        self: &Arc<Self>,
        lookup: Option<Object>,
    ) -> Result<Option<Object>, CacheError> {
        let is_intact = match &lookup {
            Some(object) if object.len() <= self.verify_ahead_bytes => {
                // Report a damaged object as a miss. Verification has already counted and logged the damage.
                object.damage_to_miss(object.verify().await)?.is_some()
            }
            _ => true,
        };
        Ok(self.count_lookup(lookup.filter(|_| is_intact)))
    }
}
