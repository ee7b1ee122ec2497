//! The clients of a site get answers that a thread remembers, so that its invariants hold for those too.
use std::time::Duration;

use bytes::Bytes;
use straightway_artifacts::warm::KeepDuration;

use crate::node::commands::Outcome;
use crate::node::routes::NAME_LIFETIME;
use crate::scenario::{Command, HoldTime, Setup, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::world::service::OPERATOR_LOGIN;
use crate::{ONE_TEST, bundles, offline_site};

/// After this time a node has stored all that a command has left to its tasks.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// For the tag of a repository and for each file of its first version, whether its answer is remembered after `downloads` of each.
fn remembered(site: &Site, repository: Repository, downloads: usize) -> Vec<bool> {
    let login = (repository == Repository::Gated).then_some(OPERATOR_LOGIN);
    let files = repository.version(0).files().iter().map(|file| file.path.clone());
    let paths: Vec<_> = [repository.tag_path()].into_iter().chain(files).collect();
    for path in paths.iter().flat_map(|path| vec![path.clone(); downloads]) {
        let download = site.machines[0]
            .spawn(|node| async move { node.download(repository, &path, login).await });
        site.finish(download).expect("an end").expect("a file");
        site.timeline.rest();
    }
    let looking = site.machines[0].spawn(|node| async move {
        paths.iter().map(|path| node.remembers(repository, path, login)).collect()
    });
    site.finish(looking).expect("an end")
}

fn run(site: &Site, command: Command) {
    let running = site.machines[0].spawn(|node| node.run(command, bundles::for_command(command)));
    let outcome = site.finish(running).expect("an end");
    assert!(matches!(outcome, Outcome::Done(_)), "{command:?}: {outcome:?}");
    site.timeline.pass(SETTLING_TIME);
}

/// The buffer with the document of the package.
fn page(site: &Site) -> Bytes {
    let download = site.machines[0].spawn(|node| async move {
        node.pieces(Repository::Package, &Repository::Package.tag_path(), None).await
    });
    site.finish(download).expect("an end").expect("a page").remove(0)
}

fn compressed_page(site: &Site, public_url: Option<&'static str>) -> Bytes {
    let download =
        site.machines[0].spawn(|node| async move { node.compressed_page(public_url).await });
    site.finish(download).expect("an end")
}

fn lists(page: &Bytes, number: u8) -> bool {
    let document: serde_json::Value = serde_json::from_slice(page).expect("JSON");
    document["versions"][Repository::Package.version(number).revision()].is_object()
}

#[test]
fn answers_are_remembered_until_the_ledger_changes_or_their_lifetime_ends() {
    let _alone = ONE_TEST.lock();
    for repository in [Repository::Model, Repository::Gated, Repository::Image, Repository::Package]
    {
        let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
        let all = vec![true; 1 + repository.version(0).files().len()];
        assert_eq!(remembered(&site, repository, 2), all, "{repository:?}");

        let keeping = site.machines[0].spawn(|node| async move {
            node.warm(Target::Exact(repository.version(0)), Some(KeepDuration::Forever)).await
        });
        site.finish(keeping).expect("an end").expect("a keep");
        assert!(!remembered(&site, repository, 0).contains(&true), "{repository:?}");
        site.timeline.pass(2 * NAME_LIFETIME);
        assert_eq!(remembered(&site, repository, 2), all, "{repository:?} is kept");

        site.timeline.pass(NAME_LIFETIME + Duration::from_millis(1));
        assert!(!remembered(&site, repository, 0)[0], "the tag of {repository:?} is stale");
    }
}

#[test]
fn answers_without_a_service_are_remembered_for_a_second_or_until_the_cache_changes() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Image, Repository::Package, Repository::Own]);
    for repository in [Repository::Model, Repository::Image, Repository::Package, Repository::Own] {
        let is_offline = repository != Repository::Own;
        let site = Site::start(Setup { is_offline, ..offline_site(1) }).expect("a node");
        run(&site, Command::Import(repository.version(0), Some(HoldTime::Forever)));
        site.timeline.pass(2 * NAME_LIFETIME);
        let all = vec![true; 1 + repository.version(0).files().len()];
        assert_eq!(remembered(&site, repository, 2), all, "{repository:?}");
        site.timeline.pass(Duration::from_secs(1));
        assert!(!remembered(&site, repository, 0)[0], "the age of {repository:?} has changed");

        assert!(remembered(&site, repository, 1)[0], "{repository:?}");
        let storing = site.machines[0].spawn(|node| async move { node.store_other().await });
        site.finish(storing).expect("an end");
        assert!(!remembered(&site, repository, 0)[0], "{repository:?} after a store");
    }
}

#[test]
fn a_member_remembers_a_page_until_it_hears_of_a_purge_and_for_two_seconds_at_most() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Package]);
    let site = Site::start(offline_site(3)).expect("a cluster");
    run(&site, Command::Import(Repository::Package.version(0), Some(HoldTime::Forever)));
    let first = page(&site);
    assert_eq!(page(&site).as_ptr(), first.as_ptr(), "it was made again");
    site.timeline.pass(Duration::from_secs(2));
    assert_ne!(page(&site).as_ptr(), first.as_ptr(), "other caches may have changed");

    assert_eq!(remembered(&site, Repository::Package, 2), [true, true]);
    let purging = site.machines[0].spawn(|node| async move { node.hear_of_other_purge() });
    site.finish(purging).expect("an end");
    assert!(!remembered(&site, Repository::Package, 0)[0]);
    assert!(!remembered(&site, Repository::Package, 2)[0], "others may apply it later");
    site.timeline.pass(Duration::from_secs(3));
    assert!(remembered(&site, Repository::Package, 2)[0]);
}

#[test]
fn a_page_is_made_from_records_once_until_a_file_is_gone() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Package]);
    let site = Site::start(offline_site(1)).expect("a node");
    run(&site, Command::Import(Repository::Package.version(0), Some(HoldTime::Forever)));
    run(&site, Command::Import(Repository::Package.version(1), None));
    let first = page(&site);
    assert!(lists(&first, 0) && lists(&first, 1));
    let compressed = compressed_page(&site, None);
    site.timeline.pass(Duration::from_secs(5));
    assert_eq!(compressed_page(&site, None).as_ptr(), compressed.as_ptr(), "it was made again");

    let losing = site.machines[0]
        .spawn(|node| async move { node.lose(Repository::Package.version(1)).await });
    site.finish(losing).expect("an end");
    let later = page(&site);
    assert_eq!([lists(&later, 0), lists(&later, 1)], [true, false]);
}

#[test]
fn a_page_with_a_withdrawn_version_is_remembered_while_that_of_the_service_is_fresh() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    let withdrawn = Repository::Package.version(1);
    run(&site, Command::Warm(Target::Exact(withdrawn), HoldTime::Forever));
    site.service.state().withdrawn.insert(withdrawn);
    site.timeline.pass(2 * NAME_LIFETIME);
    page(&site);
    site.timeline.rest();
    site.timeline.pass(NAME_LIFETIME.saturating_sub(Duration::from_millis(300)));
    assert!(lists(&page(&site), 1) && remembered(&site, Repository::Package, 0)[0]);
    site.timeline.pass(Duration::from_millis(301));
    assert!(!remembered(&site, Repository::Package, 0)[0]);
}

#[test]
fn a_compressed_page_with_public_links_is_made_once_for_each_address() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Package]);
    let site = Site::start(offline_site(1)).expect("a node");
    run(&site, Command::Import(Repository::Package.version(0), Some(HoldTime::Forever)));
    let page_at = |url| compressed_page(&site, Some(url));
    let first = page_at("https://first.test");
    assert_ne!(page_at("https://second.test"), first);
    site.timeline.pass(Duration::from_secs(5));
    assert_eq!(page_at("https://first.test").as_ptr(), first.as_ptr(), "it was made again");
}

#[test]
fn a_made_page_gets_renewed_signatures_although_its_source_keeps_its_etag() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    let withdrawn = Repository::Package.version(1);
    run(&site, Command::Warm(Target::Exact(withdrawn), HoldTime::Forever));
    site.service.state().withdrawn.insert(withdrawn);
    for query in ["?signature=1", "?signature=2"] {
        site.service.state().link_query = query;
        site.timeline.pass(2 * NAME_LIFETIME);
        page(&site);
        site.timeline.rest();
        site.timeline.pass(Duration::from_secs(61));
        let made = page(&site);
        assert!(lists(&made, 1) && String::from_utf8_lossy(&made).contains(query), "{made:?}");
        site.timeline.rest();
    }
}
