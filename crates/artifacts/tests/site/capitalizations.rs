//! A hub's repository is the same in any capitalization.
use crate::scenario::{Command, HoldTime, Setup, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::world::service::GUEST_LOGIN;
use crate::{ONE_TEST, offline_site};

#[test]
fn a_revocation_reaches_other_capitalizations_at_all_members() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a cluster");
    let version = Repository::Gated.version(0);
    let pull = |index: usize, name: &str| {
        let path = version.files()[1].path.replace("gated", name);
        let pulling = site.machines[index].spawn(|node| async move {
            node.download(Repository::Gated, &path, Some(GUEST_LOGIN)).await.map(drop)
        });
        let result = site.finish(pulling).expect("an end");
        site.timeline.rest();
        result
    };
    site.succeeds(0, Command::Warm(Target::Exact(version), HoldTime::Forever));
    let names = ["gated", "Gated", "gAted", "gaTed", "gatEd", "gateD"];
    assert_eq!(names.map(|name| pull(0, name)), [Ok(()); 6]);
    site.service.state().is_guest_revoked = true;
    assert_eq!(pull(1, "GATED"), Err(403));
    site.service.state().is_down = true;
    for index in 0..3 {
        assert_eq!(names.map(|name| pull(index, name)), [Err(503); 6], "at {index}");
    }
}
