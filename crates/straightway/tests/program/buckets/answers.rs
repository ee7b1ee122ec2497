//! The answers of real stores, as objects, refusals and outages.
use straightway_artifacts::warm::BUCKET_QUERY_PREFIX;
use straightway_proxy::explain::EXPLAIN_HEADER;
use straightway_testing::origin::Reply;

use super::store::{KEY_FILE, bucket, error, route, run, signed_only, start};

#[test]
fn a_warmed_object_serves_all_clients_and_ranges() {
    let mut bucket = signed_only(|_| {
        Reply::ok("weights")
            .with("etag: \"1\"")
            .with("vary: Origin")
            .with("vary: Accept-Encoding")
            .with("cache-control: private, max-age=0")
            .with("expires: Mon, 01 Jan 2024 00:00:00 GMT")
            .with("x-amz-checksum-crc32: AAAAAA==")
    });
    let setup = start(&route(&bucket, &format!("{KEY_FILE}\nttl = '1h'")));
    let get = |path, field| setup.node.client().request("GET", path, &[field], None).unwrap();
    let (code, printed) = run(&setup.dir, &["warm", "--url", &setup.node.data.to_string(), "/m/a"]);
    assert_eq!(code, Some(0), "{printed}");
    assert_eq!(get("/m/b", ("accept-encoding", "gzip")).status, 200);
    assert_eq!(bucket.count(|asked| asked.field("accept-encoding").is_some()), 0);
    bucket.stop();
    for coding in ["identity", "gzip", "br, gzip;q=0.5"] {
        let part = get("/m/a", ("range", "bytes=0-1"));
        let whole = get("/m/a", ("accept-encoding", coding));
        assert_eq!((part.text(), part.header("x-amz-checksum-crc32")), ("we", None));
        assert_eq!(
            (whole.text(), whole.header("x-amz-checksum-crc32")),
            ("weights", Some("AAAAAA=="))
        );
    }
}

#[test]
fn only_a_refusal_of_the_object_ends_a_stored_one() {
    let bucket = signed_only(|_| {
        Reply::ok("old").with("etag: \"1\"").with("cache-control: max-age=0, stale-if-error=600")
    });
    let setup = start(&route(&bucket, KEY_FILE));
    assert_eq!(setup.get("/m/a").1, "old");
    for (status, code, expected) in [
        (400, "ExpiredToken", 200),
        (403, "InvalidAccessKeyId", 200),
        (401, "Unauthorized", 200),
        (400, "RequestTimeout", 200),
        (503, "SlowDown", 200),
        (301, "PermanentRedirect", 200),
        (403, "AccessDenied", 403),
    ] {
        bucket.decides("/b/p/a", move |asked| error(status, code, asked));
        for method in ["HEAD", "GET"] {
            let answer = setup.node.client().request(method, "/m/a", &[], None).unwrap();
            assert_eq!(answer.status, expected, "{method} {code}");
        }
    }
}

#[test]
fn a_passing_error_of_a_list_asks_for_another_attempt() {
    let bucket = bucket(&[]);
    let setup = start(&route(&bucket, KEY_FILE));
    for (status, code, expected) in [
        (500, "InternalError", (503, Some("3"))),
        (429, "TooManyRequests", (503, Some("3"))),
        (400, "RequestTimeout", (503, Some("3"))),
        (403, "AccessDenied", (502, None)),
    ] {
        bucket.otherwise(move |asked| error(status, code, asked).with("retry-after: 3"));
        let answer = setup
            .node
            .client()
            .request("OPTIONS", "/m/", &[(EXPLAIN_HEADER.0, BUCKET_QUERY_PREFIX)], None)
            .unwrap();
        assert_eq!((answer.status, answer.header("retry-after")), expected, "{code}");
    }
}
