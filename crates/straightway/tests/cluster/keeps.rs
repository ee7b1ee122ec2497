//! Every member holds every keep, and kept files follow their owners.
use serde_json::{Value, json};
use straightway_testing::skips_long_test;

use crate::nodes::{Nodes, insist};
use crate::process::Client;
use crate::scripted::{Origin, Reply};

/// So many that each member owns some.
const FILES: usize = 24;
const LEN: usize = 40_000;

fn api(nodes: &Nodes, at: usize, method: &str, target: &str, body: &Value) -> Value {
    let mut answer = Value::Null;
    insist(target, || {
        let mut client = Client::connect(nodes.node(at).admin)?;
        let got = client.request(method, target, &[], Some(body.to_string().as_bytes()))?;
        answer = got.json();
        Ok(got.status)
    });
    answer
}

fn names(nodes: &Nodes, at: usize) -> Vec<String> {
    let list = api(nodes, at, "GET", "/api/keeps", &Value::Null);
    let keeps = list["keeps"].as_array().unwrap().iter();
    keeps.map(|keep| keep["name"].as_str().unwrap().to_owned()).collect()
}

fn warm(nodes: &Nodes, at: usize, name: &str, count: usize) {
    let paths: Vec<_> = (0..count).map(|number| format!("/{name}/{number}")).collect();
    let files: Vec<_> = paths.iter().map(|path| json!({ "path": path, "bytes": LEN })).collect();
    let request = json!({ "keeps": [{ "name": name, "forever": true, "files": files }] });
    api(nodes, at, "POST", "/api/keeps", &request);
    for path in &paths {
        assert_eq!(nodes.get(at, path, &[]).body.len(), LEN);
    }
    api(nodes, at, "POST", "/api/keeps", &request);
}

/// Asks with `HEAD`, so that no member makes a copy.
fn has_all(nodes: &Nodes, at: usize) -> bool {
    (0..FILES).all(|number| {
        let path = format!("/model/{number}");
        let stored = [("cache-control", "only-if-cached")];
        nodes.client(at).request("HEAD", &path, &stored, None).is_ok_and(|head| head.status == 200)
    })
}

#[test]
fn keeps_outlast_the_loss_of_members_and_a_member_that_returns_undoes_nothing() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok(vec![7; LEN]).with("cache-control: max-age=3600"));
    let mut nodes = Nodes::start_with(3, &["--origin", &origin.url()]);
    for (name, count) in [("model", FILES), ("purged", 2), ("released", 1)] {
        warm(&nodes, 0, name, count);
    }
    nodes.wait_for("all hold all", |nodes| (0..3).all(|at| names(nodes, at).len() == 3));
    let listed = api(&nodes, 1, "GET", "/api/objects", &Value::Null).to_string();
    assert!(!listed.contains("keep:"), "{listed}");

    nodes.kill(2);
    api(&nodes, 1, "POST", "/api/purge", &json!({ "prefix": origin.url() + "/purged/" }));
    api(&nodes, 0, "DELETE", "/api/keeps?name=released", &Value::Null);
    let asked_for_purged = origin.asked("/purged/0").len() + origin.asked("/purged/1").len();
    nodes.wait_for("the lost files are fetched again", |nodes| has_all(nodes, 0));
    warm(&nodes, 1, "later", 1);

    // The member returns with an empty cache, and only the others still have its files.
    origin.otherwise(|_| Reply::status(404));
    std::fs::remove_file(nodes.cache(2)).unwrap();
    nodes.restart(2);
    nodes.wait_until_all_hear_each_other();
    nodes.wait_for("all agree", |nodes| (0..3).all(|at| names(nodes, at) == ["later", "model"]));
    nodes.wait_for("it has taken its files over", |nodes| has_all(nodes, 2));
    assert_eq!(origin.asked("/purged/0").len() + origin.asked("/purged/1").len(), asked_for_purged);

    nodes.kill(1);
    api(&nodes, 2, "DELETE", "/api/keeps?name=later", &Value::Null);
    nodes.restart(1);
    nodes.wait_for("the release holds", |nodes| (0..3).all(|at| names(nodes, at) == ["model"]));
}

#[test]
fn an_error_while_the_owner_is_away_does_not_hide_its_kept_files() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok(vec![7; LEN]).with("cache-control: max-age=3600"));
    let mut nodes = Nodes::start_with(3, &["--origin", &origin.url(), "--copies", "1"]);
    warm(&nodes, 0, "model", FILES);
    origin.otherwise(|_| Reply::status(404));
    let count_served = |nodes: &Nodes| {
        let get = |number| nodes.client(0).get(&format!("/model/{number}"));
        (0..FILES).filter(|number| get(*number).is_ok_and(|got| got.status == 200)).count()
    };

    nodes.kill(2);
    assert!(count_served(&nodes) < FILES);
    nodes.restart(2);
    nodes.wait_for("its files are served again", |nodes| count_served(nodes) == FILES);
}

#[test]
fn a_snapshot_spares_kept_files_and_undoes_no_purge() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    let version =
        |byte| move |_: &_| Reply::ok(vec![byte; LEN]).with("cache-control: max-age=3600");
    origin.otherwise(version(1));
    let mut nodes =
        Nodes::start_with(3, &["--origin", &origin.url(), "--log-entries", "64", "--copies", "1"]);
    for name in ["model", "purged", "replaced"] {
        warm(&nodes, 0, name, FILES);
    }
    origin.otherwise(move |asked| {
        if asked.target.starts_with("/replaced/") { version(2)(asked) } else { Reply::status(404) }
    });
    nodes.kill(2);
    for name in ["purged", "replaced"] {
        api(
            &nodes,
            0,
            "POST",
            "/api/purge",
            &json!({ "prefix": format!("{}/{name}/", origin.url()) }),
        );
    }
    warm(&nodes, 0, "replaced", FILES);
    origin.otherwise(|_| Reply::status(404));
    let names_model = |nodes: &Nodes, at| nodes.stats(at)["health"].to_string().contains("model");
    nodes.wait_for("both others report the loss", |nodes| (0..2).all(|at| names_model(nodes, at)));
    for number in 0..150 {
        api(&nodes, 0, "POST", "/api/purge", &json!({ "key": format!("other/{number}") }));
    }

    nodes.restart(2);
    nodes.wait_for("all kept files are served again", |nodes| {
        let first_byte = |name: &str, number| {
            let answer = nodes.client(2).get(&format!("/{name}/{number}")).ok()?;
            (answer.status == 200).then(|| answer.body[0])
        };
        let is_whole = |number: &usize| {
            assert_eq!(first_byte("purged", *number), None);
            assert_ne!(first_byte("replaced", *number), Some(1));
            first_byte("model", *number) == Some(1)
        };
        (0..FILES).filter(is_whole).count() == FILES
    });
    assert!(nodes.log(2).contains("Snapshot"), "it has caught up by the log");
    nodes.wait_for("no loss is reported", |nodes| (0..3).all(|at| !names_model(nodes, at)));
}

#[test]
fn keeps_outlast_a_start_without_the_disk_and_a_move_to_another_cluster() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok(vec![7; LEN]).with("cache-control: max-age=3600"));
    let flags = ["--origin", &origin.url()];
    let mut former = Nodes::start_with(1, &flags);
    let ticket = former.ticket(0);
    former.push(&["--join", &ticket]);
    former.kill(1);
    former.wait_for("the other one is missed", |cluster| {
        cluster.stats(0)["health"]["status"] == "degraded"
    });
    warm(&former, 0, "model", FILES);
    origin.otherwise(|_| Reply::status(404));
    former.nodes[0].take().unwrap().child.terminate();

    let mut nodes = Nodes::start_with(1, &flags);
    std::fs::rename(former.cache(0), nodes.cache(1)).unwrap();
    assert!(former.try_restart(0).is_err() && former.log(0).contains("kept content is at stake"));
    let ticket = nodes.ticket(0);
    nodes.push(&["--join", &ticket]);
    nodes.wait_for("the new cluster has it", |nodes| {
        let is_served = |number| nodes.get(1, &format!("/model/{number}"), &[]).status == 200;
        names(nodes, 0) == ["model"] && (0..FILES).all(is_served)
    });
}
