//! `du` and `/api/du`.
use serde_json::Value;
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::kinds::Kind;
use crate::origins::service::Service;
use crate::origins::{Origin, Reply};
use crate::process::Client;
use crate::support::pattern;

/// Bytes of a body. Headers add less than a tenth.
const UNIT: usize = 200_000;

fn du(setup: &Setup, words: &[&str]) -> Value {
    let output = run(&setup.node, &[&["du", "--json"], words].concat());
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Each row as its path or prefix, its bytes in whole [`UNIT`]s, and its objects.
fn rows(setup: &Setup, prefix: &str) -> Vec<String> {
    let shown = |row: &Value| {
        let name = row["path"].as_str().or(row["prefix"].as_str()).unwrap();
        format!("{name} {} {}", row["bytes"].as_u64().unwrap() / UNIT as u64, row["objects"])
    };
    du(setup, &[prefix])["rows"].as_array().unwrap().iter().map(shown).collect()
}

fn wait_for_objects(setup: &Setup, objects: u64, units: u64) {
    wait_until("the stored responses", || {
        let all = du(setup, &[]);
        all["objects"] == objects && all["bytes"].as_u64().unwrap() / UNIT as u64 == units
    });
}

#[test]
fn responses_and_own_objects_are_counted_by_route_and_segment() {
    let origin = Origin::start();
    origin.otherwise(|_| {
        Reply::ok(pattern(1, UNIT)).with("cache-control: max-age=3600").with("vary: x-kind")
    });
    let setup =
        Setup::start(&format!("[[route]]\npath = '/d/'\norigin = '{}/base/'", origin.url()), &[]);
    for (path, kind) in
        [("/d/x/1", "a"), ("/d/x/1", "b"), ("/d/x/2", "a"), ("/d/y?token=secret", "a")]
    {
        let answer = setup.node.client().request("GET", path, &[("x-kind", kind)], None).unwrap();
        assert_eq!(answer.status, 200);
    }
    assert_eq!(setup.node.client().put("/own/a", &pattern(2, 2 * UNIT)).unwrap(), 201);
    wait_for_objects(&setup, 4, 6);
    assert_eq!(rows(&setup, ""), ["/d/x/ 3 2", "own/ 2 1", "/d/y 1 1"]);
    let first = du(&setup, &["--limit", "1"]);
    assert_eq!((&first["rows"][0]["route"], &first["rest"]["objects"]), (&"/d/".into(), &2.into()));
    assert_eq!(
        (&first["routes"][0]["objects"], &first["routes"][1]["route"]),
        (&3.into(), &Value::Null)
    );
    let prefix = first["rows"][0]["prefix"].as_str().unwrap();
    for typed in ["/d/x/", prefix, &format!("http://{}/d/x/", setup.node.data)] {
        assert_eq!(rows(&setup, typed), ["/d/x/1 2 1", "/d/x/2 1 1"], "{typed}");
    }
    let text = String::from_utf8(run(&setup.node, &["du"]).stdout).unwrap();
    assert!(text.lines().nth(1).unwrap().ends_with("/d/x/") && !text.contains("secret"), "{text}");
    assert!(run(&setup.node, &["purge", "--prefix", prefix]).status.success());
    setup.reload("");
    assert_eq!(rows(&setup, ""), ["own/ 2 1".to_owned(), format!("{}/ 1 1", origin.url())]);
    assert_eq!(du(&setup, &[])["rows"][1]["kind"], "unrouted");
    for query in ["limit=x", "prefix=%ff", "depth=2"] {
        let answer = Client::connect(setup.node.admin).unwrap().get(&format!("/api/du?{query}"));
        assert_eq!(answer.unwrap().status, 400, "{query}");
    }
}

#[test]
fn the_bodies_of_mirrors_count_once_for_their_model_image_or_package() {
    let services = [(Kind::HuggingFace, 5), (Kind::Docker, 2), (Kind::PyPi, 1)]
        .map(|(kind, units)| Service::start(kind, &pattern(1, units * UNIT)));
    let routes: String = services.iter().map(Service::route).collect();
    // The model is stored in slices.
    let setup = Setup::start(&routes, &["--max-object", "1000KiB"]);
    let main = "/huggingface/org/demo/resolve/main/weights".to_owned();
    for path in services.iter().map(|service| service.path(0)).chain([main]) {
        assert_eq!(setup.get(&path).0, 200, "{path}");
    }
    wait_until("all bodies", || du(&setup, &[])["bytes"].as_u64().unwrap() / UNIT as u64 == 8);
    // The model has two names, and the layer has one.
    let largest = ["/huggingface/org/demo/ 5 3", "/v2/org/demo/ 2 2", "pypi:demo 1 1"];
    wait_until("the names", || rows(&setup, "")[..3] == largest);
    for (prefix, row) in ["/huggingface/", "/v2/org/", "/pypi/"].into_iter().zip(largest) {
        assert_eq!(rows(&setup, prefix)[0], row);
    }
    let names = "/huggingface/org/demo/resolve/";
    assert_eq!(du(&setup, &[names])["objects"], 3);
    assert!(run(&setup.node, &["purge", "--prefix", names]).status.success());
    let left = du(&setup, &["/huggingface/"])["rows"][0].take();
    assert_eq!((&left["kind"], &left["route"]), (&"digests".into(), &"huggingface".into()));
}
