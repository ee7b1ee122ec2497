//! `npm search` at a mirror with own packages.
use serde_json::{Value, json};

use super::packing::{npm_document, tar_gz_of};
use super::site::{Site, TOKENS};
use super::uploads::send;
use crate::origins::{Origin, Reply};

fn publish(site: &Site, name: &str, version: &str, tag: &str, description: &str) {
    let manifest = json!({ "name": name, "version": version, "description": description, "keywords": ["Forms"] });
    let archive = tar_gz_of(&[("package/package.json", manifest.to_string().as_bytes())]);
    let body = npm_document(name, version, tag, &archive).to_string();
    assert_eq!(send(site, &format!("PUT /npm/{name}"), "writer", &[], body.as_bytes()).status, 200);
}

fn found(site: &Site, login: &str, query: &str) -> Vec<String> {
    let page = site.get_as(login, &format!("/npm/-/v1/search?{query}")).json();
    let name = |result: &Value| {
        let [name, version] = ["name", "version"].map(|it| result["package"][it].as_str().unwrap());
        format!("{name}@{version}")
    };
    page["objects"].as_array().unwrap().iter().map(name).collect()
}

#[test]
fn a_search_finds_the_readable_own_packages_before_those_of_the_service() {
    let service = Origin::answering(|asked| {
        let results = ["@acme/ui", "@acme/other", "public"]
            .map(|name| json!({ "package": { "name": name, "version": "9.0.0" } }));
        if asked.target.contains("text=acme") {
            Reply::ok(json!({ "objects": results, "total": 2 }).to_string())
        } else {
            Reply::status(503)
        }
    });
    let site = Site::in_front_of(service, &TOKENS.replace("/secret/", "/npm/@acme/secret"));
    publish(&site, "@acme/ui", "1.0.0", "latest", "Buttons and fields");
    publish(&site, "@acme/ui", "2.0.0", "next", "Other text");
    publish(&site, "@acme/secret", "1.0.0", "latest", "Buttons too");
    let [secret, ui, public] = ["@acme/secret@1.0.0", "@acme/ui@1.0.0", "public@9.0.0"];
    for (login, query, expected) in [
        ("reader", "text=acme", &[secret, ui, public][..]),
        ("", "text=acme", &[ui, public]),
        ("narrow", "text=acme", &[ui, public]),
        ("reader", "text=acme&size=1", &[secret]),
        ("reader", "text=acme&size=2&from=1", &[ui, public]),
        ("reader", "text=BUTTONS+fields", &[ui]),
        ("", "text=scope%3Aacme%20keywords:forms", &[ui]),
        ("reader", "text=other", &[]),
    ] {
        assert_eq!(found(&site, login, query), expected, "{login} {query}");
    }
    let asked = site.service.lines().concat();
    assert!(asked.contains("text=acme&size=1&from=0") && !asked.contains("size=0"), "{asked}");
    site.edit_settings(|it| {
        it.replace("/npm/@acme/secret", "/").replace("/pypi/packages/acme_ui-", "/npm/@acme/ui")
    });
    assert_eq!(found(&site, "narrow", "text=acme"), [ui]);
    assert_eq!(site.get("/npm/-/v1/search?text=acme").status, 401);
    assert_eq!(site.service.lines().concat(), asked);
    site.edit_settings(|it| it.replace("own_names = ['@acme/*']", "deny = ['@acme/secret']"));
    assert_eq!(found(&site, "reader", "text=buttons"), [ui]);
}
