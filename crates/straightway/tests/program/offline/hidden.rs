//! Health, `ls` and `verify` name each kept version that clients do not get, also if all its files are stored.
use std::fs;

use straightway_testing::origin::{Origin, Reply};
use straightway_testing::wait_until;

use super::{KEEP, rows, second_site, start, warm_each};
use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;

#[test]
fn a_setting_that_hides_kept_versions_is_named_until_it_is_undone() {
    let (services, mut site) = start();
    let releases = warm_each(&services, &site, KEEP);
    reload(&site, &routes_with(&services, "deny = '*'"));
    assert_named(&site, &releases, "rule deny");
    site.restart();
    assert_named(&site, &releases, "rule deny");
    reload(&site, &services.routes());
    wait_until("health is ok", || reasons(&site).is_empty());
}

#[test]
fn a_kept_path_is_named_when_its_route_stops_caching() {
    let origin = Origin::unrecorded(|_| Reply::ok("text").with("cache-control: max-age=600"));
    let route = format!("[[route]]\norigin = '{}'\n", origin.url());
    let site = Site::connected(&route);
    site.run(&["warm", "--keep", "forever", "/file"]);
    reload(&site, &format!("{route}cache = false\n"));
    wait_until("health names it", || reasons(&site).concat().contains("cache = false"));
}

#[test]
fn versions_are_named_when_their_route_loses_its_credentials() {
    let services = Services::start();
    let login = tempfile::NamedTempFile::new().unwrap();
    fs::write(&login, "user:secret").unwrap();
    let setting = format!("credentials_file = '{}'", login.path().display());
    let site = Site::connected(&routes_with(&services, &setting));
    let releases =
        [Source::Hub, Source::Registry, Source::Npm].map(|source| services.publish(source, "demo"));
    for release in &releases {
        site.warm(&release.artifact(), KEEP);
    }
    reload(&site, &services.routes());
    assert_named(&site, &releases, "credentials_file");
}

#[test]
fn the_checks_accept_the_proof_of_a_login_and_leave_no_trace() {
    let (services, mut site) = start();
    warm_each(&services, &site, KEEP);
    let gated = services.publish(Source::Hub, "gated");
    services.admit_only(&["Bearer secret"]);
    let mut warm = site.command(&["warm", "--keep", "forever", &gated.artifact()]);
    assert!(warm.env("HF_TOKEN", "secret").status().unwrap().success());
    site.restart();
    let requests = services.requests();
    for prefix in Source::KINDS.map(Source::prefix) {
        site.run(&["verify", prefix]);
        for row in rows(&site, prefix) {
            assert!(row["complete"] == true && row["pulls"] == 0, "{row}");
        }
    }
    assert_eq!((reasons(&site), services.requests()), (Vec::new(), requests));
}

#[test]
fn a_moved_route_hides_nothing_even_if_its_origin_lies_below_another() {
    let (services, site) = start();
    site.warm(&services.publish(Source::Npm, "demo").artifact(), KEEP);
    let bundle = site.export(&["--kept"]);
    let origin = Origin::unrecorded(|_| Reply::status(503));
    let routes = format!(
        "[[route]]\nmirror = 'huggingface'\norigin = '{0}'\n[[route]]\nmirror = 'npm'\norigin = '{0}/npm/'\n",
        origin.url()
    );
    let mut site = Site::connected(&routes);
    site.run(&["import", &bundle, "--keep", "forever"]);
    reload(&site, &format!("{routes}path = '/moved/'\n"));
    site.restart();
    site.run(&["verify", "npm:"]);
    assert_eq!(reasons(&site), [""; 0]);
}

#[test]
fn verify_names_a_version_that_no_mirror_lists() {
    let (services, site) = start();
    site.warm(&services.publish(Source::Npm, "demo").artifact(), KEEP);
    reload(&site, &Services::start().package_routes().replace("'npm'", "'npm'\npath = '/other/'"));
    wait_until("health names it", || !reasons(&site).is_empty());
    assert_verify_fails(&site, "npm:", "no route leads");
}

#[test]
fn a_loss_stays_named_after_a_partial_backup_and_its_restore() {
    for source in [Source::Hub, Source::Registry] {
        let (services, mut site) = start();
        let release = services.publish(source, "demo");
        site.warm(&release.artifact(), KEEP);
        let whole = site.export(&["--kept"]);
        let whole = fs::read(whole).unwrap();
        site.go_offline();
        let payload = release.payload();
        site.restart_with_cache(|bytes| {
            let start = memchr::memmem::find(bytes, &payload).unwrap();
            bytes[start] ^= 1;
        });
        assert_verify_fails(&site, source.prefix(), "--repair");
        wait_until("health advises a repair", || {
            reasons(&site).concat().contains("import --repair")
        });
        let bundle = site.export(&["--kept", "--partial"]);
        let restored = second_site(&services, &bundle, KEEP);
        assert_named(&restored, &[release], "not in its bundle");
        fs::write(&bundle, whole).unwrap();
        restored.run(&["import", &bundle, "--keep", "forever"]);
        wait_until("health is ok", || reasons(&restored).is_empty());
    }
}

#[test]
fn a_package_that_is_kept_by_its_path_is_listed_as_kept() {
    let (services, site) = start();
    for source in [Source::Npm, Source::PyPi] {
        let releases = [(); 2].map(|()| services.publish(source, "demo"));
        for release in &releases {
            site.serves(release);
        }
        let row: serde_json::Value =
            serde_json::from_str(&site.run(&["stat", "--json", &releases[0].versioned()])).unwrap();
        site.run(&["warm", "--keep", "forever", row["files"][0]["path"].as_str().unwrap()]);
        let kept = releases.map(|release| rows(&site, &release.versioned())[0]["kept"] == true);
        assert_eq!(kept, [true, false]);
    }
}

fn routes_with(services: &Services, setting: &str) -> String {
    services.routes().replace("[[route]]\n", &format!("[[route]]\n{setting}\n"))
}

fn reload(site: &Site, settings: &str) {
    site.edit_settings(|_| settings.to_owned());
    site.run(&["reload"]);
}

/// The texts of health about keeps.
fn reasons(site: &Site) -> Vec<String> {
    let stats = site.node.stats();
    let all = stats["health"]["reasons"].as_array().unwrap().iter();
    all.filter(|reason| reason["kind"] == "keep").map(|reason| reason["text"].to_string()).collect()
}

fn assert_named(site: &Site, releases: &[Release], cause: &str) {
    for release in releases {
        let row = &rows(site, &release.artifact())[0];
        assert!(row["complete"] == false && row["fault"].to_string().contains(cause), "{row}");
        assert_verify_fails(site, &release.artifact(), cause);
    }
    wait_until("health names all", || {
        reasons(site).iter().filter(|text| text.contains(cause)).count() == releases.len()
    });
}

fn assert_verify_fails(site: &Site, name: &str, advice: &str) {
    let output = site.try_run(&["verify", name]);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && text.contains(advice), "{text}");
}
