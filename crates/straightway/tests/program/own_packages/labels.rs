//! The tags and deprecations of own npm packages.
use std::fs;

use serde_json::{Value, json};

use super::archives::tarball;
use super::site::{Site, TOKENS};
use super::uploads::{assert_refused, document, send};

const PAGE: &str = "/npm/@acme%2fui";
const TAGS: &str = "/npm/-/package/@acme%2fui/dist-tags";

fn publish(site: &Site, version: &str, tag: &str) {
    let answer =
        send(site, &format!("PUT {PAGE}"), "writer", &[], &document("@acme/ui", version, tag, b""));
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Points `tag` at `version`, or removes it if that is empty. Returns the status.
fn retag(site: &Site, login: &str, tag: &str, version: &str) -> u16 {
    let method = if version.is_empty() { "DELETE" } else { "PUT" };
    send(site, &format!("{method} {TAGS}/{tag}"), login, &[], json!(version).to_string().as_bytes())
        .status
}

fn deprecate(site: &Site, login: &str, version: &str, message: &str) -> u16 {
    let mut document = site.get(&format!("{PAGE}?write=true")).json();
    document["versions"][version]["deprecated"] = message.into();
    send(site, &format!("PUT {PAGE}"), login, &[], document.to_string().as_bytes()).status
}

/// The tags, on which the page and their own list agree.
#[track_caller]
fn tags(site: &Site) -> Value {
    let listed = site.get(TAGS).json();
    assert_eq!(site.get(PAGE).json()["dist-tags"], listed);
    listed
}

fn deprecation(site: &Site, version: &str) -> Value {
    site.get(PAGE).json()["versions"][version]["deprecated"].take()
}

/// Exports all that is kept, as an update if there is an `earlier` bundle. Returns the bundle's path.
fn export(site: &Site, name: &str, earlier: Option<&str>) -> String {
    let since = earlier.into_iter().flat_map(|bundle| ["--since", bundle]);
    site.run(&["export", "--kept", "-o", name].into_iter().chain(since).collect::<Vec<_>>())
        .unwrap();
    site.folder.path().join(name).to_str().unwrap().to_owned()
}

#[test]
fn a_tag_follows_the_last_upload_and_returns_after_a_removal() {
    let site = Site::start(TOKENS);
    publish(&site, "2.0.0", "latest");
    publish(&site, "1.1.1", "latest");
    let builds = ["0.0.0-b", "0.0.0-f", "0.0.0-a"];
    for build in builds {
        publish(&site, build, "canary");
        assert_eq!(tags(&site), json!({ "latest": "1.1.1", "canary": build }));
    }
    assert_eq!(site.get(&format!("{PAGE}/canary")).json()["version"], builds[2]);
    for (removed, canary) in [(builds[2], builds[1]), (builds[1], builds[0])] {
        site.run(&["rm", &format!("npm:@acme/ui@{removed}")]).unwrap();
        assert_eq!(tags(&site)["canary"], canary);
    }
    // A team that moves here imports its old tarballs in any order.
    for (version, latest) in [("1.0.0", "1.1.1"), ("2.0.0", "1.1.1"), ("3.0.0", "3.0.0")] {
        let (name, archive) = tarball("@acme/ui", version, b"");
        fs::write(site.folder.path().join(&name), archive).unwrap();
        let printed = site.run(&["import", &name]).unwrap();
        assert_eq!(tags(&site)["latest"], latest);
        assert_eq!(printed.contains("latest"), version == latest, "{printed}");
    }
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn publishers_and_admins_change_labels_and_the_history_tells() {
    let site = Site::start(TOKENS);
    publish(&site, "1.0.0", "latest");
    publish(&site, "1.1.0", "next");
    for (login, status) in [("", 401), ("reader", 403), ("narrow", 403)] {
        assert_eq!(retag(&site, login, "latest", "1.1.0"), status);
        assert_eq!(retag(&site, login, "next", ""), status);
        assert_eq!(["1.0.0", "9.0.0"].map(|it| retag(&site, login, "latest", it)), [status; 2]);
        assert_eq!(deprecate(&site, login, "1.0.0", "no"), status);
    }
    for (tag, version, status) in
        [("old", "9.0.0", 404), ("old", "", 404), ("1.x", "1.0.0", 400), ("latest", "", 400)]
    {
        assert_eq!(retag(&site, "writer", tag, version), status, "{tag} {version}");
    }
    assert_refused(&send(&site, &format!("PUT {TAGS}/old"), "writer", &[], b"1.0.0"), 400, "JSON");
    assert_eq!(tags(&site), json!({ "latest": "1.0.0", "next": "1.1.0" }));

    assert_eq!(retag(&site, "writer", "latest", "1.1.0"), 200);
    assert_eq!(retag(&site, "writer", "next", ""), 200);
    assert_eq!(deprecate(&site, "writer", "1.0.0", "loses data"), 200);
    assert_eq!(tags(&site), json!({ "latest": "1.1.0" }));
    assert_eq!(
        [deprecation(&site, "1.0.0"), deprecation(&site, "1.1.0")],
        [json!("loses data"), Value::Null]
    );
    let printed = site.run(&["tag", "npm:@acme/ui@1.0.0", "latest"]).unwrap();
    assert!(printed.contains("from 1.1.0 to 1.0.0"), "{printed}");
    assert!(
        site.run(&["tag", "npm:@acme/ui@9.0.0", "latest"]).unwrap_err().contains("no own version")
    );
    assert_eq!(deprecate(&site, "writer", "1.0.0", ""), 200);
    assert_eq!(
        (tags(&site), deprecation(&site, "1.0.0")),
        (json!({ "latest": "1.0.0" }), Value::Null)
    );

    let history = site.run(&["history", "npm:@acme/ui"]).unwrap();
    let rows: Vec<_> = history
        .lines()
        .map(|row| row.split_whitespace().skip(2).collect::<Vec<_>>().join(" "))
        .collect();
    let expected = [
        "writer 127.0.0.1 undeprecated npm:@acme/ui@1.0.0",
        "admin 127.0.0.1 moved npm:@acme/ui@1.0.0 (latest, from 1.1.0)",
        "writer 127.0.0.1 deprecated npm:@acme/ui@1.0.0 (\"loses data\")",
        "writer 127.0.0.1 untagged npm:@acme/ui@1.1.0 (next)",
        "writer 127.0.0.1 moved npm:@acme/ui@1.1.0 (latest, from 1.0.0)",
    ];
    assert_eq!(rows[1..6], expected, "{history}");
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn a_token_for_one_package_has_only_its_tags() {
    let tokens =
        TOKENS.replace("/secret/", "/").replace("/pypi/packages/acme_ui-", "/npm/@acme/ui");
    let site = Site::start(&tokens);
    publish(&site, "1.0.0", "latest");
    let other = "/npm/-/package/@acme%2fb/dist-tags";
    send(&site, "PUT /npm/@acme%2fb", "writer", &[], &document("@acme/b", "1.0.0", "latest", b""));
    assert_eq!(retag(&site, "narrow", "stable", "1.0.0"), 200);
    assert_eq!(
        send(&site, &format!("PUT {other}/stable"), "narrow", &[], b"\"1.0.0\"").status,
        403
    );
    let status = |path, login| site.get_as(login, path).status;
    assert_eq!(
        [status(TAGS, "narrow"), status(other, "narrow"), status(TAGS, "")],
        [200, 403, 401]
    );

    let site = Site::start(&TOKENS.replace("/secret/", "/npm/@acme/"));
    publish(&site, "1.0.0", "latest");
    assert_eq!([TAGS, "/npm/@acme%2fui?write=true"].map(|path| site.get(path).status), [401; 2]);
}

#[test]
fn prune_spares_only_the_versions_that_tags_lead_to() {
    let site = Site::start(TOKENS);
    for (version, tag) in
        [("0.0.0-f", "canary"), ("0.0.0-a", "canary"), ("0.0.0-c", "pr"), ("1.0.0", "latest")]
    {
        publish(&site, version, tag);
    }
    assert_eq!(retag(&site, "writer", "pr", ""), 200);
    site.run(&["prune", "npm:@acme/ui", "--keep-last", "1", "--yes"]).unwrap();
    let page = site.get(PAGE).json();
    assert!(page["versions"].as_object().unwrap().keys().eq(["0.0.0-a", "1.0.0"]), "{page}");
}

#[test]
fn labels_travel_in_updates_and_an_old_backup_undoes_none() {
    let [site, lab] = [TOKENS; 2].map(Site::start);
    lab.edit_settings(|settings| settings.replace("own_names = ['@acme/*']", ""));
    for (version, tag) in [("2.0.0", "latest"), ("1.0.0", "latest"), ("3.0.0", "next")] {
        publish(&site, version, tag);
    }
    let first = export(&site, "first.tar", None);
    lab.run(&["import", &first]).unwrap();
    assert_eq!(tags(&lab), json!({ "latest": "1.0.0", "next": "3.0.0" }));

    assert_eq!(retag(&site, "writer", "latest", "3.0.0"), 200);
    assert_eq!(retag(&site, "writer", "next", ""), 200);
    assert_eq!(deprecate(&site, "writer", "1.0.0", "old"), 200);
    let second = export(&site, "second.tar", Some(&first));
    for (node, bundle) in [(&lab, &second), (&lab, &first), (&site, &first)] {
        node.run(&["import", bundle]).unwrap();
        assert_eq!(
            (tags(node), deprecation(node, "1.0.0")),
            (json!({ "latest": "3.0.0" }), json!("old"))
        );
    }
    assert!(lab.run(&["history"]).unwrap().contains("untagged"));

    // The lab keeps a version that the other site has removed, but its tag goes back there too.
    let printed = site.run(&["rm", "npm:@acme/ui@3.0.0"]).unwrap();
    assert!(
        printed.contains("moved the tag latest of npm:@acme/ui from 3.0.0 to 1.0.0"),
        "{printed}"
    );
    assert!(site.run(&["history", "-n", "2"]).unwrap().contains("1.0.0 (latest, from 3.0.0)"));
    let third = export(&site, "third.tar", None);
    lab.run(&["import", &third]).unwrap();
    assert_eq!(
        [tags(&site), tags(&lab)],
        [json!({ "latest": "1.0.0" }), json!({ "latest": "1.0.0" })]
    );

    // The lab's own choice lasts until the other site moves the tag.
    lab.run(&["tag", "npm:@acme/ui@2.0.0", "latest"]).unwrap();
    let fourth = export(&site, "fourth.tar", Some(&third));
    for bundle in [&third, &fourth] {
        lab.run(&["import", bundle]).unwrap();
        assert_eq!(tags(&lab)["latest"], "2.0.0");
    }
    publish(&site, "1.0.1", "latest");
    lab.run(&["import", &export(&site, "fifth.tar", Some(&fourth))]).unwrap();
    assert_eq!(tags(&lab)["latest"], "1.0.1");
}

#[test]
fn a_replaced_version_loses_its_deprecation_at_the_other_site_too() {
    let [site, lab] = [TOKENS; 2].map(Site::start);
    publish(&site, "1.0.0", "latest");
    assert_eq!(deprecate(&site, "writer", "1.0.0", "broken"), 200);
    let first = export(&site, "first.tar", None);
    lab.run(&["import", &first]).unwrap();
    site.run(&["rm", "npm:@acme/ui@1.0.0"]).unwrap();
    let right = document("@acme/ui", "1.0.0", "latest", b"right");
    assert_eq!(send(&site, &format!("PUT {PAGE}"), "writer", &[], &right).status, 200);
    lab.run(&["import", &export(&site, "second.tar", Some(&first))]).unwrap();
    assert_eq!(deprecation(&lab, "1.0.0"), Value::Null);
}
