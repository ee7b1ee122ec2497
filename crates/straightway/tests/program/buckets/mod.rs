//! Buckets as origins: what the node signs, and what it refuses to sign.
mod answers;
mod keys;
mod store;
mod warm;

use std::fs;

use straightway_testing::DescribedBody;
use straightway_testing::origin::{Origin, Reply};

use self::store::{
    KEY_FILE, SECRET, body, bucket, error, folder, route, run, signed_only, signer, start,
};

#[test]
fn all_spellings_of_a_name_are_one_signed_request() {
    let name = "p/a b+ö=100%.bin";
    let bucket = bucket(&[name]);
    let setup = start(&route(&bucket, KEY_FILE));
    for path in ["/m/a%20b+%c3%b6=100%25.bin", "/m/%61%20b%2B%C3%B6%3D100%25.bin"] {
        assert_eq!(setup.get(path), (200, body(name)), "{path}");
    }
    assert_eq!(bucket.lines(), ["GET /b/p/a%20b%2B%C3%B6%3D100%25.bin"]);
    let purge = setup.node.client().request("PURGE", "/m/a%20b+%c3%b6=100%25.bin", &[], None);
    assert!(purge.unwrap().status < 300);
    let head = setup.node.client().request("HEAD", "/m/a%20b+%c3%b6=100%25.bin", &[], None);
    assert_eq!((head.unwrap().status, bucket.lines().len()), (200, 2));
}

#[test]
fn slices_retries_and_revalidations_are_signed() {
    const LEN: usize = 40 << 20;
    let content = DescribedBody::new("model", 1);
    let bucket = signed_only(move |asked| {
        let reply = match (asked.field("if-none-match"), asked.field("range")) {
            (Some(_), _) => Reply::status(304),
            (_, range) => {
                let reply =
                    Reply::ranged(range, LEN, |part| content.part(part.start as u64, part.len()));
                // So the rest can only come by ranges.
                if range.is_none() { reply.cut_at(LEN / 4) } else { reply }
            }
        };
        let lifetime = if asked.target.ends_with("stale") { "no-cache" } else { "max-age=600" };
        reply
            .with("etag: \"1\"")
            .with("accept-ranges: bytes")
            .with(format!("cache-control: {lifetime}"))
    });
    let setup = start(&route(&bucket, KEY_FILE));
    let mut client = setup.node.client();
    for path in ["/m/model", "/m/stale", "/m/stale"] {
        let answer = client.get(path).unwrap();
        assert_eq!((answer.status, answer.body.len()), (200, LEN));
        content.check(0, &answer.body).unwrap();
    }
    assert!(bucket.count(|asked| asked.field("range").is_some()) > 0);
    assert!(bucket.count(|asked| asked.field("if-none-match").is_some()) > 0);
    assert_eq!(bucket.count(|asked| signer(asked) != Some("FILEKEY")), 0);
}

#[test]
fn a_client_can_only_read_objects_below_the_route() {
    let bucket = bucket(&["p/a", "secret"]);
    let setup = start(&route(&bucket, KEY_FILE));
    let ask = |method, path, fields: &[(&str, &str)], body| {
        setup.node.client().request(method, path, fields, body).unwrap().status
    };
    for method in ["PUT", "POST", "DELETE", "PATCH", "OPTIONS"] {
        assert_eq!(ask(method, "/m/a", &[], None), 405, "{method}");
    }
    assert_eq!(ask("GET", "/m/a", &[], Some(b"body")), 405);
    for path in
        ["/m/", "/m/?list-type=2", "/m/a?acl", "/m/a?versionId=1", "/m//", "/m/%2f", "/m/x/../a"]
    {
        assert_eq!(ask("GET", path, &[], None), 403, "{path}");
    }
    for path in
        ["/m/../secret", "/m/%2e%2e/secret", "/m/..%2fsecret", "/m/..%5csecret", "/m", "/ma"]
    {
        assert!(matches!(ask("GET", path, &[], None), 400 | 403 | 404), "{path}");
    }
    assert_eq!(bucket.lines(), [""; 0]);

    let fields =
        ["authorization", "cookie", "x-amz-request-payer", "x-amz-date", "x-goog-user-project"];
    assert_eq!(ask("GET", "/m/a", &fields.map(|name| (name, "of-the-client")), None), 200);
    let sent = bucket.asked("/b/p/a").remove(0).fields;
    assert!(sent.iter().all(|(_, value)| value != "of-the-client"), "{sent:?}");
    assert_eq!((ask("GET", "/m/a", &[], None), bucket.lines().len()), (200, 1));
}

#[test]
fn the_route_may_add_fields_and_allow_parameters() {
    let bucket = bucket(&["p/a"]);
    let keys = "query = ['versionId']\nrequest_headers = { x-amz-request-payer = 'requester' }";
    let setup = start(&route(&bucket, &format!("{KEY_FILE}\n{keys}")));
    assert_eq!(setup.get("/m/a?acl&versionId=x+y"), (200, body("p/a")));
    let asked = bucket.asked("/b/p/a?versionId=x%2By");
    assert_eq!(asked[0].field("x-amz-request-payer"), Some("requester"));
}

#[test]
fn a_redirect_is_signed_only_within_the_route() {
    let bucket = bucket(&["p/a", "secret"]);
    let other = Origin::start();
    let to = |url: String| [Reply::status(307).with(format!("location: {url}"))];
    bucket.answers("/b/p/inside", to("/b/p/a".into()));
    bucket.answers("/b/p/outside", to("/b/secret".into()));
    bucket.answers("/b/p/away", to(format!("{}/b/p/a", other.url())));
    other.answers("/b/p/a", to(format!("{}/b/p/a", bucket.url())));
    let keys = format!("{KEY_FILE}\nfollow_redirects = true\nallow_hosts = ['{}']", other.url());
    let setup = start(&route(&bucket, &keys));
    assert_eq!(setup.get("/m/inside"), (200, body("p/a")));
    assert_eq!([setup.get("/m/outside").0, setup.get("/m/away").0], [403, 403]);
    let unsigned =
        [other.asked("/b/p/a"), bucket.asked("/b/secret"), bucket.asked("/b/p/a").split_off(1)];
    for asked in unsigned {
        let is_of_signature = |name: &str| name == "authorization" || name.starts_with("x-amz-");
        assert!(!asked[0].fields.iter().any(|(name, _)| is_of_signature(name)), "{asked:?}");
    }
}

#[test]
fn the_next_origin_gets_a_signature_of_its_own() {
    let first = Origin::answering(|_| Reply::status(503));
    let second = bucket(&["q/a"]);
    let origins = format!("['{}/b/p/', '{}/b/q/']", first.url(), second.url());
    let text = route(&first, KEY_FILE).replace(&format!("'{}/b/p/'", first.url()), &origins);
    assert_eq!(start(&text).get("/m/a"), (200, body("q/a")));
}

#[test]
fn a_refused_key_is_an_outage_and_errors_show_no_secret() {
    let bucket = bucket(&[]);
    let stale =
        Reply::ok("old").with("etag: \"1\"").with("cache-control: max-age=0, stale-if-error=600");
    bucket.answers("/b/p/a", [stale]);
    let setup = start(&route(&bucket, KEY_FILE));
    let missing = setup.node.client().get("/m/missing").unwrap();
    assert_eq!((missing.status, missing.text()), (404, ""));
    assert_eq!(missing.header("x-amz-error-code"), Some("NoSuchKey"));
    assert_eq!(setup.get("/m/a").1, "old");

    for target in ["/b/p/a", "/b/p/new"] {
        bucket.decides(target, |asked| error(400, "ExpiredToken", asked));
    }
    assert_eq!(setup.get("/m/a"), (200, "old".to_owned()));
    let (status, body) = setup.get("/m/new");
    assert!(status == 502 && body.contains("ExpiredToken") && !body.contains("FILEKEY"), "{body}");
    assert_eq!(setup.log().matches("route /m/: the bucket refuses").count(), 1, "{}", setup.log());
}

#[test]
fn the_endpoint_of_another_region_is_an_error_that_names_the_region() {
    let bucket = bucket(&[]);
    let setup = start(&route(&bucket, KEY_FILE));
    for (status, code) in [(301, "PermanentRedirect"), (400, "IllegalLocationConstraintException")]
    {
        bucket.decides("/b/p/a", move |asked| {
            error(status, code, asked).with("x-amz-bucket-region: eu-west-1")
        });
        let (status, body) = setup.get("/m/a");
        assert!(status == 502 && body.contains("eu-west-1"), "{status} {body}");
    }
    assert!(setup.log().contains("eu-west-1"), "{}", setup.log());
}

#[test]
fn a_route_that_is_not_private_is_warned_of() {
    let bucket = bucket(&[]);
    let warning = "every client can read what the key for the bucket";
    assert!(start(&route(&bucket, "")).log().contains(warning));
    let private = format!("token_file = 'token'\nprivate = '/m/'\n{}", route(&bucket, KEY_FILE));
    assert!(!start(&private).log().contains(warning));
    assert!(bucket.lines().is_empty());
}

#[test]
fn settings_that_would_widen_or_break_the_signature_are_refused() {
    let bucket = bucket(&[]);
    let dir = folder();
    fs::write(dir.path().join("bare"), SECRET).unwrap();
    let plain = route(&bucket, "");
    for (text, words) in [
        (route(&bucket, "credentials_file = 'bare'"), "KEY_ID:SECRET"),
        (route(&bucket, "host_header = 'client'"), "another bucket"),
        (route(&bucket, "unkeyed_query = 'all'"), "ignore_query"),
        (route(&bucket, "mirror = 'maven'"), "cannot sign"),
        (route(&bucket, "s3_addressing = 'host'"), "\"virtual\""),
        (route(&bucket, "request_headers = { authorization = 'a' }"), "leave that header out"),
        (plain.replace("/b/p/", "/"), "names no bucket"),
        (plain.replace("eu-test-1", "eu/1"), "write the region"),
        (plain.replace("s3_region", "s3_addressing"), "needs s3_region"),
    ] {
        fs::write(dir.path().join("straightway.toml"), &text).unwrap();
        let (code, printed) = run(&dir, &["check"]);
        assert!(
            code == Some(1) && printed.contains(words) && !printed.contains(SECRET),
            "{text}{printed}"
        );
    }
}
