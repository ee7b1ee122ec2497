//! The records of kept and imported artifacts last until a command removes them.
use straightway_testing::skips_long_test;

use super::{KEEP, assert_all_served, export_each, rows, second_site, start, warm_each};
use crate::origins::Origin;
use crate::origins::releases::Source::{Hub, Npm, PyPi, Registry};
use crate::origins::site::Site;

/// Runs a check now, after a kill, and after a clean restart.
fn across_restarts(site: &mut Site, check: impl Fn(&Site)) {
    check(site);
    println!("after a kill");
    site.kill_and_start();
    check(site);
    println!("after a restart");
    site.restart();
    check(site);
}

#[test]
fn records_outlast_a_kill_and_a_restart() {
    if skips_long_test() {
        return;
    }
    let (services, mut first) = start();
    let releases = warm_each(&services, &first, KEEP);
    first.edit_settings(|settings| format!("offline = true\n{settings}"));
    first.kill_and_start();
    assert_all_served(&first, &releases);
    for flags in [KEEP, &[]] {
        let mut site = second_site(&services, &export_each(&first), flags);
        site.kill_and_start();
        assert_all_served(&site, &releases);
        site.restart();
        assert_all_served(&site, &releases);
        for release in &releases {
            let rows = rows(&site, release.source.prefix());
            assert!(rows.len() == 1 && rows[0]["complete"] == true, "{rows:?}");
        }
    }
}

#[test]
fn an_edit_of_the_routes_hides_no_import() {
    let (services, first) = start();
    let other = Origin::start();
    let releases = warm_each(&services, &first, &[]);
    let mut site = second_site(&services, &export_each(&first), KEEP);
    let hosts = format!("allow_hosts = ['{}', ", other.address);
    site.edit_settings(|settings| settings.replace("allow_hosts = [", &hosts));
    site.run(&["reload"]);
    across_restarts(&mut site, |site| assert_all_served(site, &releases));
}

#[test]
fn rm_is_final() {
    if skips_long_test() {
        return;
    }
    let (services, mut first) = start();
    let releases = warm_each(&services, &first, KEEP);
    let bundle = export_each(&first);
    first.go_offline();
    let [kept, unkept] = [KEEP, &[]].map(|flags| second_site(&services, &bundle, flags));
    for mut site in [first, kept, unkept] {
        assert_all_served(&site, &releases);
        for release in &releases {
            site.run(&["rm", &release.artifact()]);
        }
        across_restarts(&mut site, |site| {
            assert_eq!(site.get("/v2/org/demo/tags/list").status, 504);
            for release in &releases {
                for path in [&release.pointer(), &release.path] {
                    assert!(site.get(path).status >= 400, "{path} is served");
                }
                let rows = rows(site, release.source.prefix());
                assert!(rows.is_empty(), "{rows:?}");
            }
        });
    }
}

#[test]
fn rm_of_a_version_takes_only_that_one_off_the_list() {
    let (services, first) = start();
    let pairs =
        [Registry, Npm, PyPi].map(|source| [(); 2].map(|()| services.publish(source, "demo")));
    for release in pairs.as_flattened() {
        first.serves(release);
    }
    let mut site = second_site(&services, &first.export(&["docker:", "npm:", "pypi:"]), KEEP);
    for [_, removed] in &pairs {
        site.run(&["rm", &removed.versioned()]);
    }
    across_restarts(&mut site, |site| {
        for [left, removed] in &pairs {
            assert_eq!(site.client().versions(left).unwrap(), ["1.0.0"], "{left:?}");
            assert_eq!(site.get(&removed.path).status, 504, "{removed:?}");
            site.serves(left);
        }
    });
}

#[test]
fn a_purge_of_the_path_of_a_tag_is_final() {
    let (services, mut first) = start();
    let image = services.publish(Registry, "demo");
    first.warm(&image.artifact(), KEEP);
    first.warm(&image.versioned(), KEEP);
    let bundle = first.export(&["docker:"]);
    first.go_offline();
    let [kept, unkept] = [KEEP, &[]].map(|flags| second_site(&services, &bundle, flags));
    for mut site in [first, kept, unkept] {
        site.serves_as_newest(&image);
        site.run(&["purge", &image.pointer()]);
        across_restarts(&mut site, |site| {
            assert_eq!(site.get(&image.pointer()).status, 504);
            let list = site.get("/v2/org/demo/tags/list").json();
            assert_eq!(list["tags"], serde_json::json!(["1.0.0"]));
            site.serves(&image);
        });
    }
}

#[test]
fn an_import_is_still_served_after_its_keep_is_released() {
    let (services, first) = start();
    let releases = warm_each(&services, &first, &[]);
    let mut site = second_site(&services, &export_each(&first), KEEP);
    for release in &releases {
        site.warm(&release.artifact(), &["--keep", "0"]);
    }
    across_restarts(&mut site, |site| {
        assert_all_served(site, &releases);
        for release in &releases {
            let table = site.run(&["ls", release.source.prefix()]);
            assert!(table.contains(&release.artifact()) && !table.contains("forever"), "{table}");
        }
    });
}

#[test]
fn an_earlier_bundle_rolls_back_models_and_images_but_no_packages() {
    let (services, first) = start();
    let old = warm_each(&services, &first, &[]);
    let later = Site::connected(&services.routes());
    let new = warm_each(&services, &later, &[]);
    let mut site = Site::offline(&services.routes());
    for (source, releases) in [(&first, &old), (&later, &new), (&first, &old)] {
        site.run(&["import", &export_each(source), "--keep", "forever"]);
        assert_all_served(&site, &releases[..2]);
    }
    site.kill_and_start();
    assert_all_served(&site, &old[..2]);
    assert_all_served(&site, &new[2..]);
}

#[test]
fn some_files_of_a_new_commit_do_not_take_the_branch_from_a_kept_one() {
    let (services, site) = start();
    let kept = services.publish(Hub, "demo");
    site.warm(&kept.artifact(), KEEP);
    site.warm(&services.publish(Hub, "demo").artifact(), &["--include", "config.json"]);
    services.fail(503);
    site.serves_as_newest(&kept);
}

#[test]
fn two_mirrors_without_a_url_share_nothing() {
    let (services, first) = start();
    let release = services.publish(PyPi, "demo");
    first.warm(&release.artifact(), &[]);
    let site =
        Site::offline("[[route]]\nmirror = 'pypi'\npath = '/extra/'\n[[route]]\nmirror = 'pypi'\n");
    site.run(&["import", &first.export(&["pypi:"])]);
    assert_eq!(
        ["pypi", "extra"].map(|at| site.get(&format!("/{at}/simple/demo/")).status),
        [200, 404]
    );
}
