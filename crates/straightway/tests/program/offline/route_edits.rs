//! An edit of a route hides no own, imported or public keep, and gives no content another reader.
use std::fs;

use tempfile::NamedTempFile;

use super::{KEEP, assert_all_served, export_each, publish_each, second_site, start, warm_each};
use crate::origins::pulls::Puller;
use crate::origins::releases::Source::{Hub, Npm, PyPi, Registry};
use crate::origins::releases::{Release, Services, Source};
use crate::origins::service::{ANN, EVE};
use crate::origins::site::Site;

const OWN_FILE: &str = "/huggingface/org/own/resolve/main/config.json";
const TEAM_HEADER: &str = "request_headers = { x-team = 'a' }\n";

/// A file with the login [`ANN`], and the line that gives it to a route.
fn credentials() -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, ANN).unwrap();
    let line = format!("credentials_file = '{}'\n", file.path().display());
    (file, line)
}

fn with_lines(routes: &str, lines: &str) -> String {
    routes.replace("[[route]]\n", &format!("[[route]]\n{lines}"))
}

fn reload(site: &Site, routes: &str, lines: &str) {
    site.edit_settings(|_| with_lines(routes, lines));
    site.run(&["reload"]);
}

fn import_own_model(site: &Site, flags: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("config.json"), "own").unwrap();
    let folder = folder.path().to_str().unwrap();
    site.run(&[&["import", folder, "--as", "huggingface:org/own"], KEEP, flags].concat());
}

#[track_caller]
fn assert_hidden(site: &Site, login: Option<&'static str>, releases: &[Release]) {
    let client = Puller { login, ..site.client() };
    for path in releases.iter().flat_map(|release| [release.pointer(), release.path.clone()]) {
        assert!(client.get(&path).unwrap().status >= 400, "{login:?} reads {path}");
    }
}

#[test]
fn new_credentials_hide_no_keep_and_fetch_no_file_again() {
    let (services, site) = start();
    let (_file, credentials) = credentials();
    let releases = warm_each(&services, &site, KEEP);
    let by_path = services.publish(Npm, "single");
    site.warm(&by_path.path, KEEP);
    import_own_model(&site, &[]);
    for lines in [&credentials, TEAM_HEADER] {
        reload(&site, &services.routes(), lines);
        let requests = services.requests();
        for release in releases.iter().chain([&by_path]) {
            assert_eq!(site.get(&release.path).body, release.payload());
        }
        assert_eq!((site.get(OWN_FILE).body, services.requests()), (b"own".to_vec(), requests));
        services.fail(503);
        assert_all_served(&site, &releases);
    }
    for status in [401, 404, 503] {
        services.fail(status);
        for path in releases.iter().map(Release::pointer) {
            assert_eq!(site.get(&path).status, 200, "{path} after {status}");
        }
    }
    let bundle = site.export(&["huggingface:", "docker:", "npm:demo", "pypi:"]);
    assert_all_served(&second_site(&services, &bundle, KEEP), &releases);
    for release in &releases {
        site.run(&["rm", &release.artifact()]);
    }
    assert_hidden(&site, None, &releases);
}

#[test]
fn a_kept_branch_follows_the_service_only_for_the_route_that_has_the_credentials() {
    let (services, site) = start();
    let (_file, credentials) = credentials();
    let public = warm_each(&services, &site, KEEP);
    reload(&site, &services.routes(), &credentials);
    // The wheel of every second release lies on a host that gets no credentials.
    services.publish(PyPi, "demo");
    let private = publish_each(&services);
    assert_all_served(&site, &private);
    services.fail(503);
    reload(&site, &services.routes(), "");
    for (public, private) in public.iter().zip(&private) {
        site.serves_as_newest(public);
        assert!(site.get(&private.path).status >= 400, "{private:?}");
    }
}

#[test]
fn a_route_without_its_credentials_serves_its_imports_but_not_its_downloads() {
    let (services, first) = start();
    let (_file, credentials) = credentials();
    let imported = warm_each(&services, &first, &[]);
    let site = Site::connected(&with_lines(&services.routes(), &credentials));
    site.run(&[&["import", &export_each(&first)], KEEP].concat());
    import_own_model(&site, &[]);
    let private = Source::KINDS.map(|source| services.publish(source, "private"));
    for release in &private {
        site.warm(&release.artifact(), KEEP);
    }
    services.fail(503);
    reload(&site, &services.routes(), "");
    assert_all_served(&site, &imported);
    assert_eq!(site.get(OWN_FILE).body, b"own");
    assert_hidden(&site, None, &private);
    reload(&site, &services.routes(), &credentials);
    assert_all_served(&site, &private);
}

#[test]
fn an_import_follows_its_route_and_reaches_no_other() {
    let services = Services::start();
    let routes = services.routes();
    let hub = routes.split_inclusive("ttl = '0s'\n").next().unwrap();
    let table = |path: &str, lines: &str| format!("{hub}path = '/{path}/'\n{lines}");
    let other = table("other", TEAM_HEADER);
    let site = Site::connected(&(table("team", "") + &other));
    import_own_model(&site, &["--route", "/team/"]);
    // The ledger must know both routes to tell which one has moved.
    site.warm(&services.publish(Hub, "demo").path.replace("huggingface", "other"), KEEP);
    let is_served = |path| site.get(&OWN_FILE.replace("huggingface", path)).status == 200;
    for (path, lines) in [("team", ""), ("team", TEAM_HEADER), ("moved", TEAM_HEADER)] {
        reload(&site, &(table(path, lines) + &other), "");
        assert_eq!([path, "other"].map(is_served), [true, false], "{path} {lines}");
    }
    reload(&site, &other, "");
    assert!(!is_served("other"));
}

#[test]
fn a_route_with_credentials_inherits_no_import_of_a_deleted_route_with_a_host() {
    let services = Services::start();
    let routes = services.routes();
    let hub = routes.split_inclusive("ttl = '0s'\n").next().unwrap();
    let other = format!("{hub}{TEAM_HEADER}");
    let site = Site::connected(&format!("{hub}host = 'team.example'\n{other}"));
    import_own_model(&site, &["--route", "team.example/huggingface/"]);
    // The ledger must know both routes, or it takes the deletion for an edit.
    site.warm(&services.publish(Hub, "demo").path, KEEP);
    Puller { host: "team.example", ..site.client() }.found(OWN_FILE).unwrap();
    assert!(site.get(OWN_FILE).status >= 400);
    reload(&site, &other, "");
    assert!(site.get(OWN_FILE).status >= 400, "the other route has inherited it");
}

#[test]
fn only_a_route_that_would_share_an_import_hides_it() {
    let (services, first) = start();
    let release = services.publish(Npm, "demo");
    first.warm(&release.artifact(), &[]);
    let routes = services.package_routes();
    let npm = routes.split_inclusive("ttl = '0s'\n").next().unwrap();
    let site = Site::connected(&with_lines(npm, TEAM_HEADER));
    site.run(&[&["import", &first.export(&["npm:"])], KEEP].concat());
    services.fail(503);
    for (kind, status) in [("huggingface", 200), ("npm", 503)] {
        reload(&site, &format!("{npm}{}path = '/other/'\n", npm.replace("npm", kind)), "");
        assert_eq!(site.get(&release.path).status, status, "beside {kind}");
        assert_eq!(site.get(&release.path.replace("npm", "other")).status, 503);
    }
}

#[test]
fn a_login_retains_its_keep_until_the_service_refuses_it() {
    const TOKEN: &str = "Bearer hf_ann";
    for (before, after) in [("", TEAM_HEADER), (TEAM_HEADER, "")] {
        let services = Services::start();
        let site = Site::connected(&with_lines(&services.routes(), before));
        let owned = [(Hub, TOKEN), (Registry, ANN)]
            .map(|(source, login)| (Some(login), [services.publish(source, "gated")]));
        services.admit_only(&[TOKEN, ANN]);
        for (_, [release]) in &owned {
            let mut warm =
                site.command(&["warm", &release.artifact(), "--platform", "linux/amd64"]);
            warm.args(KEEP).envs([("HF_TOKEN", "hf_ann"), ("STRAIGHTWAY_LOGIN", "ann:a")]);
            assert!(warm.output().unwrap().status.success());
        }
        reload(&site, &services.routes(), after);
        for (login, releases) in &owned {
            services.fail(503);
            Puller { login: *login, ..site.client() }.pull_newest(&releases[0]).unwrap();
            assert_hidden(&site, None, releases);
            assert_hidden(&site, Some(EVE), releases);
            for status in [401, 503] {
                services.fail(status);
                assert_hidden(&site, *login, releases);
            }
        }
        reload(&site, &services.routes(), before);
        for (login, releases) in &owned {
            assert_hidden(&site, *login, releases);
        }
    }
}

#[test]
fn a_kept_package_needs_no_stored_page() {
    for lines in ["", TEAM_HEADER] {
        let services = Services::start();
        let site = Site::connected(&with_lines(&services.routes(), lines));
        let releases = [Npm, PyPi].map(|source| services.publish(source, "demo"));
        for release in &releases {
            site.warm(&release.artifact(), KEEP);
        }
        services.fail(503);
        let routes =
            services.routes().replace("allow_hosts = [", "allow_hosts = ['files.example', ");
        reload(&site, &routes, lines);
        assert_all_served(&site, &releases);
        site.run(&["purge", &releases[0].pointer()]);
        site.serves(&releases[0]);
    }
}

#[test]
fn a_private_index_stays_hidden_although_its_files_are_public() {
    let services = Services::start();
    let site = Site::connected(&with_lines(&services.routes(), TEAM_HEADER));
    let [_, on_public_host] = [(); 2].map(|()| services.publish(PyPi, "demo"));
    site.warm(&on_public_host.artifact(), KEEP);
    services.fail(503);
    reload(&site, &services.routes(), "");
    assert_eq!(site.get(&on_public_host.pointer()).status, 503);
}

#[test]
fn a_repaired_npm_page_serves_any_host() {
    let (services, site) = start();
    let page = services.publish(Npm, "demo").pointer();
    let repair = site.node.client().request("GET", &page, &[("straightway-warm", "repair")], None);
    assert_eq!(repair.unwrap().status, 200);
    services.fail(503);
    assert_eq!(site.get(&page).status, 200);
}
