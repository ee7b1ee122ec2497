//! Health, `ls` and `verify` name each kept version that clients do not get, also if all its files are stored.
use std::fs;

use serde_json::json;
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::{random_bytes, wait_until};

use super::{KEEP, rows, second_site, start, warm_each};
use crate::origins::kinds::sha256;
use crate::origins::publisher::Publisher;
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
fn health_and_ls_read_no_bodies() {
    // A body in one piece, and one in slices.
    let bodies = [1 << 20, 12 << 20].map(|len| random_bytes(1, len));
    let hub = Publisher::start();
    let commit = hub.push_model("org/large", &[("whole", &bodies[0]), ("sliced", &bodies[1])]);
    hub.push_model("org/small", &[("file", b"text")]);
    let mut site = Site::connected(&hub.routes());
    site.warm("huggingface:org/large", KEEP);
    site.warm("huggingface:org/small", KEEP);
    site.restart();
    // Leaves out the scrubber, which has its own counter and schedule.
    let read_bytes = || {
        let stats = site.node.stats();
        let counters = [
            &stats["zero_copy"]["pread_bytes"],
            &stats["zero_copy"]["bytes_served"],
            &stats["memory"]["miss_bytes"],
        ];
        counters.iter().map(|counter| counter.as_u64().unwrap()).max().unwrap()
    };
    // Health goes through the versions in order, so it has tried the large one when it names the small one.
    reload(&site, &hub.routes().replace("[[route]]\n", "[[route]]\ndeny = '*small'\n"));
    wait_until("health names it", || reasons(&site).concat().contains("org/small"));
    assert_eq!(rows(&site, "huggingface:org/large")[0]["complete"], true);
    assert!(read_bytes() < 100_000, "{}", read_bytes());

    // The counters do show the read of either body.
    for (name, body) in ["whole", "sliced"].into_iter().zip(&bodies) {
        assert!(site.get(&format!("/huggingface/org/large/resolve/{commit}/{name}")).body == *body);
        wait_until("the read is counted", || read_bytes() >= body.len() as u64);
    }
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

#[test]
fn a_conda_package_that_is_kept_by_its_path_is_listed_as_kept() {
    let channel = Origin::unrecorded(|_| Reply::ok("{}"));
    let site = Site::connected(&route_to("conda", &channel));
    site.run(&["warm", "--keep", "forever", "/conda/c/noarch/a-1-0.conda"]);
    site.run(&["warm", "/conda/c/noarch/a-2-0.conda"]);
    let kept = ["conda:c/a@1", "conda:c/a@2"].map(|name| rows(&site, name)[0]["kept"] == true);
    assert_eq!(kept, [true, false]);
}

#[test]
fn export_says_that_a_package_without_its_page_is_kept_by_its_path() {
    let registry = Origin::unrecorded(|asked| {
        if asked.target.contains("/-/") { Reply::ok("tarball") } else { Reply::status(404) }
    });
    let site = Site::connected(&route_to("npm", &registry));
    site.run(&["warm", "--keep", "forever", "/npm/demo/-/demo-1.0.0.tgz"]);
    assert_eq!(rows(&site, "npm:demo")[0]["kept"], true);
    let refusal =
        String::from_utf8(site.try_run(&["export", "npm:demo", "-o", "-"]).stderr).unwrap();
    assert!(refusal.contains("kept only by its path"), "{refusal}");
}

#[test]
fn a_version_is_named_while_an_own_model_has_its_name() {
    let (services, mut site) = start();
    let release = services.publish(Source::Hub, "demo");
    site.warm(&release.artifact(), KEEP);
    // Health has tried the version once the node is ready.
    site.restart();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("config.json"), "{}").unwrap();
    site.run(&[
        "import",
        folder.path().to_str().unwrap(),
        "--as",
        &release.artifact(),
        "--keep",
        "forever",
    ]);
    let cause = "an own model of that name hides it";
    assert_verify_fails(&site, &release.versioned(), cause);
    wait_until("health names it", || reasons(&site).concat().contains(cause));
    site.run(&["rm", &format!("{}@main", release.artifact())]);
    wait_until("health is ok", || reasons(&site).is_empty());
}

#[test]
fn one_hidden_file_among_many_is_named() {
    const MODEL: &str = "huggingface:org/many";
    let commit = "c".repeat(40);
    let version = format!("{MODEL}@{commit}");
    let hub = Origin::unrecorded(move |asked| {
        if asked.target.contains("/resolve/") {
            let name = asked.target.rsplit('/').next().unwrap();
            return Reply::ok(name.to_owned())
                .with(format!("etag: \"{}\"", sha256(name.as_bytes())))
                .with(format!("x-repo-commit: {commit}"));
        }
        let entries = (10..80).map(|number: u8| {
            let name = number.to_string();
            let lfs = json!({ "oid": sha256(name.as_bytes()) });
            json!({ "type": "file", "path": name, "oid": commit, "size": 2, "lfs": lfs })
        });
        let document = if asked.target.contains("/tree/") {
            entries.collect()
        } else {
            json!({ "sha": commit })
        };
        Reply::ok(document.to_string()).with("content-type: application/json")
    });
    let route = route_to("huggingface", &hub);
    let site = Site::connected(&route);
    site.warm(&version, &["--keep", "forever", "--exclude", "77"]);
    let login = tempfile::NamedTempFile::new().unwrap();
    fs::write(&login, "user:secret").unwrap();
    reload(&site, &format!("{route}credentials_file = '{}'\n", login.path().display()));
    site.warm(&version, &["--keep", "forever", "--include", "77"]);
    reload(&site, &route);
    assert_eq!(rows(&site, MODEL)[0]["complete"], false);
    assert_verify_fails(&site, MODEL, "credentials_file");
    wait_until("health names it", || reasons(&site).concat().contains("credentials_file"));
}

#[test]
fn ls_does_not_wait_for_health_in_any_of_its_rows() {
    let cache = tempfile::tempdir().unwrap();
    for number in 100..310 {
        let model = cache.path().join(format!("models--org--m{number}"));
        let snapshot = model.join(format!("snapshots/{number:040}"));
        let blob = model.join("blobs").join(sha256(b"weights"));
        fs::create_dir_all(&snapshot).unwrap();
        fs::create_dir_all(model.join("blobs")).unwrap();
        fs::write(&blob, "weights").unwrap();
        std::os::unix::fs::symlink(blob, snapshot.join("weights")).unwrap();
    }
    let (services, site) = start();
    site.run(&["import", cache.path().to_str().unwrap(), "--publish", "--keep", "forever"]);
    reload(&site, &routes_with(&services, "deny = '*309'"));
    let rows = rows(&site, "huggingface:");
    assert_eq!(rows.iter().position(|row| row["complete"] == false), Some(209));
}

#[test]
fn a_warmed_version_is_named_after_the_purge_of_a_file() {
    for source in [Source::Hub, Source::Registry] {
        let (services, site) = start();
        let release = services.publish(source, "demo");
        site.warm(&release.versioned(), KEEP);
        let row: serde_json::Value =
            serde_json::from_str(&site.run(&["stat", "--json", &release.versioned()])).unwrap();
        site.run(&["purge", row["files"][0]["path"].as_str().unwrap()]);
        assert_named(&site, &[release], "was purged");
    }
}

#[test]
fn health_advises_no_import_for_a_lost_path() {
    let origin = Origin::unrecorded(|_| Reply::ok("the only copy"));
    let mut site = Site::connected(&route_to("npm", &origin));
    site.run(&["warm", "--keep", "forever", "/npm/demo/-/demo-1.0.0.tgz"]);
    site.go_offline();
    site.restart_with_cache(|bytes| {
        while let Some(start) = memchr::memmem::find(bytes, b"the only copy") {
            bytes[start] ^= 1;
        }
    });
    site.try_run(&["verify", "npm:"]);
    wait_until("health names it", || reasons(&site).concat().contains("has lost"));
    assert!(!reasons(&site).concat().contains("import"));
}

#[test]
fn verify_names_the_route_of_a_file_whose_host_is_no_longer_allowed() {
    let files = Origin::unrecorded(|_| Reply::ok("wheel"));
    let wheel = "demo-1.0-py3-none-any.whl";
    let page =
        format!("<a href=\"{}/{wheel}#sha256={}\">{wheel}</a>", files.url(), sha256(b"wheel"));
    let index =
        Origin::unrecorded(move |_| Reply::ok(page.clone()).with("content-type: text/html"));
    let route = route_to("pypi", &index);
    let host = files.url().replace("http://", "");
    let site = Site::connected(&format!("{route}allow_hosts = ['{host}']\n"));
    site.warm("pypi:demo==1.0", KEEP);
    reload(&site, &format!("{route}allow_hosts = []\n"));
    wait_until("health names it", || !reasons(&site).is_empty());
    assert_verify_fails(&site, "pypi:", "no route leads");
}

#[test]
fn a_version_is_named_if_another_route_takes_its_list() {
    let (services, site) = start();
    let release = services.publish(Source::Hub, "demo");
    site.warm(&release.artifact(), KEEP);
    let other = Origin::unrecorded(|_| Reply::status(503));
    let route = format!("[[route]]\npath = '/huggingface/api/'\norigin = '{}'\n", other.url());
    reload(&site, &(route + &services.routes()));
    assert_named(&site, &[release], "no route leads");
}

#[test]
fn a_lost_key_of_a_route_is_not_taken_for_a_login() {
    let wheel = "demo-1.0-py3-none-any.whl";
    let files = Origin::unrecorded(|_| Reply::ok("wheel").with("etag: \"1\""));
    let page = format!("<a href=\"{}/{wheel}#sha256={}\">a</a>", files.url(), sha256(b"wheel"));
    let index =
        Origin::unrecorded(move |_| Reply::ok(page.clone()).with("content-type: text/html"));
    let host = files.url().replace("http://", "");
    let route = format!("{}allow_hosts = ['{host}']\n", route_to("pypi", &index));
    let routes = |setting: &str| format!("{route}{setting}\n{route}path = '/second/'\n{setting}\n");
    let site = Site::connected(&routes(""));
    site.warm("pypi:demo==1.0", KEEP);
    reload(&site, &routes("host = '127.0.0.1'"));
    assert_verify_fails(&site, "pypi:", wheel);
}

#[test]
fn a_kept_index_is_named_when_its_route_loses_its_credentials() {
    let channel = Origin::unrecorded(|_| Reply::ok("{}").with("content-type: application/json"));
    let login = tempfile::NamedTempFile::new().unwrap();
    fs::write(&login, "user:secret").unwrap();
    let route = route_to("conda", &channel);
    let site =
        Site::connected(&format!("{route}credentials_file = '{}'\n", login.path().display()));
    site.warm("/conda/c/noarch/repodata.json", KEEP);
    reload(&site, &route);
    wait_until("health names it", || reasons(&site).concat().contains("credentials_file"));
}

fn route_to(mirror: &str, origin: &Origin) -> String {
    format!("[[route]]\nmirror = '{mirror}'\norigin = '{}'\n", origin.url())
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
