//! The fields that a service shows to one login stay out of the records of public artifacts.
use serde_json::json;

use crate::origins::publisher::Publisher;
use crate::origins::pulls::Puller;
use crate::origins::site::Site;
use crate::origins::{Asked, Origin, Reply};

fn get_as(site: &Site, login: &'static str, path: &str) {
    let client = Puller { login: Some(login), ..site.client() };
    assert_eq!(client.get(path).unwrap().status, 200);
}

fn exported(site: &Site, name: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(site.export(&[name])).unwrap()).into_owned()
}

#[test]
fn a_package_has_the_anonymous_fields_or_those_of_one_login() {
    let public = |asked: &Asked| {
        let tarball = format!("http://{}/demo/-/demo-1.0.0.tgz", asked.field("host").unwrap());
        let reader = asked.field("authorization").unwrap_or("anonymous");
        let entry = json!({ "dist": { "tarball": tarball }, reader: 1 });
        match asked.target.as_str() {
            "/demo" => Reply::ok(json!({ "versions": { "1.0.0": entry } }).to_string())
                .with("content-type: application/json"),
            "/demo/-/demo-1.0.0.tgz" => Reply::ok("file").with("etag: \"1\""),
            _ => Reply::status(404),
        }
    };
    let registry = Origin::answering(move |asked| {
        asked.field("authorization").map_or_else(|| Reply::status(401), |_| public(asked))
    });
    let site =
        Site::connected(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url()));
    for login in ["Bearer ann", "Bearer bob"] {
        get_as(&site, login, "/npm/demo");
        get_as(&site, login, "/npm/demo/-/demo-1.0.0.tgz");
    }
    assert_eq!(exported(&site, "npm:").matches("Bearer").count(), 1);
    registry.otherwise(public);
    site.get("/npm/demo");
    let bundle = exported(&site, "npm:");
    assert!(bundle.contains("anonymous") && !bundle.contains("Bearer"));
}

#[test]
fn a_public_model_lacks_what_its_owner_has_read_at_another_path() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/demo", &[("file", b"1")]);
    hub.intercept(move |asked| {
        asked.field("authorization").map(|_| {
            Reply::ok(json!({ "sha": commit, "resourceGroup": "x".repeat(1000) }).to_string())
        })
    });
    let site = Site::connected(&hub.routes());
    site.warm("huggingface:org/demo", &[]);
    get_as(&site, "Bearer ann", "/huggingface/api/models/org/demo");
    assert!(!exported(&site, "huggingface:").contains("resourceGroup"));
}
