//! Login pages, hosts in paths and unusual refusals open nothing to a client, and take nothing from others.
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, Mirror, login};
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::{ANN, EVE, Service};
use crate::origins::{Origin, Reply};

const ZIP: &str = "/demo/@v/v1.0.0.zip";
const SIZE: [&str; 2] = ["--size", "64MiB"];

fn page(text: String) -> Reply {
    Reply::ok(text).with("content-type: text/html")
}

fn login_page() -> Reply {
    page("log in".to_owned()).with("etag: \"page\"")
}

#[test]
fn a_login_page_gives_no_right_to_a_blob() {
    let service = Service::private(Kind::Docker, b"layer");
    let mirror = Mirror::of(&service);
    mirror.check(&service.path(0), &[&login(ANN)], b"layer");
    let elsewhere = service.path(0).replace("/org/demo/", "/eve/own/");
    service.origin.answers(&elsewhere, [login_page()]);
    for fields in [&[][..], &[login(EVE).as_str()]] {
        let answer = mirror.try_get(&elsewhere, fields);
        assert!(!answer.is_ok_and(|answer| answer.body == b"layer"), "{fields:?}");
    }
}

#[test]
fn a_host_in_the_path_does_not_reach_the_responses_of_another_route() {
    let service = Service::start(Kind::Go, b"zip");
    service.files.decides(ZIP, |asked| match asked.field("x-key") {
        Some(_) => Reply::ok("secret").with("cache-control: max-age=600"),
        None => Reply::status(403),
    });
    let routes = format!(
        "{}[[route]]\npath = '/demo/'\norigin = '{}'\nrequest_headers = {{ x-key = '1' }}\n",
        service.route(),
        service.files.url()
    );
    let mirror = Mirror::start(&routes, &SIZE);
    mirror.check(ZIP, &[], b"secret");
    wait_until("the file is stored", || !mirror.keys().is_empty());
    assert_eq!(mirror.get(&format!("/go/-/{}{ZIP}", service.files.address), &[]).status, 403);
}

#[test]
fn the_credentials_of_a_route_stay_below_the_path_of_its_origin() {
    let origin = Origin::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "t0ken").unwrap();
    origin.otherwise(|_| Reply::ok("zip"));
    let host = origin.address;
    let file = file.path().display();
    let route = format!(
        "[[route]]\nmirror = 'go'\norigin = 'http://{host}/open'\nallow_hosts = ['{host}']\ncredentials_file = '{file}'"
    );
    let mirror = Mirror::start(&route, &SIZE);
    mirror.check(&format!("/go{ZIP}"), &[], b"zip");
    assert_eq!(mirror.get(&format!("/go/-/{host}/closed{ZIP}"), &[]).status, 404);
    assert_eq!(origin.lines(), [format!("GET /open{ZIP}")]);
}

/// Checks that a user who has read a file loses it by this refusal, and does not get it back in an outage.
#[track_caller]
fn check_access_ends(mirror: &Mirror, path: &str, origin: &mut Origin, refuse: impl Fn(&Origin)) {
    let user = login(ANN);
    for _ in 0..2 {
        mirror.check(path, &[&user], b"file");
    }
    refuse(origin);
    assert_ne!(mirror.get(path, &[&user]).status, 200, "after the refusal");
    origin.stop();
    assert_ne!(mirror.get(path, &[&user]).status, 200, "in the outage");
}

#[test]
fn a_missing_link_ends_the_access() {
    let mut origin = Origin::start();
    let host = origin.address;
    let wheel = "/files/demo-1.0.0-py3-none-any.whl";
    let link = format!("<a href=\"{wheel}#sha256={}\">demo</a>", sha256(b"file"));
    origin.answers("/own/simple/demo/", [page(link)]);
    origin.decides(wheel, |asked| match asked.field("authorization") {
        Some(_) => Reply::ok("file").with("etag: \"1\""),
        None => Reply::status(401),
    });
    let route =
        format!("[[route]]\nmirror = 'pypi'\norigin = 'http://{host}/own/simple/'\n{ALWAYS_ASKS}");
    let mirror = Mirror::start(&route, &SIZE);
    check_access_ends(&mirror, &format!("/pypi/-/{host}{wheel}"), &mut origin, |origin| {
        origin.answers("/own/simple/demo/", [page("<p>no files</p>".to_owned())]);
    });
}

#[test]
fn a_redirect_to_a_login_ends_the_access() {
    let mut service = Service::private(Kind::Go, b"file");
    let other = Origin::start();
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let path = service.path(0);
    let location = format!("location: https://{}/login", other.address);
    check_access_ends(&mirror, &path, &mut service.origin, |origin| {
        origin.answers(ZIP, [Reply::status(302).with(location.clone())]);
    });
}

#[test]
fn the_origin_never_sees_the_user_agent_of_a_client() {
    let service = Service::start(Kind::Go, b"zip");
    Mirror::of(&service).text(&service.index(), &["user-agent: banned"]);
    let asked = service.origin.asked(service.kind.index());
    let agent = asked[0].field("user-agent").unwrap();
    assert!(agent.starts_with("straightway/"), "{agent}");
}

#[test]
fn a_404_for_strangers_does_not_answer_a_user_in_an_outage() {
    let service = Service::start(Kind::PyPiOneHost, b"wheel");
    service.origin.decides(service.kind.index(), |asked| {
        Reply::status(if asked.field("authorization").is_some() { 503 } else { 404 })
    });
    let mirror = Mirror::of(&service);
    assert_eq!(mirror.get(&service.index(), &[]).status, 404);
    wait_until("the 404 is stored", || !mirror.keys().is_empty());
    assert_eq!(mirror.get(&service.index(), &[&login(ANN)]).status, 503);
}

#[test]
fn a_private_registry_asks_for_the_token_of_the_node_as_a_password() {
    let service = Service::start(Kind::Docker, b"layer");
    let file = tempfile::NamedTempFile::new().unwrap();
    // The password in `ANN`.
    std::fs::write(&file, "a").unwrap();
    let file = file.path().display();
    let route = service.route();
    let text = format!("private = ['/v2/']\n[[token]]\nfile = '{file}'\naccess = 'read'\n{route}");
    let mirror = Mirror::start(&text, &SIZE);
    let refused = mirror.get("/v2/", &[]);
    let challenges = refused.headers.iter().filter(|(name, _)| name == "www-authenticate");
    let challenges: Vec<_> = challenges.map(|(_, value)| value.as_str()).collect();
    assert_eq!((refused.status, challenges), (401, vec!["Basic realm=\"straightway\""]));
    mirror.check(&service.path(0), &[&login(ANN)], b"layer");
    assert!(service.state().tokens.values().all(Option::is_none), "the origin got the token");
}

#[test]
fn a_private_path_needs_its_token_under_every_name() {
    let origin = Origin::start();
    let backup = Origin::start();
    let other = Origin::start();
    for server in [&origin, &other] {
        server.otherwise(|_| Reply::ok("{}").with("content-type: application/json"));
    }
    let [url, second, third] = [&origin, &backup, &other].map(Origin::url);
    let [host, backup, other] = [&url, &second, &third].map(|url| url.replace("http://", ""));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a").unwrap();
    let private = format!(
        "['/huggingface/corp/', '/npm/@corp', '/v2/corp/', '/v2/{host}/own/', '/v2/{other}/far/']"
    );
    let text = format!(
        "private = {private}\n[[token]]\nfile = '{}'\naccess = 'read'\npath = '/npm/@corp'\n\
         [[route]]\nmirror = 'npm'\norigin = ['{url}', '{second}']\n\
         [[route]]\nmirror = 'huggingface'\norigin = '{url}'\n\
         [[route]]\nmirror = 'docker'\norigin = '{url}'\nallow_hosts = ['{third}']\n",
        file.path().display()
    );
    let mirror = Mirror::start(&text, &SIZE);
    let by_host = format!("/npm/-/{host}/@corp/app");
    assert_eq!(mirror.get(&by_host, &[&login(ANN)]).status, 200);
    for target in [
        by_host,
        format!("/npm/-/{backup}/%40corp%2fapp"),
        format!("/npm/-/{}/@corp/app", host.replace(':', "%3A")),
        format!("/v2/{host}/corp/app/tags/list"),
        "/v2/Docker.IO/corp/app/tags/list".to_owned(),
        "/v2/own/app/tags/list".to_owned(),
        "/huggingface/api/models/corp/app/tree/main".to_owned(),
        format!("/v2/far/app/tags/list?ns={other}"),
    ] {
        for method in ["GET", "HEAD"] {
            assert_eq!(mirror.request(method, &target, &[]).status, 401, "{method} {target}");
        }
    }
    assert_eq!(mirror.get(&format!("/v2/{host}/corp/app/tags/list"), &[&login(ANN)]).status, 403);
    assert_eq!(mirror.get(&format!("/v2/{other}/corp/app/tags/list"), &[]).status, 200);
}

#[test]
fn uploads_and_purges_are_judged_under_every_name() {
    let origin = Origin::start();
    let other = Origin::start();
    origin.otherwise(|_| Reply::status(202));
    let [url, second] = [&origin, &other].map(Origin::url);
    let [host, other] = [&url, &second].map(|url| url.replace("http://", ""));
    let files = ["reader", "writer"].map(|secret| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, secret).unwrap();
        file
    });
    let [reader, writer] = files.each_ref().map(|file| file.path().display());
    let text = format!(
        "private = ['/npm/-/{host}/@corp']\n\
         [[token]]\nfile = '{reader}'\naccess = 'read'\n\
         [[token]]\nfile = '{writer}'\naccess = 'write'\npath = '/v2/own/'\n\
         [[token]]\nfile = '{writer}'\naccess = 'write'\npath = '/npm/@corp'\n\
         [[route]]\nmirror = 'npm'\norigin = '{url}'\n\
         [[route]]\nmirror = 'docker'\norigin = '{url}'\nallow_hosts = ['{second}']\n"
    );
    let mirror = Mirror::start(&text, &SIZE);
    let reader = ["authorization: Bearer reader"];
    let writer = ["authorization: Bearer writer"];
    let upload = "/npm/@corp%2fapp";
    let manifest = "/v2/own/app/manifests/v1";
    let elsewhere = format!("{manifest}?ns={other}");
    let typed = ["authorization: Bearer writer", "straightway-command: name"];
    for (method, target, fields, status) in [
        ("PUT", upload, &[][..], 401),
        ("GET", "/npm/@corp/app?write=true", &[], 401),
        ("PUT", upload, &reader, 403),
        ("PURGE", &elsewhere, &writer, 403),
        ("DELETE", &elsewhere.replace('?', "%3F"), &typed, 403),
        ("PUT", upload, &writer, 202),
        ("PURGE", manifest, &writer, 200),
    ] {
        assert_eq!(mirror.request(method, target, fields).status, status, "{method} {target}");
    }
}

#[test]
fn an_odd_spelling_does_not_decide_what_other_clients_get() {
    let origin = Origin::answering(|asked| match asked.target.as_str() {
        "/simple/my-app/" => page("own".to_owned()),
        _ => page("foreign".to_owned()),
    });
    for odd in ["/pypi/simple/My_App/", "/pypi/simple/%6dy-app/"] {
        let route = format!("[[route]]\nmirror = 'pypi'\norigin = '{}/simple/'\n", origin.url());
        let mirror = Mirror::start(&route, &SIZE);
        mirror.get(odd, &[]);
        assert_eq!(mirror.text("/pypi/simple/my-app/", &[]), "own", "after {odd}");
    }
}
