//! Two simulated disks, of which one vanishes and returns. Every run ends by a crash, and so do many returns, at any write.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use straightway_testing::{Random, rounds};

use super::disk::{Fault, FaultEffect, SimulatedDisk};
use super::medium::{Crash, Medium};
use super::setting;
use crate::format::hash::hash_key;
use crate::open::open_on;
use crate::{
    CacheBuilder, CacheError, DiskPolicy, Disks, Keep, KeepStem, Purge, RawDiskCache, StoreOptions,
};

const SIZE: u64 = 16 << 20;
const STEPS: u64 = 100;
const KEYS: u64 = 8;

thread_local! {
    /// The disks of this thread's run, by their paths.
    static DEVICES: RefCell<BTreeMap<PathBuf, Arc<SimulatedDisk>>> = RefCell::default();
}

struct Site {
    folder: tempfile::TempDir,
    random: Random,
    /// The latest version of each key that was not purged, and whether it was stored under a keep.
    latest: BTreeMap<String, (u64, bool)>,
}

#[tokio::test]
async fn a_disk_that_returns_has_its_kept_objects_and_nothing_purged_or_replaced() {
    let first = setting("SIM_SEED").unwrap_or(1);
    for seed in first..first + setting("SIM_SETS").unwrap_or(rounds(1, 20)) {
        let mut site = Site::new(seed);
        let mut disks = site.open(&["a", "b"]).await.expect("opens");
        let mut away = None;
        for step in 0..STEPS {
            if site.random.one_in(5) {
                disks = site.move_disk(disks, &mut away).await;
            } else {
                site.change(&disks, step).await.expect("changed");
            }
            for key in (0..KEYS).map(|key| key.to_string()) {
                let object = disks.disk_of(&key).open_expired(&key).await.expect("read");
                let found = object.map(|object| object.meta().len);
                let known = site.latest.get(&key).copied();
                let is_excused =
                    found.is_none() && known.is_some_and(|(_, is_kept)| !is_kept || away.is_some());
                let is_right = found == known.map(|(version, _)| version);
                assert!(
                    is_right || is_excused,
                    "SIM_SEED={seed}, step {step}, key {key}: {found:?}, not {known:?}"
                );
            }
        }
    }
}

impl Site {
    fn new(seed: u64) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let device = |name| {
            let path = folder.path().join(name);
            std::fs::write(&path, "").expect("a file that stands for the device");
            (path, SimulatedDisk::new(Medium::zeroed(SIZE), seed))
        };
        DEVICES.set(["a", "b"].map(device).into());
        Self { folder, random: Random::new(seed), latest: BTreeMap::new() }
    }

    fn builder(&self, name: &str) -> CacheBuilder {
        RawDiskCache::builder(self.folder.path().join(name)).size(SIZE)
    }

    async fn open(&self, names: &[&str]) -> Result<Disks, CacheError> {
        let policy = DiskPolicy {
            open: |builder| {
                let device = DEVICES.with_borrow(|all| all[&builder.path].clone());
                let opening = tokio::task::spawn_blocking(move || open_on(builder, device));
                Box::pin(async move { RawDiskCache::start(opening.await.expect("no panic")?) })
            },
            ..DiskPolicy::default()
        };
        let builders = names.iter().map(|name| self.builder(name)).collect();
        let rank = |key: &str, disk: u64, _| hash_key(&u128::from(disk).to_le_bytes(), key) as f64;
        Ok(Disks::open_with(builders, self.folder.path().join("witness"), rank, policy).await?.0)
    }

    /// Stores, keeps or purges a key. The length of an object is its version.
    async fn change(&mut self, disks: &Disks, version: u64) -> Result<(), CacheError> {
        let key = self.random.below(KEYS).to_string();
        if self.random.one_in(4) {
            self.latest.remove(&key);
            disks.release(&key).await?;
            disks.start_purge(Purge::Key(key.clone())).await?;
            if self.random.one_in(2) {
                keep(disks, &key, version).await?;
            }
            return Ok(());
        }
        if !disks.is_kept(&key) && self.random.one_in(2) {
            keep(disks, &key, version).await?;
        }
        let mut writer = disks.writer_up_to(STEPS, &key, None, StoreOptions::default()).await?;
        writer.write(&(0..version).map(|_| 7).collect::<Vec<u8>>()).await?;
        writer.finish(None).await?;
        self.latest.insert(key.clone(), (version, disks.is_kept(&key)));
        disks.disk_of(&key).sync().await
    }

    async fn move_disk(&mut self, disks: Disks, away: &mut Option<&'static str>) -> Disks {
        let order = self.random.one_of(&[["a", "b"], ["b", "a"]]);
        let Some(name) = away.take() else {
            self.crash(Some(disks));
            *away = Some(order[0]);
            return self.open(&order[1..]).await.expect("opens");
        };
        match self.random.below(3) {
            0 => {
                disks.add(self.builder(name)).await.expect("added");
                return disks;
            }
            1 => {
                self.fail_soon(name);
                drop(disks.add(self.builder(name)).await);
                self.crash(Some(disks));
            }
            _ => {
                self.crash(Some(disks));
                self.fail_soon(name);
                let interrupted = self.open(&order).await.ok();
                self.crash(interrupted);
            }
        }
        self.open(&order).await.expect("opens")
    }

    /// After some writes, no further one reaches a disk.
    fn fail_soon(&mut self, name: &str) {
        let after = self.random.below(40);
        let fault = Fault { effect: FaultEffect::NoSpace, area: 0..SIZE, after, times: u64::MAX };
        DEVICES.with_borrow(|all| all[&self.folder.path().join(name)].arm(fault));
    }

    fn crash(&mut self, running: Option<Disks>) {
        let crash = self.random.one_of(&[Crash::Kill, Crash::Power]);
        let mut losses = Random::new(self.random.next_u64());
        DEVICES.with_borrow_mut(|all| {
            for device in all.values_mut() {
                *device = device.after(crash, &mut losses);
            }
        });
        drop(running);
    }
}

/// Keeps a key. The note tells this keep from an earlier one of the same key.
async fn keep(disks: &Disks, key: &str, generation: u64) -> Result<(), CacheError> {
    let stems = vec![KeepStem { stem: key.to_owned(), bytes: STEPS }];
    let note = generation.to_string().into();
    disks.keep(Keep { name: key.to_owned(), until_ms: Keep::FOREVER, stems, note }).await
}
