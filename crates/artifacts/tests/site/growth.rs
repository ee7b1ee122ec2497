//! The work for a package with many nightly builds, counted in allocations.
use straightway_testing::{CountingAllocator, allocations_and_bytes};

use crate::node::machine::Machine;
use crate::site::Site;
use crate::world::releases::Kind;
use crate::{ONE_TEST, bundles, offline_site};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::new();

/// Returns what `measure` finds at nodes with 100 and with 800 builds.
fn at_both_sizes(measure: impl Fn(&Site, &Machine, u64) -> u64) -> [u64; 2] {
    let _alone = ONE_TEST.lock();
    [100, 800].map(|count| {
        let site = Site::start(offline_site(1)).expect("a node");
        let mut machine = Machine::new(0, 128 << 20);
        machine.start(&site.timeline, site.mirrors()).expect("a node");
        let bundle = bundles::nightly_builds(count);
        let importing = machine.spawn(|node| async move { node.publish(bundle).await });
        site.finish(importing).expect("an end").expect("an import");
        site.timeline.rest();
        measure(&site, &machine, count)
    })
}

/// `ls`, health and `verify` make this request for each version.
#[test]
fn a_download_takes_no_work_for_the_other_versions() {
    let [few, many] = at_both_sizes(|site, machine, _| {
        let allocated_bytes = |number| {
            let path = format!("/npm/acme-ui/-/acme-ui-1.0.{number}.tgz");
            let watch = ALLOCATOR.watch();
            // This thread allocates for as long as it waits for those of the node, so more on a busy machine.
            let (_, waiting_bytes) = allocations_and_bytes(|| {
                let download = machine.spawn(|node| async move { node.download_at(&path).await });
                site.finish(download).expect("an end").expect("a tarball");
            });
            watch.finish().1 - waiting_bytes
        };
        (0..9).map(allocated_bytes).min().expect("a download")
    });
    assert!(many < few + 700 * 4, "{few} and {many} bytes");
}

#[test]
fn listing_lost_versions_grows_in_step_with_them() {
    let [few, many] = at_both_sizes(|site, machine, count| {
        site.finish(machine.spawn(|node| async move { node.lose_responses().await }));
        let watch = ALLOCATOR.watch();
        let listing = machine.spawn(|node| async move { node.count_lost(&Kind::Npm.name()).await });
        assert_eq!(site.finish(listing).map(|lost| lost as u64), Some(count));
        watch.finish().0
    });
    assert!(many < 10 * few, "{few} and {many} allocations");
}
