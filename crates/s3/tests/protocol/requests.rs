//! Operations, keys and errors.
use proptest::prelude::*;
use straightway_s3::{BucketProbe, ModelFolder, ObjectRequest, Operation, PrefixScope, S3Error};

use crate::any_request::{check, parse};

fn operation(text: &str) -> Result<Operation, S3Error> {
    Operation::of(&parse(text).unwrap())
}

fn read(key: &str) -> ObjectRequest {
    match operation(&format!("GET http://node/b/{key}")) {
        Ok(Operation::Read(bucket, object)) if bucket == "b" => object,
        other => panic!("{key}: {other:?}"),
    }
}

#[test]
fn probes_are_answered() {
    assert_eq!(operation("GET /?x-id=ListBuckets"), Ok(Operation::ListBuckets));
    for (text, probe, status) in [
        ("HEAD /b", BucketProbe::Exists, 200),
        ("GET /b/?location=", BucketProbe::Location, 200),
        ("GET /b?versioning", BucketProbe::Versioning, 200),
        ("GET /b/?object-lock=", BucketProbe::ObjectLock, 404),
    ] {
        assert_eq!(operation(text), Ok(Operation::Probe("b".to_owned(), probe)));
        assert_eq!(probe.response().status(), status);
    }
}

#[test]
fn refusals_have_the_codes_of_s3() {
    for (text, status, code) in [
        ("PUT /b/o/m/f", 403, "AccessDenied"),
        ("DELETE /b", 403, "AccessDenied"),
        ("POST /b?delete", 403, "AccessDenied"),
        ("PURGE /b/o/m/f", 405, "MethodNotAllowed"),
        ("GET /b?versions&prefix=", 501, "NotImplemented"),
        ("GET /b/o/m/f?acl", 501, "NotImplemented"),
        ("GET /b/o/m/f?uploadId=1", 501, "NotImplemented"),
        ("GET /b/o/m/f?versionId=1", 400, "InvalidArgument"),
        ("GET /b/o/m/f?partNumber=0", 400, "InvalidArgument"),
        ("GET /b/o/m/f?partNumber=2", 416, "InvalidPartNumber"),
        ("GET /b/o/m/f?partNumber=1\nRange: bytes=0-", 400, "InvalidRequest"),
        ("GET /b/o/m/f?response-expires=%0A", 400, "InvalidArgument"),
        ("GET /b/o/m/f?response-location=x", 400, "InvalidArgument"),
        ("GET /b/%ff", 400, "InvalidURI"),
        (&format!("GET /b/{}", "k".repeat(1025)), 400, "KeyTooLongError"),
        ("GET /b?max-keys=-1", 400, "InvalidArgument"),
        ("GET /b?encoding-type=x", 400, "InvalidArgument"),
        ("GET /b?prefix=a&prefix=b", 400, "InvalidArgument"),
        ("GET /b?list-type=2&continuation-token=!", 400, "InvalidArgument"),
    ] {
        let response = operation(text).unwrap_err().into_response();
        assert_eq!(response.status(), status, "{text}");
        assert!(response.body().contains(&format!("<Error><Code>{code}</Code>")), "{text}");
    }
}

#[test]
fn a_refused_range_shows_that_a_file_is_empty() {
    let response = S3Error::invalid_range(0).into_response();
    assert_eq!(response.headers()["content-type"], "application/xml");
    assert!(response.body().contains("<ActualObjectSize>0</ActualObjectSize>"));
}

#[test]
fn a_read_takes_its_parameters() {
    let object = read("o/m/f?x-id=GetObject&versionId=null&partNumber=1&response-expires=a+b");
    assert!(object.is_for_part);
    assert_eq!(object.overrides["expires"], "a b");
}

#[test]
fn keys_lead_to_the_paths_of_files() {
    for (text, path) in [
        ("Org/Model/a/b", "Org/Model/resolve/main/a/b"),
        ("o/m%40v1/a@b", "o/m/resolve/v1/a%40b"),
        ("o/m@refs/pr/1/f", "o/m/resolve/refs%2Fpr%2F1/f"),
        ("o/m@a%252Fb/f", "o/m/resolve/a%2Fb/f"),
        ("datasets/o/d/f", "datasets/o/d/resolve/main/f"),
        ("o/m/a+%20%3F%23%252e%C3%A9", "o/m/resolve/main/a%2B%20%3F%23%252e%C3%A9"),
    ] {
        let key = read(text).key.unwrap();
        assert_eq!(key.hub_path(key.folder().revision()), path);
    }
    let folders = "o o/m o/m/ o/m/a/ datasets/o/d o/m@refs/pr/1";
    let escapes = "o/m/../f o/m/%2e%2e/f o/m/..%5Cf o/../f o/m@../f o/m@%252e%252e/f";
    let others = "o/m//f /o/m/f o/m@/f API/models/f o/m.git/f o/m%3F/f o/m/%00";
    for text in [folders, escapes, others].join(" ").split(' ') {
        assert_eq!(read(text).key, None, "{text}");
    }
}

#[test]
fn a_prefix_lies_above_or_inside_a_model() {
    for prefix in ["", "o", "o/", "datasets/o/", "o/m@", "o/m@refs/pr/", "../m/"] {
        assert_eq!(PrefixScope::of(prefix), PrefixScope::Above(None), "{prefix}");
    }
    for (name, revision) in [("o/m", None), ("o/m@a%2Fb", Some("a/b"))] {
        let folder = ModelFolder::new("o/m", revision).unwrap();
        assert_eq!(PrefixScope::of(name), PrefixScope::Above(Some(folder.clone())));
        assert_eq!(PrefixScope::of(&format!("{name}/con")), PrefixScope::Inside(folder));
    }
}

proptest! {
    #[test]
    fn no_key_leaves_its_model(rest in "([/@a.]|refs/|%2e|%252e|%252F|%5C|%3F|%C3%A9){0,8}") {
        for start in ["/b/o/m/", "/b/o/m@", "/b?delimiter=/&prefix=o/m"] {
            check(&format!("GET {start}{rest}"));
        }
    }
}
