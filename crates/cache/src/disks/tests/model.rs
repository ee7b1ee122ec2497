//! Random changes beside a map of the latest versions, while disks vanish, return and change their order.
use std::collections::HashMap;
use std::path::Path;

use futures_util::future::join3;
use straightway_testing::{Random, rounds};

use super::{Disks, Expect, Purge, builder, open, put, reopen, version};

const NAMES: [char; 4] = ['a', 'b', 'c', 'd'];
const STEPS: u64 = 300;

/// The latest version of a key, and whether a fault may have cost it.
type Latest = HashMap<String, (u64, bool)>;

#[tokio::test]
async fn no_older_version_returns_and_only_faults_cost_objects() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("SIM_SEED").unwrap_or(1);
    for seed in first..first + number("SIM_SETS").unwrap_or(rounds(1, 3)) {
        run(seed).await;
    }
}

async fn run(seed: u64) {
    let mut random = Random::new(seed);
    let mut latest = Latest::new();
    let mut below = |limit: usize| usize::try_from(random.below(limit as u64)).expect("small");
    let keys: Vec<String> = (0..12).map(|at| format!("{}/{at}", at % 3)).collect();
    let dir = tempfile::tempdir().expect("a folder");
    let mut disks = open(dir.path(), "a").await;
    for step in 0..STEPS {
        let key = &keys[below(keys.len())];
        let spare = || async { disks.add_spare(key).await.expect("answered") };
        match below(24) {
            0..8 => {
                join3(spare(), put(&disks, key, step), spare()).await;
                latest.insert(key.clone(), (step, false));
            }
            8..14 => spare().await,
            14 => {
                let removed = join3(spare(), disks.remove_if(key, Expect::Any), spare()).await;
                removed.1.expect("removed");
                latest.remove(key);
            }
            15 | 16 => {
                let text = if below(2) == 0 { key } else { &key[..2] };
                let kind = if text == key { Purge::Key } else { Purge::Prefix };
                let purged = join3(spare(), disks.start_purge(kind(text.into())), spare()).await;
                purged.1.expect("purged");
                latest.retain(|other, _| other != text && other[..2] != *text);
            }
            17 | 18 => {
                if let Some(object) = disks.disk_of(key).open_expired(key).await.expect("read") {
                    let attributes = step.to_le_bytes().to_vec().into();
                    let renewal = disks.renew_with_tags(&object, attributes, None, Vec::new());
                    join3(spare(), renewal, spare()).await.1.expect("renewed");
                    latest.insert(key.clone(), (step, false));
                }
            }
            // As an eviction, which takes one copy.
            19 | 20 => {
                disks.disk_of(key).remove(key).await.expect("removed");
                latest.entry(key.clone()).and_modify(|known| known.1 = true);
            }
            21 => {
                let name = NAMES[below(NAMES.len())];
                disks.add(builder(dir.path(), name)).await.expect("added");
            }
            _ => {
                let mut next: Vec<char> = NAMES.into_iter().filter(|_| below(5) > 0).collect();
                next.extend(next.is_empty().then_some('d'));
                // A start without the only disk so far would begin another cache, which rightly refuses that disk.
                if disks.was_always_single_disk() && !next.contains(&'a') {
                    next.push('a');
                }
                let by = below(next.len());
                next.rotate_left(by);
                lose(&disks, &next, &mut latest);
                disks = reopen(disks, dir.path(), &String::from_iter(&next)).await;
            }
        }
        for key in &keys {
            let found = version(&disks, key).await;
            let known = latest.get(key).copied();
            let is_excused = found.is_none() && known.is_some_and(|(_, may_be_lost)| may_be_lost);
            let expected = known.map(|(version, _)| version);
            assert!(found == expected || is_excused, "seed {seed}, step {step}, {key}: {found:?}");
        }
    }
}

/// Marks the keys that no disk of `next` has as possibly lost.
fn lose(disks: &Disks, next: &[char], latest: &mut Latest) {
    let stays = |path: &Path| next.iter().any(|name| path.ends_with(name.to_string()));
    for (key, (_, may_be_lost)) in latest {
        *may_be_lost |= !disks.slots_in(disks.holder_mask(key)).any(|slot| stays(slot.path()));
    }
}
