//! The clients of a site get answers that a thread remembers, so that its invariants hold for those too.
use std::time::Duration;

use straightway_artifacts::warm::KeepTime;

use crate::node::start::NAME_LIFETIME;
use crate::scenario::{Setup, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::world::service::OPERATOR_LOGIN;
use crate::{ONE_TEST, offline_site};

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

#[test]
fn answers_are_remembered_until_the_ledger_changes_or_their_lifetime_ends() {
    let _alone = ONE_TEST.lock();
    for repository in [Repository::Model, Repository::Gated, Repository::Image, Repository::Package]
    {
        let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
        let all = vec![true; 1 + repository.version(0).files().len()];
        assert_eq!(remembered(&site, repository, 2), all, "{repository:?}");

        let keeping = site.machines[0].spawn(|node| async move {
            node.warm(Target::Exact(repository.version(0)), Some(KeepTime::Forever)).await
        });
        site.finish(keeping).expect("an end").expect("a keep");
        assert!(!remembered(&site, repository, 0).contains(&true), "{repository:?}");
        site.timeline.pass(2 * NAME_LIFETIME);
        assert_eq!(remembered(&site, repository, 2), all, "{repository:?} is kept");

        site.timeline.pass(NAME_LIFETIME + Duration::from_millis(1));
        assert!(!remembered(&site, repository, 0)[0], "the tag of {repository:?} is stale");
    }
}
