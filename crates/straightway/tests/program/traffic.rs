//! Statistics by route, and the JSON access log.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply, is_hit};
use crate::process::Client;

fn start_origin() -> Origin {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let rule = if asked.target.contains("fleeting") { "no-store" } else { "max-age=3600" };
        Reply::ok("body").with(format!("cache-control: {rule}"))
    });
    origin
}

fn route(path: &str, origin: &Origin) -> String {
    format!("[[route]]\npath = '{path}'\norigin = '{}'\n", origin.url())
}

/// Asks for a target until the thread answers from its hot table. Returns the number of requests.
fn heat(client: &mut Client, target: &str) -> u64 {
    let mut requests = 0;
    let mut hits = 0;
    wait_until("three hits", || {
        requests += 1;
        hits += u32::from(is_hit(&client.get(target).unwrap()));
        hits == 3
    });
    requests
}

fn sum(counts: &Value) -> u64 {
    counts.as_object().unwrap().values().map(|count| count.as_u64().unwrap()).sum()
}

#[test]
fn routes_are_counted_and_logged_by_name_across_reloads() {
    let origin = start_origin();
    let (a, b, c) = (route("/a/", &origin), route("/b/", &origin), route("/c/", &origin));
    let mirror = format!("go={}", origin.url());
    let setup = Setup::start(&format!("{a}{b}"), &["--mirror", &mirror, "--access-log", "json"]);
    let routes = || setup.node.stats()["routes"].take();
    let unused = routes()["by_route"].take();
    assert_eq!(
        (&unused["go"]["kind"], &unused["/a/"]["kind"]),
        (&json!("mirror"), &json!("route"))
    );
    assert_eq!(unused["/a/"]["requests"]["hit"], 0);

    let mut client = setup.node.client();
    let of_b = heat(&mut client, "/b/x");
    let of_mirror = heat(&mut client, "/go/example.org/m/@v/v1.0.0.mod");
    setup.reload(&format!("{c}{b}"));
    let of_b = of_b + heat(&mut client, "/b/x");
    let agent = [("user-agent", "tool/1 \"x\"")];
    assert_eq!(client.request("GET", "/c/fleeting", &agent, None).unwrap().status, 200);
    // Its bytes are counted before the next request of the connection is read.
    assert_eq!(client.get("/own").unwrap().status, 404);

    let routes = routes();
    let by_route = routes["by_route"].as_object().unwrap();
    let requests = ["/b/", "/c/", "go"].map(|name| sum(&by_route[name]["requests"]));
    assert_eq!((by_route.len(), requests), (3, [of_b, 1, of_mirror]));
    assert_eq!(by_route["/b/"]["requests"]["hit"], 6);
    for counter in ["requests", "sent_bytes", "reasons"] {
        let all: u64 = by_route.values().map(|route| sum(&route[counter])).sum();
        assert_eq!(all, sum(&routes[counter]), "{counter}");
    }
    let asked = by_route["/c/"]["origins"][0].as_str().unwrap();
    assert!(routes["origins"][asked].is_object(), "{routes}");

    wait_until("the last line", || setup.log().contains("\"/own\"") && setup.log().ends_with('\n'));
    let last_line = |target: &str| -> Value {
        let log = setup.log();
        serde_json::from_str(log.lines().rfind(|line| line.contains(target)).unwrap()).unwrap()
    };
    let (hot, passed) = (last_line("\"/b/x\""), last_line("\"/c/fleeting\""));
    assert_eq!((&hot["route"], hot.get("reason")), (&json!("/b/"), None));
    assert_eq!((&passed["route"], &passed["user_agent"]), (&json!("/c/"), &json!(agent[0].1)));
    assert!(passed["host"].is_string(), "{passed}");
    assert_eq!(last_line("\"/own\"").get("route"), Some(&Value::Null));
}
