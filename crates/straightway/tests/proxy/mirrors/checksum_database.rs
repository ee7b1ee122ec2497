//! Go's checksum database, through an origin that relays it or from its own host.
use super::node::Mirror;
use super::site::Site;
use crate::origins::Reply;

const LOOKUP: &str = "/lookup/a.example/!b@v1.0.0";

/// A database, and the folder in which a proxy would relay it.
fn database() -> (Site, String) {
    let database = Site::start();
    for path in ["/latest", LOOKUP, "/tile/8/0/001"] {
        database.put(path, "direct");
    }
    let folder = format!("/sumdb/{}", database.origin.address);
    (database, folder)
}

fn allowing(database: &Site) -> String {
    format!("allow_hosts = ['{}']\n", database.origin.url())
}

fn assert_answers(mirror: &Mirror, folder: &str, expected: &str) {
    for path in ["/supported", LOOKUP, "/tile/8/0/001"] {
        let answer = mirror.text(&format!("/go{folder}{path}"), &["authorization: Bearer own"]);
        assert_eq!(answer, expected, "{path}");
    }
}

#[test]
fn an_allowed_database_answers_for_the_origin_and_gets_no_credentials() {
    let (database, folder) = database();
    let proxy = Site::start();
    let keys = "allow = 'b.example/*'\nrequest_headers = { x-api-key = 'secret' }\n";
    let mirror = proxy.mirror("go", &(allowing(&database) + keys));
    assert_answers(&mirror, &folder, "direct");
    assert_eq!(mirror.get(&format!("/go{folder}/lookup/a.example/c@v1.0.0"), &[]).status, 404);
    let secrets = ["authorization", "x-api-key"];
    assert_eq!(
        database.origin.count(|asked| secrets.iter().any(|it| asked.field(it).is_some())),
        0
    );

    proxy.fail();
    database.fail();
    mirror.expire("/go/");
    assert_answers(&mirror, &folder, "direct");
}

#[test]
fn an_origin_that_relays_or_refuses_has_the_last_word() {
    let (database, folder) = database();
    let proxy = Site::start();
    for path in ["/supported", LOOKUP, "/tile/8/0/001"] {
        proxy.put(&format!("{folder}{path}"), "relayed");
    }
    let mirror = proxy.mirror("go", &allowing(&database));
    assert_answers(&mirror, &folder, "relayed");
    proxy.origin.otherwise(|_| Reply::status(403));
    assert_eq!(mirror.get(&format!("/go{folder}/lookup/a.example/c@v1.0.0"), &[]).status, 403);
    assert_eq!(database.requests("/"), 0);
}

#[test]
fn a_database_that_is_not_allowed_is_not_asked() {
    let (database, folder) = database();
    let proxy = Site::start();
    let mirror = proxy.mirror("go", "");
    let own_path = format!("/go/-/{}/latest", database.origin.address);
    for path in [format!("/go{folder}/supported"), format!("/go{folder}{LOOKUP}"), own_path] {
        assert_eq!(mirror.get(&path, &[]).status, 404, "{path}");
    }
    assert_eq!(database.requests("/"), 0);
}
