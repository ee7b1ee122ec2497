//! A redirect, a signature or a failover in one client's request does not change what others get.
use straightway_testing::wait_until;

use crate::origins::{Front, Origin, Reply};
use crate::support::pattern;

fn redirect() -> Reply {
    Reply::status(302).with("location: /b").with("cache-control: public, max-age=600")
}

fn stale() -> Reply {
    Reply::ok("bytes")
        .with("cache-control: max-age=300, no-transform")
        .with("age: 400")
        .with("etag: \"1\"")
}

fn not_modified() -> Reply {
    Reply::status(304).with("etag: \"1\"")
}

fn following(origin: &Origin) -> Front {
    Front::start_with(origin, |_, route| route.follow_redirects = true)
}

fn with_signatures(origin: &Origin) -> Front {
    Front::start_with(origin, |node, route| {
        node.size = 256 << 20;
        route.unkeyed_query = vec!["sig".into()];
    })
}

#[test]
fn a_guessed_lifetime_behind_a_redirect_is_not_shared() {
    let origin = Origin::start();
    origin.answers("/a", [redirect(), Reply::status(403)]);
    origin.answers("/b", [Reply::ok("own").with("last-modified: Sat, 01 Jan 2000 00:00:00 GMT")]);
    let node = following(&origin);
    assert_eq!(node.get("/a", &["cookie: user=1"]).body, b"own");
    assert_eq!(node.get("/a", &[]).status, 403);
}

#[test]
fn a_bare_304_behind_a_redirect_keeps_the_stored_directives() {
    let origin = Origin::start();
    origin.answers("/a", [redirect()]);
    origin.answers("/b", [stale(), not_modified()]);
    let node = following(&origin);
    node.keep(&origin, "/a");
    wait_until("a revalidation", || {
        let answer = node.get("/a", &[]);
        let directives = answer.header("cache-control").unwrap();
        let is_kept = directives.contains("max-age=300") && directives.contains("no-transform");
        assert!(is_kept, "{directives}");
        origin.asked("/b").len() > 1
    });
}

#[test]
fn a_wrong_signature_leaves_the_stored_response() {
    let origin = Origin::start();
    origin.answers("/a?sig=good", [stale(), not_modified()]);
    origin.answers("/a?sig=wrong", [Reply::status(403)]);
    let node = with_signatures(&origin);
    assert_eq!(node.get("/a?sig=good", &[]).body, b"bytes");
    wait_until("the response is stored", || !node.keys().is_empty());
    wait_until("a refusal", || node.get("/a?sig=wrong", &[]).status == 403);
    assert_eq!(node.get("/a?sig=good", &[]).body, b"bytes");
    assert_eq!(origin.asked("/a?sig=good")[1].field("if-none-match"), Some("\"1\""));
}

#[test]
fn a_parameter_after_a_semicolon_is_in_the_key() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok(asked.target.clone()).with("cache-control: max-age=600"));
    let node = with_signatures(&origin);
    assert_eq!(node.get("/a?sig=1;v=2", &[]).body, b"/a?sig=1;v=2");
    wait_until("the response is stored", || !node.keys().is_empty());
    assert_eq!(node.get("/a?sig=1", &[]).body, b"/a?sig=1");
}

#[test]
fn slices_are_shared_and_each_is_fetched_with_the_signature_of_its_client() {
    const SLICE: usize = 8 << 20;
    let origin = Origin::start();
    let body = pattern(1, 3 * SLICE);
    let whole = body.clone();
    origin.otherwise(move |asked| {
        let range = asked.field("range").unwrap().strip_prefix("bytes=").unwrap();
        let (first, last) = range.split_once('-').unwrap();
        let [first, last] = [first, last].map(|number| number.parse::<usize>().unwrap());
        Reply::part(whole[first..=last].to_vec())
            .with(format!("content-range: bytes {range}/{}", whole.len()))
            .with("cache-control: max-age=600")
            .with("etag: \"1\"")
    });
    let node = with_signatures(&origin);
    for (signature, first) in [(1, SLICE + 100), (2, SLICE + 5000), (3, 2 * SLICE + 100)] {
        let range = format!("range: bytes={first}-{}", first + 99);
        let part = node.get(&format!("/a?sig={signature}"), &[&range]);
        assert!(part.status == 206 && part.body == body[first..first + 100], "{:?}", part.headers);
    }
    assert_eq!(origin.lines(), ["GET /a?sig=1", "GET /a?sig=3"]);
    assert!(!node.keys().concat().contains("sig="), "{:?}", node.keys());
}

#[test]
fn the_404_of_a_backup_removes_nothing_while_the_first_origin_fails() {
    let first = Origin::start();
    let backup = Origin::start();
    first.answers("/a", [stale(), Reply::status(503)]);
    let node = Front::start_with(&first, |_, route| route.origins.push(backup.as_setting()));
    node.keep(&first, "/a");
    wait_until("the backup is asked", || {
        assert_ne!(node.get("/a", &[]).status, 404);
        !backup.lines().is_empty()
    });
    first.answers("/a", [not_modified()]);
    assert_eq!(node.get("/a", &[]).body, b"bytes");
}
