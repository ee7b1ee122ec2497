//! The node reads the quotas of services, and reports a `credentials_file` that an origin refuses.
use std::fs;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode};
use straightway_caching::Timestamp;
use straightway_proxy::Quota;
use straightway_testing::{Random, rounds, wait_until};

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};

const NOW_SECS: u64 = 1_800_000_000;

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

#[test]
fn each_form_of_a_quota_is_read_and_damaged_headers_stay_within_bounds() {
    let read = |status, headers: &HeaderMap| {
        Quota::of(status, headers, Timestamp::from_unix_ms(NOW_SECS * 1000))
    };
    for seed in 0..rounds(2000, 200_000) {
        let mut random = Random::new(seed);
        let limit = 1 + random.below(5000);
        let remaining = random.below(limit);
        let secs = 1 + random.below(3600);
        let gap = random.one_of(&[";", "; "]);
        let lines = match random.below(4) {
            0 => vec![
                (
                    "ratelimit",
                    format!("\"a,b;r=0\";r={limit};t=1, \"api\"{gap}t={secs}{gap}r={remaining}"),
                ),
                ("ratelimit-policy", "\"day\";q=7".into()),
                ("ratelimit-policy", format!("\"fixed window\"{gap}\"api\"{gap}q={limit};w=300")),
            ],
            1 => vec![
                ("ratelimit-limit", format!("{limit}{gap}w={}", secs * limit)),
                ("ratelimit-remaining", format!("{remaining}{gap}w={}", secs * limit)),
            ],
            form => vec![
                ("x-ratelimit-limit", limit.to_string()),
                ("x-ratelimit-remaining", remaining.to_string()),
                ("x-ratelimit-reset", (secs + form % 2 * NOW_SECS).to_string()),
            ],
        };
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(name, value.parse().unwrap());
        }
        let quota = Quota { remaining, limit: Some(limit), reset: Duration::from_secs(secs) };
        assert_eq!(read(StatusCode::OK, &headers), Some(quota), "seed {seed}");
        headers.insert(
            "retry-after",
            random.one_of(&["7", "Fri, 15 Jan 2027 08:00:07 GMT"]).parse().unwrap(),
        );
        let refused = Quota { remaining: 0, reset: Duration::from_secs(7), ..quota };
        assert_eq!(read(StatusCode::TOO_MANY_REQUESTS, &headers), Some(refused), "seed {seed}");
        for value in headers.values_mut() {
            let (start, end) = value
                .as_bytes()
                .split_at(usize::try_from(random.below(value.len() as u64)).unwrap());
            let noise = random.one_of(&["\"", ";", ",", "-", "0;", "ä", "9999999999999999", ""]);
            *value =
                HeaderValue::from_bytes(&[start, noise.as_bytes(), &end[1..]].concat()).unwrap();
        }
        let damaged =
            read(random.one_of(&[StatusCode::OK, StatusCode::TOO_MANY_REQUESTS]), &headers);
        assert!(
            damaged.is_none_or(|quota| (1..=86_400).contains(&quota.reset.as_secs())),
            "seed {seed}"
        );
    }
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
