//! The records `NAME/a` and `NAME/b` lie so far apart that one damaged stretch leaves one of them.
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use straightway_cache::{Keep, KeepStem, RawDiskCache, fsck_with_keeps};

const FILE_BYTES: u64 = 64 << 20;
const STRETCH_BYTES: usize = 4 << 20;

fn record(name: String) -> Keep {
    Keep { name, until_ms: Keep::FOREVER, stems: Vec::new(), note: vec![7; 30_000].into() }
}

async fn write_twins(cache: &RawDiskCache, name: &str) {
    for copy in ["a", "b"] {
        cache.keep(record(format!("{name}/{copy}"))).await.unwrap();
    }
}

/// Zeroes each stretch of the regions in turn, and returns the fewest pairs of which a twin was left.
fn fewest_survivors(path: &Path) -> usize {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut regions_offset = [0; 8];
    file.read_exact_at(&mut regions_offset, 80).unwrap();
    let starts = u64::from_le_bytes(regions_offset)..=FILE_BYTES - STRETCH_BYTES as u64;
    let survivors = starts.step_by(STRETCH_BYTES / 2).map(|start| {
        let mut sound = vec![0; STRETCH_BYTES];
        file.read_exact_at(&mut sound, start).unwrap();
        file.write_all_at(&vec![0; STRETCH_BYTES], start).unwrap();
        let (_, keeps) = fsck_with_keeps(path, |_| {}).unwrap();
        file.write_all_at(&sound, start).unwrap();
        let names = keeps.iter().flatten().filter_map(|keep| Some(keep.name.split_once('/')?.0));
        names.collect::<BTreeSet<_>>().len()
    });
    survivors.min().unwrap()
}

#[tokio::test]
async fn twins_stay_apart_while_a_nearly_full_cache_moves_them() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("cache");
    let open = async || RawDiskCache::builder(&path).size(FILE_BYTES).open().await.unwrap();
    let body = bytes::Bytes::from(vec![1; 896 << 10]);
    let cache = open().await;
    write_twins(&cache, "first").await;
    let bytes = cache.keep_limit() - (2 << 20);
    let stems = vec![KeepStem { stem: "kept".into(), bytes }];
    cache.keep(Keep { stems, ..record("files".into()) }).await.unwrap();
    for number in 0..bytes / body.len() as u64 {
        cache.store(&format!("kept#{number}"), body.clone()).await.unwrap();
    }
    cache.close().await.unwrap();
    drop(cache);

    let cache = open().await;
    for round in 0..80 {
        cache.store(&format!("other{round}"), body.clone()).await.unwrap();
        let name = if round % 10 == 0 { format!("piece{round}") } else { "head".to_owned() };
        write_twins(&cache, &name).await;
    }
    cache.close().await.unwrap();
    drop(cache);
    assert_eq!(fewest_survivors(&path), 10);
}
