//! Broken transfers, several ranges and redirects between a mirror and its service.
use super::node::{Mirror, login};
use crate::origins::Reply;
use crate::origins::kinds::Kind;
use crate::origins::service::{ANN, SIGNED, Service};
use crate::process::Answer;

#[test]
fn a_document_that_breaks_off_does_not_go_on_with_a_range_of_the_origin() {
    let service = Service::start(Kind::Npm, b"tarball");
    let document = |root: &str| {
        let version = format!(r#"{{"tarball":"{root}/demo/-/demo-1.0.0.tgz"}}"#);
        format!("[{}]", vec![version; 10_000].join(",")).into_bytes()
    };
    let whole = Reply::ok(document(&service.origin.url()))
        .with("content-type: application/json")
        .with("accept-ranges: bytes")
        .with("etag: \"1\"");
    let (broken, hold) = whole.clone().held_at(300_000);
    service.origin.answers("/demo", [broken.cut_at(300_000), whole]);
    let mirror = Mirror::of(&service);
    let expected = document("http://node.example/npm");
    let mut response = mirror.open("/npm/demo", &[]);
    assert!(response.next(1000) == expected[..1000]);
    hold.release();
    assert!(!response.rest().is_ok_and(|rest| rest != expected[1000..]), "wrong bytes end well");
    mirror.check("/npm/demo", &[], &expected);
    assert!(service.origin.asked("/demo").iter().all(|asked| asked.field("range").is_none()));
}

#[test]
fn several_ranges_keep_their_boundary() {
    const BODY: &[u8] = &[7; 4096];
    let service = Service::start(Kind::AptByHash, BODY);
    let path = service.path(0);
    let range = "range: bytes=0-1,4000-4001";
    let multipart = |answer: Answer| {
        let content_type = answer.header("content-type").unwrap_or_default();
        let boundary = content_type.strip_prefix("multipart/byteranges; boundary=").unwrap();
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.status == 206 && text.contains(&format!("--{boundary}--")), "{text}");
    };
    service.origin.decides(path.strip_prefix("/apt").unwrap(), |asked| {
        if asked.field("range").is_some_and(|range| range.contains(',')) {
            return Reply::part("--a--").with("content-type: multipart/byteranges; boundary=a");
        }
        Reply::ok(BODY).with("etag: \"1\"")
    });
    // With `max_object`, the origin makes the parts. They must not be hashed as if they were the file.
    for settings in ["", "max_object = \"1\""] {
        for fields in [&[range][..], &[range, login(ANN).as_str()]] {
            let mirror = Mirror::with(&service, settings);
            for _ in 0..2 {
                multipart(mirror.get(&path, fields));
            }
        }
    }
}

#[test]
fn ten_redirects_are_followed_and_no_more() {
    let service = Service::start(Kind::Go, b"zip");
    let module_zip = "/demo/@v/v1.0.0.zip";
    service
        .origin
        .answers(module_zip, [Reply::status(302).with(format!("location: {module_zip}"))]);
    assert_eq!(Mirror::of(&service).get(&service.path(0), &[]).status, 502);
    assert_eq!(service.origin.asked(module_zip).len(), 11);
}

#[test]
fn links_do_not_inherit_the_signature_of_their_document() {
    let service = Service::start(Kind::PyPiOneHost, b"wheel");
    let signed = format!("/simple/moved/?{SIGNED}1");
    let redirect = Reply::status(302).with(format!("location: {signed}"));
    service.origin.answers(service.kind.index(), [redirect]);
    let page = Reply::ok("<a href=\"#top\">top</a>").with("content-type: text/html");
    service.origin.answers(&signed, [page.with("link: <#top>; rel=\"first\"")]);
    let answer = Mirror::of(&service).get(&service.index(), &[]);
    let seen = format!("{:?} {}", answer.headers, String::from_utf8_lossy(&answer.body));
    assert!(answer.status == 200 && !seen.contains(SIGNED), "{seen}");
}
