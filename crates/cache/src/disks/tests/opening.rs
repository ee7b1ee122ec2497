//! Disks that are sized as a share of the free space wait for each other only while they are allocated.
use std::sync::{Arc, LazyLock};

use straightway_testing::PATIENCE;
use tokio::sync::{Barrier, Mutex};

use super::{builder, rank};
use crate::{DiskPolicy, Disks};

#[tokio::test]
async fn disks_with_a_share_open_side_by_side() {
    static ALL_OPENING: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(3));
    let policy = DiskPolicy {
        open: |builder| {
            Box::pin(async move {
                assert!(builder.sizing_lock.is_some());
                ALL_OPENING.wait().await;
                builder.open().await
            })
        },
        ..DiskPolicy::default()
    };
    let dir = tempfile::tempdir().expect("a folder");
    let builders = "abc".chars().map(|name| builder(dir.path(), name).size_share(1)).collect();
    let opening = Disks::open_with(builders, dir.path().join("witness"), rank, policy);
    tokio::time::timeout(PATIENCE, opening).await.expect("none waits").expect("opens");
}

#[test]
fn a_disk_releases_the_sizing_lock_before_it_is_open() {
    let dir = tempfile::tempdir().expect("a folder");
    let lock = Arc::new(Mutex::new(()));
    let guard = lock.clone().try_lock_owned().expect("free");
    let opened = crate::open::open(builder(dir.path(), 'a'), Some(guard), |file| {
        assert!(lock.try_lock().is_ok());
        file
    });
    assert!(opened.is_ok());
}
