//! Which member fetches a kept file from the service, if some have no room for it.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http::{HeaderMap, HeaderValue, Method};
use straightway_artifacts::warm::Transport as _;
use straightway_proxy::explain::{CHECK_COMMAND, CheckReport, EXPLAIN_HEADER, WITH_SIZES_HEADER};
use straightway_testing::origin::{Asked, Origin, Reply};

use crate::node::machine::Machine;
use crate::node::routes::MirrorSettings;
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
fn a_small_member_tells_warm_the_sizes_of_all_members() {
    let _alone = ONE_TEST.lock();
    let setup = Setup { variety: Variety::OneLarge, ..offline_site(3) };
    let site = Site::start(setup).expect("a cluster");
    site.timeline.pass(Duration::from_secs(2));
    let mut fields = HeaderMap::new();
    fields.insert(EXPLAIN_HEADER.0, HeaderValue::from_static(CHECK_COMMAND));
    fields.insert(WITH_SIZES_HEADER, HeaderValue::from_static("?1"));
    let checking = site.machines[1].spawn(|node| async move {
        let reply = node.send(Method::OPTIONS, "/v2/team/app/manifests/latest", fields).await;
        let body = reply.expect("a reply").into_body();
        let chunks: Vec<Bytes> = body.try_collect().await.expect("a body");
        serde_json::from_slice::<CheckReport>(&chunks.concat()).expect("a report")
    });
    let mut sizes = site.finish(checking).expect("an end").sizes;
    sizes.sort_unstable();
    let size = |index: usize| site.machines[index].node().expect("a node").largest_possible();
    assert_eq!(sizes, [2, 1, 0].map(size));
}

fn pull(site: &Site, index: usize, layer: &File) -> Vec<u8> {
    let path = layer.path.clone();
    let pulling = site.machines[index]
        .spawn(|node| async move { node.download(Repository::Image, &path, None).await });
    site.finish(pulling).expect("an end").expect("a file")
}

/// Four small members and a large one, which have pulled a leased file from the registry.
fn site_with_leased_layer(
    byte: u8,
    answer: fn(&Asked, &File) -> Reply,
) -> (Site, Origin, Arc<File>) {
    // Only a file above 32 MiB is placed in parts.
    let bytes = vec![byte; 40 << 20];
    let digest = sha256(&bytes);
    let path = format!("/v2/team/app/blobs/sha256:{digest}");
    let layer = Arc::new(File { name: "blob", path, bytes: bytes.into(), digest });
    let served = layer.clone();
    let registry = Origin::answering(move |asked| answer(asked, &served));
    let mut site = Site::start(offline_site(4)).expect("a cluster");
    site.add(Machine::new(5, 80 << 20)).expect("a member");
    let mirrors =
        MirrorSettings { service_url: registry.url(), is_offline: false, ..site.mirrors() };
    for node in site.machines.iter().filter_map(Machine::node) {
        node.set_mirrors(&mirrors);
    }
    site.timeline.pass(Duration::from_secs(2));

    site.lease(Repository::Image, &layer);
    assert!(pull(&site, 1, &layer) == layer.bytes);
    site.timeline.rest();
    (site, registry, layer)
}

#[test]
fn a_leased_file_is_striped_although_most_members_have_no_room_for_an_equal_share() {
    let _alone = ONE_TEST.lock();
    let (site, ..) = site_with_leased_layer(1, download);
    assert_eq!([0, 1, 2, 3, 4].map(|index| site.slices(index).len()), [0, 0, 0, 0, 160]);
}

#[test]
fn a_leased_file_that_cannot_be_striped_goes_to_the_member_with_room_for_all_of_it() {
    let _alone = ONE_TEST.lock();
    // The hash may choose the large member for one content.
    for byte in [2, 3] {
        // With neither this field nor a tag, the body would not be stored under its digest.
        let (site, registry, layer) = site_with_leased_layer(byte, |_, file| {
            Reply::ok(file.bytes.clone())
                .with(format!("docker-content-digest: sha256:{}", file.digest))
        });
        registry.otherwise(|_| Reply::status(503));
        let downloads = || registry.count(|asked| asked.method == "GET");
        let before = downloads();
        assert!(pull(&site, 1, &layer) == layer.bytes);
        assert_eq!(downloads(), before, "the small member has not asked the owner again");
    }
}
