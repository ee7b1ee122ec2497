//! The node reports a `credentials_file` that an origin refuses.
use std::fs;

use straightway_testing::wait_until;

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};

/// The kinds of the node's health problems.
pub(crate) fn problems(setup: &Setup) -> Vec<String> {
    let stats = setup.node.stats();
    let reasons = stats["health"]["reasons"].as_array().unwrap();
    reasons.iter().map(|reason| reason["kind"].as_str().unwrap().to_owned()).collect()
}

/// A metric's sum over all origins.
pub(crate) fn metric(setup: &Setup, name: &str) -> u64 {
    let stats = setup.node.stats();
    stats["routes"]["origins"]
        .as_object()
        .unwrap()
        .values()
        .map(|origin| origin[name].as_u64().unwrap())
        .sum()
}

/// A node whose route has a `credentials_file`, and the text of that route.
fn with_login(kind: &str, origin: &Origin) -> (Setup, String) {
    let setup = Setup::start("", &["--origin", &origin.url()]);
    let file = setup.dir.path().join("login");
    fs::write(&file, "me:s3cret").unwrap();
    let route = format!(
        "[[route]]\n{kind}\norigin = '{}'\ncredentials_file = '{}'",
        origin.url(),
        file.display()
    );
    setup.reload(&route);
    (setup, route)
}

#[test]
fn refused_credentials_are_reported_until_they_work_or_are_replaced() {
    for kind in ["path = '/hf/'\nmirror = 'huggingface'", "path = '/hf/'"] {
        let hub = Origin::answering(|asked| match asked.target.rsplit('/').next().unwrap() {
            "gated" => Reply::status(403),
            "unknown" => Reply::status(401).with("x-error-code: RepoNotFound"),
            "relayed" => Reply::status(401).with("cache-status: straightway; fwd=miss"),
            "fine" => Reply::ok("{}"),
            _ => Reply::status(401),
        });
        let (setup, route) = with_login(kind, &hub);
        let own_login = [("authorization", "Bearer wrong")];
        setup.node.client().request("GET", "/hf/api/whoami-v2", &own_login, None).unwrap();
        for (model, refusals) in
            [("gated", 0), ("unknown", 0), ("relayed", 0), ("one", 1), ("fine", 0), ("two", 1)]
        {
            setup.get(&format!("/hf/api/models/a/{model}"));
            assert_eq!(metric(&setup, "credentials_refused"), refusals, "{kind}: {model}");
        }
        assert_eq!(problems(&setup), ["credentials"]);
        wait_until("a warning", || setup.log().contains("refuses the credentials_file"));
        assert!(!setup.log().contains("s3cret"));
        fs::write(setup.dir.path().join("login"), "me:new").unwrap();
        setup.reload(&route);
        assert!(problems(&setup).is_empty());
    }
}

#[test]
fn a_registry_refuses_credentials_at_its_token_service() {
    let registry = Origin::start();
    let challenge = format!("www-authenticate: Bearer realm=\"{}/token\"", registry.url());
    registry.otherwise(move |asked| match asked.target.strip_prefix("/token") {
        None => Reply::status(401).with(challenge.clone()),
        Some(query) if query.contains("closed") => Reply::ok(r#"{"token":"nothing"}"#),
        Some(query) if query.contains("unknown") => Reply::status(404),
        Some(_) => Reply::status(401),
    });
    let (setup, _) = with_login("mirror = 'docker'", &registry);
    for (image, refusals) in [("closed", 0), ("unknown", 0), ("app", 1)] {
        setup.get(&format!("/v2/a/{image}/manifests/1"));
        assert_eq!(metric(&setup, "credentials_refused"), refusals, "{image}");
    }
}
