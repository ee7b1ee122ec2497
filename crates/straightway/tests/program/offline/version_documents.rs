//! npm's `NAME/TAG` and `NAME/VERSION` on a node that is without its service.
use serde_json::{Value, json};

use super::{KEEP, start};
use crate::origins::releases::Source;
use crate::origins::site::{Site, wait_until_idle};
use crate::origins::{Origin, Reply};

fn entry_on_page(site: &Site, package: &str, version: &str) -> Value {
    let entry = site.get(&format!("/npm/{package}")).json()["versions"][version].take();
    assert!(entry.is_object(), "{package}@{version}");
    entry
}

#[test]
fn in_an_outage_they_repeat_the_entries_of_the_last_page() {
    let (services, site) = start();
    site.warm(&services.publish(Source::Npm, "demo").artifact(), KEEP);
    services.publish(Source::Npm, "demo");
    services.publish(Source::Npm, "demo");
    let entries = ["1.0.1", "1.0.2"].map(|version| entry_on_page(&site, "demo", version));
    wait_until_idle(&site.node);
    services.fail(503);
    assert_eq!(["1.0.1", "latest"].map(|it| site.get(&format!("/npm/demo/{it}")).json()), entries);
    for unlisted in ["/npm/demo/next", "/npm/demo/2.0.0", "/npm/other/latest"] {
        assert!(site.get(unlisted).status >= 500, "{unlisted}");
    }
}

#[test]
fn offline_the_tag_leads_to_a_version_whose_file_is_stored() {
    let (services, mut site) = start();
    site.serves(&services.publish(Source::Npm, "demo"));
    services.publish(Source::Npm, "demo");
    entry_on_page(&site, "demo", "1.0.1");
    site.go_offline();
    assert_eq!(site.get("/npm/demo/latest").json(), entry_on_page(&site, "demo", "1.0.0"));
}

#[test]
fn a_denied_version_gives_its_tag_to_an_older_one() {
    let (services, site) = start();
    services.publish(Source::Npm, "demo");
    services.publish(Source::Npm, "demo");
    entry_on_page(&site, "demo", "1.0.1");
    site.edit_settings(|text| {
        let line = text.lines().find(|line| line.starts_with("mirror") && line.contains("npm"));
        text.replace(line.unwrap(), "mirror = 'npm'\ndeny = ['demo@1.0.1']")
    });
    site.run(&["reload"]);
    services.fail(503);
    assert_eq!(site.get("/npm/demo/latest").json()["version"], "1.0.0");
    assert_eq!(site.get("/npm/demo/1.0.1").status, 403);
}

#[test]
fn the_page_of_one_login_answers_no_other() {
    let (services, site) = start();
    services.publish(Source::Npm, "demo");
    services.admit_only(&["Bearer ann"]);
    let status = |path, login| {
        let answer = site.node.client().request("GET", path, &[("authorization", login)], None);
        answer.unwrap().status
    };
    assert_eq!(status("/npm/demo", "Bearer ann"), 200);
    wait_until_idle(&site.node);
    services.fail(503);
    assert_eq!(status("/npm/demo/latest", "Bearer ann"), 200);
    assert!(status("/npm/demo/latest", "Bearer bob") >= 500);
    assert!(site.get("/npm/demo/latest").status >= 500);
}

#[test]
fn offline_a_stored_document_does_not_lead_past_the_page() {
    let registry = Origin::start();
    let entry = |version: &str| {
        let tarball = format!("{}/@a/b/-/b-{version}.tgz", registry.url());
        json!({ "name": "@a/b", "version": version, "dist": { "tarball": tarball } })
    };
    let versions = json!({ "1.0.0": entry("1.0.0"), "2.0.0": entry("2.0.0") });
    let page = json!({ "name": "@a/b", "versions": versions, "dist-tags": { "latest": "2.0.0" } });
    let latest = entry("2.0.0");
    registry.otherwise(move |asked| match asked.target.rsplit('/').next() {
        Some("b-1.0.0.tgz") => Reply::ok("tarball"),
        Some("latest") => Reply::ok(latest.to_string()).with("content-type: application/json"),
        _ => Reply::ok(page.to_string()).with("content-type: application/json"),
    });
    let mut site =
        Site::connected(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url()));
    for path in ["/npm/@a%2fb", "/npm/@a%2fb/latest", "/npm/@a/b/-/b-1.0.0.tgz"] {
        assert_eq!(site.get(path).status, 200, "{path}");
    }
    site.go_offline();
    for path in ["/npm/@a%2fb/latest", "/npm/@a/b/latest"] {
        assert_eq!(site.get(path).json()["version"], "1.0.0", "{path}");
    }
}
