//! The steps that change objects.
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::join_all;
use straightway_testing::Random;

use super::medium::{Crash, below};
use super::model::{CacheModel, MAX_BODY_BYTES, ModelVersion};
use super::world::{SlowUpload, World};
use crate::{CacheError, ObjectWriter, Purge, StoreOptions};

/// Limit on the uploads that stay open over several steps. Followers and readers each have the same limit.
pub(super) const MAX_KEPT: usize = 2;

const TAGS: [&str; 3] = ["red", "green", "blue"];

/// The first part of each key.
pub(super) const FOLDERS: [&str; 6] = ["a/", "b/", "c/", "d/", "e/", "f/"];

/// A crash during an operation, after this many eighths of its writes.
pub(super) type CrashPoint = Option<(Crash, usize)>;

impl World {
    /// Gives the model the answer of an operation, unless a crash comes first.
    pub(super) fn answer<T: Debug>(
        &mut self,
        outcome: &Result<T, CacheError>,
        cut: CrashPoint,
        effect: impl FnOnce(&mut CacheModel),
    ) {
        if cut.is_some() {
            return;
        }
        self.catch_up();
        match outcome {
            Ok(_) => {
                self.note("  answered".to_owned());
                effect(&mut self.model);
                self.check_now();
            }
            Err(error) => self.refused(error),
        }
    }

    /// Panics unless the error has a cause.
    pub(super) fn refused(&mut self, error: &CacheError) {
        self.note(format!("  refused: {error:?}"));
        match error {
            CacheError::Io { .. } => {
                assert!(self.is_damaged || self.disk.errors() > 0, "{error:?}");
            }
            CacheError::NoSpace { .. }
            | CacheError::PreconditionFailed { .. }
            | CacheError::Corrupt { .. }
            | CacheError::Closed => {}
            _ => panic!("an unexpected error: {error:?}"),
        }
    }

    fn any_len(&self, random: &mut Random) -> usize {
        let max_len = usize::try_from(self.cache().info().max_object).expect("small");
        let len = match random.below(16) {
            // Few lengths, so that a new extent often has the shape of the one whose place it takes.
            0..=3 => random.one_of(&[0, 1, 3000, 3000, 20_000, 20_000]),
            4..=5 => random.one_of(&[65_535, 65_536, 65_537, 100_000, 100_000]),
            6..=10 => below(random, 5000),
            11..=13 => below(random, 70_000),
            _ => below(random, max_len / 2),
        };
        len.min(max_len).min(MAX_BODY_BYTES)
    }

    fn writer(
        &mut self,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Option<ObjectWriter> {
        let writer = self.drive(self.cache().writer(key, len, options));
        writer.inspect_err(|error| self.refused(error)).ok()
    }

    fn begin(&mut self, key: &str, len: usize, random: &mut Random) -> Option<SlowUpload> {
        let tags = TAGS.iter().filter(|_| random.one_in(5)).map(|tag| (*tag).to_owned());
        let version = self.model.begin(key, len, tags.collect());
        let ttl = any_ttl(random);
        self.note(format!("begin {version:?}, ttl {ttl:?}"));
        let options = StoreOptions { tags: version.tags.clone(), ttl, ..StoreOptions::default() };
        let announced = random.one_in(2).then_some(len as u64);
        let mut writer = self.writer(key, announced, options)?;
        writer.set_attributes(version.attributes(random.one_of(&[0, 0, 0, 5000]))).expect("short");
        if random.one_in(8) {
            writer.keep_when_expired();
        }
        Some(SlowUpload { version, writer })
    }

    /// Writes the rest of an upload, and stores it. Returns whether that succeeded.
    pub(super) fn finish(&mut self, upload: SlowUpload, cut: CrashPoint) -> bool {
        let version = upload.version.clone();
        self.note(format!("finish version {} of {}", version.id, version.key));
        self.model.offer(&version);
        let outcome = self.drive(upload.finish());
        self.answer(&outcome, cut, |model| model.stored(&version));
        outcome.is_ok()
    }

    pub(super) fn store(&mut self, key: &str, random: &mut Random, cut: CrashPoint) {
        if let Some(upload) = self.begin(key, self.any_len(random), random) {
            self.finish(upload, cut);
        }
    }

    /// Stores an object without tags or a lifetime. Returns whether that succeeded.
    pub(super) fn store_plain(&mut self, key: &str, len: usize) -> bool {
        let version = self.model.begin(key, len, Vec::new());
        let Some(mut writer) = self.writer(key, None, StoreOptions::default()) else {
            return false;
        };
        writer.set_attributes(version.attributes(0)).expect("short");
        self.finish(SlowUpload { version, writer }, None)
    }

    /// Stores several keys at once, so that they share writes and journal blocks.
    pub(super) fn store_together(&mut self, random: &mut Random, cut: CrashPoint) {
        let first = below(random, self.keys.len() - 8);
        let keys = self.keys[first..first + 2 + below(random, 7)].to_vec();
        let lens = [0, 100, 3000, 3000, 20_000, 70_000];
        let mut uploads: Vec<SlowUpload> =
            keys.iter().filter_map(|key| self.begin(key, random.one_of(&lens), random)).collect();
        let versions: Vec<ModelVersion> =
            uploads.iter().map(|upload| upload.version.clone()).collect();
        // The last one ends the wait of the others.
        uploads.iter_mut().rev().skip(1).for_each(|upload| upload.writer.share_writes());
        for version in &versions {
            self.model.offer(version);
        }
        let outcomes = self.drive(join_all(uploads.into_iter().map(SlowUpload::finish)));
        for (version, outcome) in versions.iter().zip(&outcomes) {
            self.answer(outcome, cut, |model| model.stored(version));
        }
    }

    /// Begins, continues, finishes or abandons a slow upload.
    pub(super) fn upload_slowly(&mut self, key: &str, random: &mut Random, cut: CrashPoint) {
        let at = below(random, MAX_KEPT);
        if at >= self.uploads.len() {
            let len = self.any_len(random).max(random.one_of(&[0, 200_000, 200_000]));
            let Some(mut upload) = self.begin(key, len, random) else { return };
            self.followers.truncate(MAX_KEPT - 1);
            self.followers.insert(0, (upload.version.clone(), upload.writer.follow()));
            return self.uploads.push(upload);
        }
        let mut upload = self.uploads.swap_remove(at);
        match random.below(6) {
            0 => self.note(format!("abandon version {}", upload.version.id)),
            1..=2 => drop(self.finish(upload, cut)),
            _ => {
                let rest = upload.rest();
                let some = rest.slice(..rest.len().min(below(random, 200_000)));
                self.note(format!("write {} bytes of version {}", some.len(), upload.version.id));
                match self.drive(upload.writer.write(&some)) {
                    Ok(()) => self.uploads.push(upload),
                    Err(error) => self.refused(&error),
                }
            }
        }
    }

    /// Renews the object of a key, or one that a reader has kept and that may be replaced by now.
    pub(super) fn renew(&mut self, key: &str, random: &mut Random, cut: CrashPoint) {
        let kept = self.readers.first().filter(|_| random.one_in(4)).cloned();
        let Some((version, object)) = kept.or_else(|| self.look_up(key)) else { return };
        let ttl = any_ttl(random);
        self.note(format!("renew version {} of {}, ttl {ttl:?}", version.id, version.key));
        self.model.keeps.unguard(|key| key == version.key && ttl.is_some());
        let outcome = self.drive(self.cache().renew(&object, version.attributes(9), ttl));
        self.answer(&outcome, cut, |_| {});
    }

    pub(super) fn remove(&mut self, key: &str, cut: CrashPoint) {
        self.note(format!("remove {key}"));
        self.model.keeps.unguard(|guarded| guarded == key);
        let outcome = self.drive(self.cache().remove(key));
        self.answer(&outcome, cut, |model| model.removed(key));
    }

    /// Discards a key. A crash may undo this removal, unless the key was stored again.
    pub(super) fn discard(&mut self, key: &str, cut: CrashPoint) {
        self.note(format!("discard {key}"));
        self.model.keeps.unguard(|guarded| guarded == key);
        let outcome = self.drive(self.cache().discard(&[key.to_owned()]));
        self.answer(&outcome, cut, |_| {});
    }

    pub(super) fn purge(&mut self, key: &str, random: &mut Random, cut: CrashPoint) {
        let purge = match random.below(16) {
            0 => Purge::All,
            1..=4 => Purge::Tag(random.one_of(&TAGS).to_owned()),
            5..=7 => Purge::Prefix(random.one_of(&FOLDERS).to_owned()),
            8..=10 => Purge::Prefix(key.to_owned()),
            _ => Purge::Key(key.to_owned()),
        };
        self.note(format!("purge {purge:?}"));
        self.model.purging(&purge);
        let outcome = self.drive(self.cache().start_purge(purge.clone()));
        self.answer(&outcome, cut, |model| model.purged(&purge));
    }
}

impl SlowUpload {
    fn rest(&self) -> bytes::Bytes {
        self.version.body().slice(usize::try_from(self.writer.written()).expect("small")..)
    }

    async fn finish(mut self) -> Result<(), CacheError> {
        self.writer.write(&self.rest()).await?;
        self.writer.finish(None).await.map(drop)
    }
}

fn any_ttl(random: &mut Random) -> Option<Duration> {
    random.one_in(4).then(|| Duration::from_millis(1 + random.below(40)))
}
