//! Carries out a purge in the cache without the files of own versions.
//!
//! The cache's rules for prefixes and tags know no exceptions. So a purge that covers such a file is split into purges of single keys.
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use parking_lot::RwLock;
use straightway_cache::{Disks, Purge};
use straightway_ledger::{self as ledger, Ledger};
use straightway_proxy::probe::InventoryError;
use tokio::sync::mpsc;

use crate::error::KeepError;

/// How many parts of one purge are listed ahead, and carried out at once. Those share a flush.
pub(crate) const MAX_CONCURRENT_PARTS: usize = 512;

type Stream<'a, T> = BoxStream<'a, Result<T, KeepError>>;

/// Whether the response `key` belongs to an own version.
pub(crate) fn is_own_file(ledger: &Ledger, key: &str) -> bool {
    ledger.has_own_file_in(&ledger::Purge::Key(key.into()))
}

/// Returns the purges that together remove what `purge` covers, except own files. That is `purge` itself if it covers none. An error
/// means that keys could not be listed. The ledger must not change meanwhile.
pub(crate) async fn without_own_files<'a>(
    disks: &'a Disks,
    ledger: &'a RwLock<Ledger>,
    purge: &'a Purge,
) -> Stream<'a, Purge> {
    let is_own = move |key: &str| is_own_file(&ledger.read(), key);
    let has_own_below =
        |prefix: &str| ledger.read().has_own_file_in(&ledger::Purge::Prefix(prefix.into()));
    let has_own_names = ledger.read().has_own_names();
    // The ledger does not know all tags, such as those of a layer that was pulled before an own image came to share it.
    let has_own_with = async |tag| {
        let has_own = tagged_keys(disks, tag).await.try_any(|key| future::ready(is_own(&key)));
        has_own.await.unwrap_or(true)
    };
    let keys = match purge {
        Purge::Key(key) if is_own(key) => return stream::empty().boxed(),
        Purge::Prefix(prefix) if has_own_below(prefix) => keys_below(disks, prefix),
        Purge::All if has_own_below("") => keys_below(disks, ""),
        Purge::Tag(tag) if has_own_names && has_own_with(tag).await => {
            tagged_keys(disks, tag).await
        }
        _ => return stream::iter([Ok(purge.clone())]).boxed(),
    };
    keys.try_filter(move |key| future::ready(!is_own(key))).map_ok(Purge::Key).boxed()
}

/// Lists slices and other hidden objects too.
fn keys_below(disks: &Disks, prefix: &str) -> Stream<'static, String> {
    let (sender, mut receiver) = mpsc::channel(MAX_CONCURRENT_PARTS);
    let disks = disks.clone();
    let prefixes = [prefix.to_owned()];
    let listing = tokio::task::spawn_blocking(move || {
        disks.for_each_key(&prefixes, |key| drop(sender.blocking_send(Ok(key.to_owned()))))
    });
    let failure = stream::once(listing).filter_map(async |is_complete| {
        (!is_complete.unwrap_or(false)).then(|| Err(InventoryError::Unreadable.into()))
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).chain(failure).boxed()
}

async fn tagged_keys<'a>(disks: &Disks, tag: &'a str) -> Stream<'a, String> {
    let walk = disks.walk_tag(tag, 0).await;
    let objects = stream::unfold(walk, |mut walk| async { Some((walk.next().await?, walk)) });
    let tagged =
        objects.try_filter(move |meta| future::ready(meta.tags.iter().any(|other| other == tag)));
    tagged.map_ok(|meta| meta.key).err_into().boxed()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use straightway_cache::{RawDiskCache, StoreOptions};
    use straightway_ledger::{
        Action, Addition, Change, ChangeStamp, Command, File, LedgerId, MirrorId, Record,
        RepositoryId, VersionVector,
    };
    use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason};

    use super::*;

    fn ledger_with_own_file(key: &str) -> RwLock<Ledger> {
        let record = ArtifactRecord::new(RecordKind::Npm, "a".into(), "1".into());
        let addition = Addition {
            files: vec![File { key: key.into(), ..File::default() }],
            records: vec![Record::new(
                &ArtifactRecord { is_own: true, ..record },
                RecordReason::Imported,
            )],
            ..Addition::to(RepositoryId::new(MirrorId::new("npm", ""), "a").version("1"))
        };
        let command = Command::Add {
            additions: vec![addition],
            as_of: VersionVector::default(),
            addresses: Vec::new(),
            preconditions: Vec::new(),
        };
        let mut ledger = Ledger::new(LedgerId(1));
        ledger
            .apply(Change { stamp: ChangeStamp::default(), action: Action::Commit(None, command) })
            .expect("added");
        ledger.into()
    }

    #[tokio::test]
    async fn only_a_purge_that_covers_an_own_file_is_split() {
        let folder = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(folder.path().join("cache")).size(8 << 20);
        let cache = builder.open().await.expect("a cache");
        for (key, tag) in [
            ("a/own", "both"),
            ("a/own#slice", ""),
            ("a/own2", "both"),
            ("a/own2#slice", ""),
            ("b", "public"),
        ] {
            let options = match tag {
                "" => StoreOptions { ttl: Some(Duration::ZERO), ..StoreOptions::default() },
                _ => StoreOptions { tags: vec![tag.into()], ..StoreOptions::default() },
            };
            cache.store_with(key, "body".into(), options).await.expect("room");
        }
        let disks = Disks::from(cache);
        let ledger = ledger_with_own_file("a/own");
        let keys = |keys: &[&str]| Some(keys.iter().map(|key| Purge::Key((*key).into())).collect());
        for (purge, parts) in [
            (Purge::All, keys(&["a/own2", "a/own2#slice", "b"])),
            (Purge::Prefix("a/".into()), keys(&["a/own2", "a/own2#slice"])),
            (Purge::Prefix("a/own#".into()), keys(&[])),
            (Purge::Key("a/own#slice".into()), keys(&[])),
            (Purge::Tag("both".into()), keys(&["a/own2"])),
            (Purge::Prefix("a/own2".into()), None),
            (Purge::Tag("public".into()), None),
        ] {
            let found: Vec<_> =
                without_own_files(&disks, &ledger, &purge).await.try_collect().await.expect("keys");
            assert_eq!(found, parts.unwrap_or(vec![purge.clone()]), "{purge:?}");
        }
    }
}
