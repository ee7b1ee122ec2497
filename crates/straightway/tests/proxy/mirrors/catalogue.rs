//! `/api/catalogue`: names with their versions, and the card and the holds of one version.
use std::fs;

use serde_json::{Value, json};
use straightway_testing::http::Client;

use crate::origins::Reply;
use crate::origins::publisher::Publisher;
use crate::origins::site::{Site, wait_until_idle};

const CARD: &[u8] = b"---\nlicense: mit\npipeline_tag: fill-mask\n---\n";

fn ask(site: &Site, rest: &str, headers: &[(&str, &str)]) -> Value {
    let mut admin = Client::connect(site.node.admin).unwrap();
    let answer = admin.request("GET", &format!("/api/catalogue{rest}"), headers, None).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

#[test]
fn a_page_of_the_catalogue_has_all_versions_of_its_names() {
    let hub = Publisher::start();
    let site = Site::connected(&hub.routes());
    for (name, body) in [("org/a", b"1"), ("org/b", b"2"), ("org/b", b"3")] {
        let commit = hub.push_model(name, &[("file", body)]);
        assert_eq!(site.get(&format!("/huggingface/{name}/resolve/{commit}/file")).status, 200);
    }
    wait_until_idle(&site.node);
    for query in ["?offset=1&limit=1", "?sort=size&limit=1", "?search=G/B"] {
        let page = ask(&site, query, &[]);
        assert_eq!(page["names"].as_array().unwrap().len(), 1, "{page}");
        assert_eq!(page["names"][0]["name"], "huggingface:org/b");
        assert_eq!(page["names"][0]["versions"], 2);
    }
    let images = ask(&site, "?kind=docker", &[]);
    assert_eq!(images["total"], 0);
    assert_eq!(images["kinds"], json!({ "docker": 0, "huggingface": 2 }));
}

#[test]
fn a_card_comes_from_what_is_stored_and_only_for_its_readers() {
    let hub = Publisher::start();
    for name in ["org/pulled", "org/kept", "org/login", "closed/model"] {
        hub.push_model(name, &[("README.md", CARD)]);
    }
    hub.push_model("org/described", &[("file", b"1")]);
    hub.intercept(|asked| {
        if asked.target.ends_with("/org/described/revision/main") {
            return Some(Reply::ok(r#"{"pipeline_tag": "fill-mask", "tags": ["license:mit"]}"#));
        }
        let is_refused = asked.target.contains("/login") && asked.field("authorization").is_none();
        is_refused.then(|| Reply::status(401))
    });
    let mut site = Site::connected(&hub.routes());
    for path in [
        "org/pulled/resolve/main/README.md",
        "closed/model/resolve/main/README.md",
        "org/described/resolve/main/file",
        "api/models/org/described/revision/main",
    ] {
        assert_eq!(site.get(&format!("/huggingface/{path}")).status, 200, "{path}");
    }
    let path = "/huggingface/org/login/resolve/main/README.md";
    let login = [("Authorization", "Bearer hf_alice")];
    assert_eq!(site.node.client().request("GET", path, &login, None).unwrap().status, 200);
    site.warm("huggingface:org/kept", &["--keep", "forever"]);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("README.md"), CARD).unwrap();
    site.run(&["import", folder.path().to_str().unwrap(), "--as", "huggingface:org/folder"]);

    let token = folder.path().join("admin.token");
    fs::write(&token, "s3cret").unwrap();
    site.edit_settings(|routes| {
        format!("token_file = '{}'\nprivate = ['/huggingface/closed/']\n{routes}", token.display())
    });
    site.go_offline();
    let card = json!({ "license": "mit", "task": "fill-mask", "library": null });
    for name in ["org/pulled", "org/described", "org/kept", "org/folder"] {
        let details = ask(&site, &format!("/version?name=huggingface:{name}"), &[]);
        assert_eq!(details["card"], card, "{name}: {details}");
    }
    for name in ["org/login", "closed/model"] {
        let query = format!("/version?name=huggingface:{name}");
        let details = ask(&site, &query, &[]);
        assert!(details["card"].is_null() && details["card_needs_token"] == true, "{details}");
        assert_eq!(ask(&site, &query, &[("Authorization", "Bearer s3cret")])["card"], card);
    }
    let kept = ask(&site, "/version?name=huggingface:org/kept&host=cache.example:81", &[]);
    assert_eq!(kept["holds"][0]["kind"], "name");
    assert_eq!(kept["mirror"]["url"], "http://cache.example:81/huggingface");
}
