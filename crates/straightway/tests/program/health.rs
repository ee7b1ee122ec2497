//! The verdict of a node, and the start lines of its routes.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};
use crate::process::Client;

/// The status, and the kind and subject of each reason. Checks that `stat` and `/metrics` have the same.
#[track_caller]
fn verdict(setup: &Setup) -> Value {
    let health = setup.node.stats()["health"].take();
    let status = health["status"].as_str().unwrap();
    let number = ["ok", "degraded", "failing"].iter().position(|one| *one == status).unwrap();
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
    let (url, config) = (origin.url(), format!("origin = '{}'", origin.url()));
    let setup = Setup::start(&config, &["--workers", "2"]);
    let ask = |statuses: &[u16]| {
        for status in statuses {
            setup.get(&format!("/{status}"));
        }
        verdict(&setup)
    };
    let (ok, failing) = (json!(["ok"]), json!(["failing", ["origin", url]]));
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
fn a_missing_folder_with_a_spare_origin_is_degraded_and_has_no_latency() {
    let (dir, spare) = (tempfile::tempdir().unwrap(), Origin::start());
    spare.otherwise(|_| Reply::ok("spare"));
    let (folder, url) = (dir.path().join("files").to_str().unwrap().to_owned(), spare.url());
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
        assert!(setup.get("/go/a/@v/list").0 >= 500);
    }
    assert_eq!(verdict(&setup), json!(["ok"]));
    let file = setup.dir.path().join("cache");
    std::fs::remove_file(&file).unwrap();
    wait_until("a verdict", || setup.node.stats()["health"]["status"] != "ok");
    assert_eq!(verdict(&setup), json!(["failing", ["disk", file]]));
}
