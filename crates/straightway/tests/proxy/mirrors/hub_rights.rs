//! What the node has learned about a hub's repository opens no gated file.
use serde_json::json;

use super::costs::{LONG_TTL, mirror_of, office_of};
use super::node::{ALWAYS_ASKS, Mirror};
use crate::origins::Reply;
use crate::origins::public_hub::{PublicHub, commit_id};
use crate::origins::pulls::Puller;
use crate::origins::site::Site;
use crate::process::Client;

const ANN: [&str; 1] = ["authorization: Bearer ann"];
const BOB: [&str; 1] = ["authorization: Bearer bob"];

fn gated_hub() -> PublicHub {
    let hub = PublicHub::start();
    hub.push(
        "m",
        ["README.md", "a.bin", "b.bin", "config.json"].map(|file| (file.to_owned(), file.into())),
    );
    admit(&hub, Some(&["ann", "bob"]));
    hub
}

fn admit(hub: &PublicHub, readers: Option<&[&'static str]>) {
    hub.edit("m", |model| model.readers = readers.map(<[_]>::to_vec));
}

fn path(file: &str) -> String {
    format!("/huggingface/org/m/resolve/{}/{file}", commit_id(0))
}

#[test]
fn the_right_of_a_routes_login_ends_with_a_reload() {
    let hub = gated_hub();
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "bob").unwrap();
    let route = hub.route("huggingface") + LONG_TTL;
    let mirror = Mirror::start(
        &format!("{route}credentials_file = '{}'\n", token.path().display()),
        &["--size", "64MiB"],
    );
    mirror.text(&path("a.bin"), &ANN);
    mirror.reload(&route);
    mirror.text(&path("b.bin"), &ANN);
    assert_eq!(mirror.get(&path("b.bin"), &[]).status, 401);
}

#[test]
fn a_refusal_ends_the_proof_that_a_model_is_public() {
    let hub = gated_hub();
    let mirror = mirror_of(&hub, "huggingface");
    admit(&hub, None);
    mirror.text(&path("a.bin"), &ANN);
    admit(&hub, Some(&["ann"]));
    let statuses = [&[][..], &ANN, &[]].map(|fields| mirror.get(&path("b.bin"), fields).status);
    assert_eq!(statuses, [401, 200, 401]);
}

#[test]
fn a_centres_list_opens_no_file_at_its_office() {
    let hub = gated_hub();
    let centre = mirror_of(&hub, "huggingface");
    let office = office_of(&centre);
    centre.text(&path("README.md"), &[]);
    office.text(&path("config.json"), &ANN);
    hub.state().is_down = true;
    assert_eq!(office.get(&path("config.json"), &[]).status, 503);
}

#[test]
fn the_renewal_of_one_login_shows_that_another_has_lost_a_kept_model() {
    for bobs_name in ["/m/", "/M/"] {
        lose_kept_model(&path("a.bin").replace("/m/", bobs_name));
    }
}

fn lose_kept_model(bobs_file: &str) {
    let hub = gated_hub();
    let mirror = mirror_of(&hub, "huggingface");
    let file = path("a.bin");
    mirror.text(&file, &ANN);
    mirror.text(bobs_file, &BOB);
    let keep = json!({ "host": "node.example", "keeps": [{ "name": file, "forever": true, "files": [{ "path": file }] }] }).to_string();
    let mut admin = Client::connect(mirror.node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/keeps", &[], Some(keep.as_bytes())).unwrap().status,
        200
    );
    hub.edit("m", |model| model.is_hidden = true);
    admit(&hub, Some(&["bob"]));
    mirror.expire("");
    let requests = [(&*file, ANN), (bobs_file, BOB), (&*file, ANN)];
    assert_eq!(requests.map(|(file, login)| mirror.get(file, &login).status), [200, 200, 404]);
}

#[test]
fn a_gateways_page_revokes_a_kept_commit_although_its_etag_looks_like_a_digest() {
    let hub = gated_hub();
    let site = Site::connected(&(hub.route("huggingface") + ALWAYS_ASKS));
    let mut keep = site.command(&["warm", "--keep", "forever", "huggingface:org/m"]);
    assert!(keep.env("HF_TOKEN", "ann").output().unwrap().status.success());
    let gets_file = || {
        let answer = Puller { login: Some("Bearer ann"), ..site.client() }.get(&path("a.bin"));
        answer.is_ok_and(|answer| answer.body == b"a.bin")
    };
    assert!(gets_file());
    hub.origin.otherwise(|_| {
        let page = Reply::ok("<h1>Sign in</h1>").with("content-type: text/html");
        page.with(format!("etag: \"{}\"", "a".repeat(64)))
    });
    assert!(!gets_file());
}

#[test]
fn a_revocation_reaches_the_end_of_a_long_repository() {
    let hub = gated_hub();
    let mirror = mirror_of(&hub, "huggingface");
    let mut client = mirror.node.client();
    for number in 0..1100 {
        client
            .request("HEAD", &path(&number.to_string()), &[("authorization", "Bearer bob")], None)
            .unwrap();
    }
    mirror.text(&path("a.bin"), &ANN);
    mirror.text(&path("a.bin"), &ANN);
    admit(&hub, Some(&["bob"]));
    assert_eq!(["b.bin", "a.bin"].map(|file| mirror.get(&path(file), &ANN).status), [403; 2]);
}

#[test]
fn a_revocation_covers_each_capitalization_and_no_other_repository_or_login() {
    const REVOKED: [&str; 4] = ["A-BC", "A-bC", "a-Bc", "a-bc"];
    // These sort before, between and after them.
    const OTHERS: [&str; 6] = ["A-B", "A-BCD", "A-bD", "Z", "a-a", "b"];
    let hub = PublicHub::start();
    let mirror = mirror_of(&hub, "huggingface");
    let file = |name: &str| format!("/huggingface/org/{name}/resolve/main/a.bin");
    let description = |name: &str| format!("/api/models/org/{name}/refs");
    let statuses = |name: &str, login: [&str; 1]| {
        [file(name), format!("/huggingface{}", description(name))]
            .map(|path| mirror.get(&path, &login).status)
    };
    for name in OTHERS.into_iter().chain(["a-bc"]).map(str::to_lowercase) {
        hub.push(&name, [("a.bin".to_owned(), "secret".into())]);
        hub.edit(&name, |model| model.readers = Some(vec!["ann", "bob"]));
    }
    for name in REVOKED.into_iter().chain(OTHERS) {
        hub.origin.decides(&description(name), |asked| {
            asked.field("authorization").map_or(Reply::status(401), |_| Reply::ok("{}"))
        });
        assert_eq!([ANN, BOB].map(|login| statuses(name, login)), [[200; 2]; 2]);
        hub.origin.decides(&description(name), |_| Reply::status(503));
    }
    hub.origin.otherwise(|_| Reply::status(401).with("x-error-code: RepoNotFound"));
    assert_eq!(mirror.get(&file("a-bC"), &ANN).status, 401);
    hub.origin.otherwise(|_| Reply::status(503));
    assert_eq!(REVOKED.map(|name| statuses(name, ANN)), [[503; 2]; 4]);
    assert_eq!(REVOKED.map(|name| statuses(name, BOB)), [[200; 2]; 4]);
    assert_eq!(OTHERS.map(|name| statuses(name, ANN)), [[200; 2]; 6]);
}
