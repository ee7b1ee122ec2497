//! Uploads on the data listener.
use std::io::Write as _;

use straightway_testing::http::{Answer, Client};

use super::archives::{tarball, wheel};
use super::packing::{FORM_TYPE, form_of, npm_document};
use super::site::{Site, TOKENS};
use crate::support::pattern;

pub(super) fn form(name: &str, version: &str, content: &[u8]) -> Vec<u8> {
    let (file_name, archive) = wheel(name, version, "py3-none-any", content);
    form_of(&[(":action", "file_upload"), ("name", name)], (&file_name, &archive), &[])
}

pub(super) fn document(name: &str, version: &str, tag: &str, content: &[u8]) -> Vec<u8> {
    npm_document(name, version, tag, &tarball(name, version, content).1).to_string().into_bytes()
}

/// Sends a `request` such as `PUT /path`, with the bearer token `login` unless that is empty.
pub(super) fn send(
    site: &Site,
    request: &str,
    login: &str,
    more: &[(&str, &str)],
    body: &[u8],
) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let bearer = format!("Bearer {login}");
    let mut headers = more.to_vec();
    headers.extend((!login.is_empty()).then_some(("authorization", &*bearer)));
    site.node.client().request(method, path, &headers, Some(body)).unwrap()
}

pub(super) fn post(site: &Site, path: &str, login: &str, body: &[u8]) -> Answer {
    send(site, &format!("POST {path}"), login, &[("content-type", FORM_TYPE)], body)
}

#[track_caller]
pub(super) fn assert_refused(answer: &Answer, status: u16, reason: &str) {
    let error = answer.json()["error"].to_string();
    assert!(answer.status == status && error.contains(reason), "{}: {error}", answer.status);
}

#[test]
fn a_wheel_is_published_at_each_usual_url_and_never_replaced() {
    let site = Site::start(TOKENS);
    let content = pattern(1, 3 << 20);
    for (version, path) in
        ["/", "", "/legacy/", "/legacy", "/simple/", "/simple"].iter().enumerate()
    {
        let body =
            form("acme-tools", &version.to_string(), if version == 0 { &content } else { b"" });
        let answer = post(&site, &format!("/pypi{path}"), "writer", &body);
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }
    assert_eq!(post(&site, "/pypi/", "writer", &form("acme-tools", "1", b"")).status, 200);
    let rebuilt = form("acme-tools", "0", b"other");
    assert_refused(&post(&site, "/pypi/", "writer", &rebuilt), 409, "already exists");
    let (name, archive) = wheel("acme-tools", "0", "py3-none-any", &content);
    assert!(site.get(&format!("/pypi/packages/{name}")).body == archive);
    let history = site.run(&["history"]).unwrap();
    assert!(history.contains("writer") && history.contains("127.0.0.1"), "{history}");
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn npm_publishes_and_cannot_unpublish() {
    let site = Site::start(TOKENS);
    let put =
        |path: &str, body: &[u8]| send(&site, &format!("PUT /npm/{path}"), "writer", &[], body);
    for (path, version, tag) in [
        ("@acme%2fui", "1.0.0", "latest"),
        ("%40acme%2Fui", "1.1.0", "latest"),
        ("@acme/ui/", "2.0.0", "next"),
    ] {
        let answer = put(path, &document("@acme/ui", version, tag, b""));
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }
    let tags = &site.get("/npm/@acme%2fui").json()["dist-tags"];
    assert!(tags["latest"] == "1.1.0" && tags["next"] == "2.0.0", "{tags}");
    let rebuilt = document("@acme/ui", "1.0.0", "latest", b"other");
    assert_refused(&put("@acme%2fui", &rebuilt), 409, "already exists");
    assert_refused(&put("@acme%2fother", &rebuilt), 400, "holds npm:@acme/ui@1.0.0");
    for request in [
        "PUT /npm/@acme%2fui",
        "PUT /npm/@acme%2fui/-rev/1",
        "DELETE /npm/@acme%2fui/-rev/1",
        "PUT /npm/-/package/@acme%2fui/dist-tags",
    ] {
        assert_refused(&send(&site, request, "writer", &[], b"{}"), 403, "straightway rm");
    }
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn rights_and_size_are_checked_before_the_body_arrives() {
    let site = Site::start(TOKENS);
    let page = ("origin", "https://page.example");
    for (method, path) in [("POST", "/pypi/"), ("PUT", "/npm/@acme%2fui")] {
        for (headers, len, status) in [
            (&[][..], "9", 401),
            (&[("authorization", "Bearer reader")], "9", 403),
            (&[("authorization", "Bearer writer"), page], "9", 403),
            (&[("authorization", "Bearer writer")], "99999999999", 413),
        ] {
            let mut client = site.node.client();
            let all = [headers, &[("content-type", FORM_TYPE), ("content-length", len)]].concat();
            client.send(method, path, &all, None).unwrap();
            let answer = client.answer(method).unwrap();
            assert_eq!(answer.status, status, "{path} {headers:?}");
            assert_eq!(answer.header("www-authenticate").is_some(), status == 401);
        }
    }
    assert_eq!(post(&site, "/pypi/", "narrow", &form("acme-ui", "1", b"")).status, 200);
    assert_refused(
        &post(&site, "/pypi/", "narrow", &form("acme-b", "1", b"")),
        403,
        "may not write",
    );
}

#[test]
fn without_tokens_any_client_but_a_web_page_may_publish() {
    let site = Site::start("");
    let body = form("acme-tools", "1", b"");
    let from_page = [("content-type", FORM_TYPE), ("origin", "https://page.example")];
    assert_refused(&send(&site, "POST /pypi/", "", &from_page, &body), 403, "--allow-origin");
    for login in ["", "unused"] {
        assert_eq!(post(&site, "/pypi/", login, &body).status, 200);
    }
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn only_a_readable_upload_of_another_name_goes_on_and_only_with_a_login_for_the_service() {
    let site = Site::start(TOKENS);
    let public = form("public", "1", &pattern(2, 1 << 20));
    let public_npm = document("public", "1.0.0", "latest", b"");
    let [reserved, other] =
        ["acme-tools", "public"].map(|name| wheel(name, "1", "py3-none-any", b""));
    for (login, body, status) in [
        ("writer", &public[..], 403),
        ("", &public, 401),
        ("mine", &public[..public.len() - 9], 400),
        ("mine", &form("Acme.Tools", "1", b""), 401),
        ("mine", &form_of(&[("name", "public")], (&reserved.0, &reserved.1), &[]), 401),
        ("mine", &form_of(&[], (&other.0, &other.1), &[("name", "acme_tools")]), 401),
    ] {
        assert_eq!(post(&site, "/pypi/", login, body).status, status, "{login}");
    }
    assert_refused(&send(&site, "PUT /npm/public", "writer", &[], &public_npm), 403, "own_names");
    assert_eq!(send(&site, "POST /pypi/", "mine", &[], &reserved.1).status, 403);
    assert_eq!(site.service.lines(), [""; 0]);

    assert_eq!(post(&site, "/pypi/legacy/", "mine", &public).status, 202);
    let asked = &site.service.asked("/python/legacy/")[0];
    assert!(asked.body == public && asked.field("authorization") == Some("Bearer mine"));
    for (request, login, body) in [
        ("PUT /npm/public", "mine", &public_npm[..]),
        ("PUT /npm/-/user/org.couchdb.user:me", "", b"{}"),
        ("POST /pypi/", "", b"<methodName>search</methodName>"),
        ("POST /plain/", "", &reserved.1),
    ] {
        assert_eq!(send(&site, request, login, &[], body).status, 202, "{request}");
    }
}

#[test]
fn an_own_name_is_not_uploaded_to_the_service_once_it_is_no_longer_reserved() {
    let site = Site::start(TOKENS);
    let put = |request, name, version| {
        send(&site, request, "writer", &[], &document(name, version, "latest", b"")).status
    };
    assert_eq!(post(&site, "/pypi/", "writer", &form("acme-tools", "1", b"")).status, 200);
    assert_eq!(put("PUT /npm/@acme%2fui", "@acme/ui", "1.0.0"), 200);
    let (file_name, archive) = wheel("public", "1", "py3-none-any", b"");
    let late_name = form_of(&[], (&file_name, &archive), &[("name", "Acme.Tools")]);
    for (old, new) in [("acme", "other"), ("own_names", "#")] {
        site.edit_settings(|settings| settings.replace(old, new));
        for login in ["writer", "mine"] {
            for path in ["/pypi/", "/pypi", "/pypi/legacy/"] {
                for body in [&form("ACME_tools", "2", b""), &late_name] {
                    let answer = post(&site, path, login, body);
                    assert!(answer.status == 403 && answer.text().contains("own_names"), "{path}");
                }
            }
        }
        assert_eq!(put("PUT /npm/@acme%2fui", "@acme/ui", "2.0.0"), 403);
        assert_eq!(put("PUT /npm/@ACME%2fui", "@ACME/ui", "2.0.0"), 403);
        assert_eq!(put("POST /npm/-/stage/package/@acme%2fui", "@acme/ui", "2.0.0"), 403);
        assert_eq!(site.service.lines(), [""; 0]);
    }
    let public = form("public", "1", b"");
    for login in ["", "writer", "mine"] {
        assert_eq!(post(&site, "/pypi/legacy/", login, &public).status, 202);
    }
    assert!(site.service.asked("/python/legacy/").iter().all(|asked| asked.body == public));
    assert_eq!(put("PUT /npm/public", "public", "1.0.0"), 202);
    for request in ["POST /plain/", "POST /pypi/other"] {
        assert_eq!(send(&site, request, "", &[], b"no form").status, 202);
    }
}

#[test]
fn an_index_without_own_versions_passes_on_any_form() {
    let site = Site::start(TOKENS);
    let document = document("@acme/ui", "1.0.0", "latest", b"");
    assert_eq!(send(&site, "PUT /npm/@acme%2fui", "writer", &[], &document).status, 200);
    site.edit_settings(|settings| settings.replace("own_names", "#"));
    assert_eq!(post(&site, "/pypi/legacy/", "mine", b"no upload of a wheel").status, 202);
}

/// Sends the head of a form with `len` bytes. Returns once the node has begun to read it.
fn begin_form(site: &Site, len: usize) -> Client {
    let mut client = site.node.client();
    let len = len.to_string();
    let headers =
        [("content-type", FORM_TYPE), ("content-length", &len), ("expect", "100-continue")];
    client.send("POST", "/pypi/", &headers, None).unwrap();
    assert_eq!(client.answer("POST").unwrap().status, 100);
    client
}

#[test]
fn slow_uploads_hold_up_no_small_one() {
    let site = Site::start("");
    let lens = [[2 << 20; 32], [1000; 32]].concat();
    let _slow: Vec<_> = lens.into_iter().map(|len| begin_form(&site, len)).collect();
    assert_eq!(post(&site, "/pypi/", "", &form("acme-tools", "1", b"")).status, 200);
}

#[test]
fn an_upload_that_cannot_fit_is_refused_at_its_beginning_unless_it_may_be_a_repeat() {
    let site = Site::start("");
    let [first, longer, other] = [("acme-tools", 36), ("acme-tools", 46), ("acme-other", 36)]
        .map(|(name, mib)| form(name, &mib.to_string(), &pattern(1, mib << 20)));
    for _ in 0..2 {
        assert_eq!(post(&site, "/pypi/", "", &first).status, 200);
    }
    for body in [longer, other] {
        let mut client = begin_form(&site, body.len());
        client.stream.get_mut().write_all(&body[..1 << 20]).unwrap();
        assert_refused(&client.answer("POST").unwrap(), 507, "prune");
    }
    let mut client = site.node.client();
    client.send("PUT", "/npm/@acme%2fui", &[("content-length", "100000000")], None).unwrap();
    assert_refused(&client.answer("PUT").unwrap(), 507, "prune");
    assert_eq!(
        post(&site, "/pypi/", "mine", &form("public", "1", &pattern(1, 40 << 20))).status,
        202
    );
}

#[test]
fn a_token_for_one_project_publishes_it_at_a_private_mirror_and_gets_nothing_else() {
    let site = Site::start(&TOKENS.replace("/secret/", "/"));
    assert_eq!(post(&site, "/pypi/", "narrow", &form("acme-ui", "1", b"")).status, 200);
    for (path, login, name, status) in [
        ("/pypi/", "narrow", "acme-b", 403),
        ("/pypi/", "narrow", "public", 403),
        ("/plain/", "narrow", "public", 403),
        ("/pypi/", "reader", "acme-ui", 403),
        ("/pypi/", "mine", "public", 401),
    ] {
        assert_eq!(
            post(&site, path, login, &form(name, "2", b"")).status,
            status,
            "{login} {name}"
        );
    }
    let search = send(&site, "POST /pypi/", "narrow", &[], b"<methodName>search</methodName>");
    assert_eq!(search.status, 403);
    assert_eq!(site.service.lines(), [""; 0]);
}
