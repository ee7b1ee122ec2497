//! The verdict of a node, and the start lines of its routes.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};
use crate::process::{Client, Node};

/// The status, and the kind and subject of each reason. Checks that `stat` and `/metrics` have the same.
#[track_caller]
fn verdict(setup: &Setup) -> Value {
    let health = setup.node.stats()["health"].take();
    let status = health["status"].as_str().unwrap();
    let number = ["ok", "degraded", "failing"].iter().position(|known| *known == status).unwrap();
    let metrics = Client::connect(setup.node.admin).unwrap().get("/metrics").unwrap().body;
    let gauge = format!("\nstraightway_health_status {number}\n");
    assert!(String::from_utf8(metrics).unwrap().contains(&gauge), "{health}");
    let table = String::from_utf8(run(&setup.node, &["stat"]).stdout).unwrap();
    let first: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(first, ["health.status", status]);
    let reasons = health["reasons"].as_array().unwrap().iter();
    let reasons = reasons.map(|reason| json!([reason["kind"], reason["subject"]]));
    std::iter::once(json!(status)).chain(reasons).collect()
}

#[test]
fn an_origin_is_failing_until_it_answers_again_or_is_no_longer_asked() {
    let mut origin = Origin::start();
    origin.otherwise(|asked| Reply::status(asked.target[1..].parse().unwrap()));
    let url = origin.url();
    let config = format!("origin = '{}'", origin.url());
    let setup = Setup::start(&config, &["--workers", "2"]);
    let ask = |statuses: &[u16]| {
        for status in statuses {
            setup.get(&format!("/{status}"));
        }
        verdict(&setup)
    };
    let ok = json!(["ok"]);
    let failing = json!(["failing", ["origin", url]]);
    assert_eq!(ask(&[200, 500, 404, 501, 501, 501, 500]), ok);
    assert_eq!(ask(&[503, 500]), failing);
    assert_eq!(ask(&[200]), ok);
    origin.stop();
    assert_eq!(ask(&[200]), failing);
    assert_eq!(setup.node.stats()["routes"]["origins"][&url]["failing"], true);
    let ready = Client::connect(setup.node.admin).unwrap().get("/health/ready").unwrap();
    assert_eq!(ready.status, 200);
    origin.resume();
    assert_eq!(ask(&[]), failing);
    assert_eq!(ask(&[200]), ok);
    assert_eq!(setup.node.stats()["routes"]["origins"][&url]["failing"], false);
    origin.stop();
    assert_eq!(ask(&[200]), failing);
    setup.reload("");
    assert_eq!(ask(&[]), ok);
}

#[test]
fn the_outage_of_a_service_is_a_warning_and_is_logged_at_its_start_and_its_end() {
    let mut origin = Origin::start();
    let answer = |_: &_| Reply::ok("v1.0.0").with("etag: \"1\"");
    origin.otherwise(answer);
    let url = origin.url();
    let path = "/go/a/@v/list";
    let route = format!("[[route]]\nmirror = 'go'\norigin = '{url}'\nttl = '0s'");
    let setup = Setup::start(&route, &["--workers", "2"]);
    let stdout_of = |words: &[&str]| String::from_utf8(run(&setup.node, words).stdout).unwrap();
    let ask = || (0..4).for_each(|_| assert_eq!(setup.get(path).1, "v1.0.0"));
    let logged = || ["outage begins", "outage ends"].map(|text| setup.log().matches(text).count());
    ask();
    wait_until("it is stored", || !stdout_of(&["ls"]).is_empty());
    origin.otherwise(|_| Reply::status(503));
    ask();
    assert_eq!((verdict(&setup), logged()), (json!(["degraded", ["origin", url]]), [1, 0]));
    assert!(stdout_of(&["explain", path]).contains("stale (origin-error)"));
    assert!(run(&setup.node, &["stat", "--quiet"]).status.success());
    origin.otherwise(answer);
    ask();
    assert_eq!((verdict(&setup), logged()), (json!(["ok"]), [1, 1]));
    origin.stop();
    ask();
    assert_eq!(logged(), [2, 1]);
    assert_eq!(setup.log().matches("cannot be reached").count(), 1);
}

#[test]
fn a_missing_folder_with_a_spare_origin_is_degraded_and_has_no_latency() {
    let dir = tempfile::tempdir().unwrap();
    let spare = Origin::start();
    spare.otherwise(|_| Reply::ok("spare"));
    let folder = dir.path().join("files").to_str().unwrap().to_owned();
    let url = spare.url();
    let setup =
        Setup::start(&format!("[[route]]\npath = '/f/'\norigin = ['{folder}', '{url}']"), &[]);
    assert_eq!(setup.node.lines.last(), Some(&format!("route /f/ to {folder}, {url}")));
    assert_eq!(setup.get("/f/a").1, "spare");
    assert_eq!(verdict(&setup), json!(["degraded", ["origin", folder]]));
    let table = String::from_utf8(run(&setup.node, &["stat"]).stdout).unwrap();
    let has_latency = |origin: &str| table.contains(&format!("{origin}.latency_p50_us"));
    assert!(has_latency(&url) && !has_latency(&folder), "{table}");
    std::fs::create_dir(&folder).unwrap();
    setup.get("/f/b");
    assert_eq!(verdict(&setup), json!(["ok"]));
}

#[test]
fn an_offline_mirror_is_well_and_a_deleted_cache_file_is_not() {
    let origin = Origin::start();
    let setup = Setup::start("", &["--offline", "--mirror", &format!("go={}", origin.url())]);
    for _ in 0..3 {
        assert!(setup.get("/go/sumdb/a/latest").0 >= 500);
    }
    assert_eq!(verdict(&setup), json!(["ok"]));
    let file = setup.dir.path().join("cache");
    std::fs::remove_file(&file).unwrap();
    wait_until("a verdict", || setup.node.stats()["health"]["status"] != "ok");
    assert_eq!(verdict(&setup), json!(["failing", ["disk", file]]));
    let quiet = run(&setup.node, &["stat", "--quiet"]);
    assert_eq!((quiet.status.code(), quiet.stdout.len()), (Some(1), 0));
    assert!(String::from_utf8(quiet.stderr).unwrap().contains("the cache file was deleted"));
    let explanation =
        String::from_utf8(run(&setup.node, &["explain", "/go/sumdb/a/latest"]).stdout).unwrap();
    assert!(
        explanation.matches("is offline").count() == 1 && explanation.contains("export and import"),
        "{explanation}"
    );
}

#[test]
fn a_node_that_reaches_nothing_points_from_the_variable_for_a_proxy_to_its_setting() {
    let mut origin = Origin::start();
    origin.stop();
    let url = origin.url();
    for (variable, flags, is_named) in [
        ("HTTPS_PROXY", &[][..], true),
        ("https_proxy", &["--proxy", &url][..], false),
        ("UNRELATED", &[][..], false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let flags = [&["--size", "64MiB", "--origin", &url], flags].concat();
        let mut command = Node::command(&dir.path().join("cache"), &flags);
        command.env_clear().env(variable, url.replace("//", "//ann:secret@"));
        let node = Node::spawn(command).unwrap();
        assert_eq!(node.client().get("/a").unwrap().status, 502);
        let health = node.stats()["health"].to_string();
        assert!(health.contains("cannot be reached") && !health.contains("secret"), "{health}");
        let names = [variable, "the setting proxy"].map(|text| health.contains(text));
        assert_eq!(names, [is_named; 2], "{health}");
    }
}
