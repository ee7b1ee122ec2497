//! The steps that read objects and lists, and compare them with the model.
use std::collections::BTreeSet;

use straightway_buffer::Reason;
use straightway_testing::Random;

use super::medium::below;
use super::model::ModelVersion;
use super::world::World;
use super::writes::{FOLDERS, MAX_KEPT};
use crate::Object;

/// A list may miss an object that is moved meanwhile, but not this many times in a row.
const LISTINGS: usize = 4;

impl World {
    /// The object of a key. Panics if it is not one that the model allows.
    pub(super) fn look_up(&mut self, key: &str) -> Option<(ModelVersion, Object)> {
        self.note(format!("look up {key}"));
        let found = self.drive(self.cache().open_expired(key));
        let object = found.inspect_err(|error| self.refused(error)).ok()??;
        let version = self.model.judge(key, object.attributes(), object.len());
        assert_eq!((object.len(), &object.meta().tags), (version.len as u64, &version.tags));
        self.hits += 1;
        Some((version, object))
    }

    /// Reads a range of an object. Returns whether that succeeded.
    fn read_range(
        &mut self,
        version: &ModelVersion,
        object: &Object,
        from: usize,
        to: usize,
    ) -> bool {
        self.note(format!("read {from}..{to} of version {}", version.id));
        let read = self.drive(async {
            if !object.uses_frame_cache() || from.is_multiple_of(2) == to.is_multiple_of(2) {
                return object.read(from as u64..to as u64, Reason::SmallRead).await.map(Vec::from);
            }
            let mut bytes = Vec::new();
            let mut ahead = 0;
            while from + bytes.len() < to {
                let rest = (from + bytes.len()) as u64..to as u64;
                ahead = object.read_ahead(&rest, ahead, true);
                bytes.extend(object.next_bytes(rest).await?);
            }
            Ok(bytes)
        });
        let Ok(bytes) = read.inspect_err(|error| self.refused(error)) else { return false };
        assert!(bytes == version.body()[from..to], "a reader got wrong bytes of {version:?}");
        true
    }

    /// Reads all of a key's object. Returns whether there is one.
    pub(super) fn read_whole(&mut self, key: &str) -> bool {
        let Some((version, object)) = self.look_up(key) else { return false };
        self.read_range(&version, &object, 0, version.len)
    }

    /// Reads a range of a key's object, or of one that was opened earlier. May keep it open.
    pub(super) fn read(&mut self, key: &str, random: &mut Random) {
        let kept = self.readers.pop_if(|_| random.one_in(2));
        let Some((version, object)) = kept.or_else(|| self.look_up(key)) else { return };
        let ends = [below(random, version.len + 1), below(random, version.len + 1)];
        if random.one_in(4) {
            object.prefetch(0..object.len());
        }
        self.read_range(&version, &object, ends[0].min(ends[1]), ends[0].max(ends[1]));
        if self.readers.len() < MAX_KEPT && random.one_in(3) {
            self.readers.push((version, object));
        }
    }

    /// Reads the bytes that an upload has written so far, whether it has ended or not.
    pub(super) fn follow(&mut self, random: &mut Random) {
        let Some((version, following)) = self.followers.get(below(random, MAX_KEPT)).cloned()
        else {
            return;
        };
        self.note(format!("follow version {}", version.id));
        let body = version.body();
        let copies = random.one_in(2);
        let mut at = 0;
        let next = async |at: usize| {
            let at = at as u64;
            if copies { following.copy(at, 50_000).await } else { following.read(at).await }
        };
        while let Some(Ok(bytes)) = self.attempt(next(at)) {
            let Some(bytes) = bytes else { return assert_eq!(at, version.len, "an early end") };
            assert!(body[at..].starts_with(&bytes), "a follower got wrong bytes of {version:?}");
            at += bytes.len();
        }
    }

    /// Compares all kinds of lists with lookups.
    pub(super) fn list(&mut self, random: &mut Random) {
        let prefix = if random.one_in(2) { "" } else { random.one_of(&FOLDERS) };
        self.note(format!("list {prefix:?}"));
        let mut differences = (0..LISTINGS).map(|_| self.drive(self.difference(prefix)));
        let last = differences.try_fold(String::new(), |_, difference| difference);
        assert!(last.is_none(), "lists and lookups disagree: {last:?}");
    }

    async fn difference(&self, prefix: &str) -> Option<String> {
        let cache = self.cache();
        let errors = self.disk.errors();
        // Lists also show expired objects that are kept.
        let mut found = BTreeSet::new();
        for key in self.keys.iter().filter(|key| key.starts_with(prefix)) {
            if cache.contains_expired(key).await.ok()? {
                found.insert(key.clone());
            }
        }
        let mut difference = None;
        for mut walk in [cache.iter(), cache.iter_prefix(prefix, 0).await] {
            let mut listed = BTreeSet::new();
            while let Some(meta) = walk.next().await {
                listed.extend(Some(meta.ok()?.key).filter(|key| key.starts_with(prefix)));
            }
            if listed != found {
                difference = Some(format!("a walk has {listed:?}, lookups find {found:?}"));
            }
        }
        if let Some(sorted) = cache.sorted_keys(prefix, None, usize::MAX).await
            && let Some(missing) = found.iter().find(|key| !sorted.contains(key))
        {
            difference = Some(format!("the sorted keys lack {missing}"));
        }
        difference.filter(|_| self.disk.errors() == errors)
    }
}
