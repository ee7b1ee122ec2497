//! Which member fetches a kept file from the service, if some have no room for it.
use std::sync::Arc;
use std::time::Duration;

use straightway_testing::origin::Origin;

use crate::node::machine::Machine;
use crate::node::start::MirrorSettings;
use crate::scenario::{Command, HoldTime, Setup, Target, Variety};
use crate::site::Site;
use crate::world::catalog::{File, Repository, sha256};
use crate::world::service::download;
use crate::{ONE_TEST, offline_site};

#[test]
fn a_lost_file_is_fetched_again_by_the_member_that_has_room_for_it() {
    let _alone = ONE_TEST.lock();
    let version = Repository::Large.version(0);
    let warm = Command::Warm(Target::Exact(version), HoldTime::Forever);
    let setup = Setup { variety: Variety::OneLarge, is_offline: false, ..offline_site(3) };
    let site = Site::start(setup).expect("a cluster");
    site.succeeds(0, warm);
    let all = site.slices(0).len();
    assert_ne!(all, 0);
    for repair in [Some(warm), Some(Command::Verify(version)), None] {
        site.timeline.rest();
        for index in 0..3 {
            let heads = site.keys(index).into_iter();
            let heads = heads.filter(|key| key.ends_with(&version.files()[1].digest));
            site.lose_keys(index, heads.chain(site.slices(index)));
        }
        if let Some(command) = repair {
            site.succeeds(1, command);
        }
        site.timeline.run_until(Duration::from_mins(1), || site.slices(0).len() == all);
        assert_eq!([0, 1, 2].map(|index| site.slices(index).len()), [all, 0, 0], "{repair:?}");
    }
}

#[test]
fn a_leased_file_is_striped_although_most_members_have_no_room_for_an_equal_share() {
    let _alone = ONE_TEST.lock();
    // Only a file above 32 MiB has its head at a member that need not be a holder.
    let bytes = vec![1; 40 << 20];
    let digest = sha256(&bytes);
    let path = format!("/v2/team/app/blobs/sha256:{digest}");
    let layer = Arc::new(File { name: "blob", path, bytes: bytes.into(), digest });
    let served = layer.clone();
    let registry = Origin::unrecorded(move |asked| download(asked, &served));
    let mut site = Site::start(offline_site(4)).expect("a cluster");
    site.add(Machine::new(5, 80 << 20)).expect("a member");
    let mirrors = MirrorSettings { service_url: registry.url(), is_offline: false };
    for node in site.machines.iter().filter_map(Machine::node) {
        node.set_mirrors(&mirrors);
    }
    site.timeline.pass(Duration::from_secs(2));

    site.lease(Repository::Image, &layer);
    let path = layer.path.clone();
    let pulling = site.machines[4]
        .spawn(|node| async move { node.download(Repository::Image, &path, None).await });
    assert!(site.finish(pulling).expect("an end").expect("a file") == layer.bytes);
    site.timeline.rest();
    assert_eq!([0, 1, 2, 3, 4].map(|index| site.slices(index).len()), [0, 0, 0, 0, 160]);
}
