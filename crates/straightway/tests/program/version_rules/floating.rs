//! A denial holds for the version that GitHub's `latest` or an image's tag leads to.
use serde_json::{Value, json};

use super::{add_rules, ask, route};
use crate::origins::kinds::sha256;
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

const LATEST: &str = "/github/acme/tool/releases/latest/download/tool.zip";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

fn releases() -> Origin {
    Origin::answering(|asked| match asked.target.split_once("/latest/download/") {
        Some((folder, name)) => {
            Reply::status(302).with(format!("location: {folder}/download/v1.1/{name}"))
        }
        None => Reply::ok("asset").with("etag: \"1\""),
    })
}

fn manifest(tag: &str) -> String {
    let config = json!({ "mediaType": "application/vnd.oci.empty.v1+json", "digest": digest("{}"), "size": 2 });
    json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [], "annotations": { "tag": tag } })
        .to_string()
}

fn digest(text: &str) -> String {
    format!("sha256:{}", sha256(text.as_bytes()))
}

fn registry(states_digests: bool) -> Origin {
    Origin::answering(move |asked| {
        let reference = asked.target.rsplit('/').next().unwrap();
        let tag = ["good", "bad"]
            .into_iter()
            .find(|tag| [*tag, &digest(&manifest(tag))].contains(&reference));
        let Some(body) = tag.map(manifest) else { return Reply::ok("{}") };
        let reply = Reply::ok(body.clone()).with(format!("content-type: {MANIFEST_TYPE}"));
        if states_digests {
            reply.with(format!("docker-content-digest: {}", digest(&body)))
        } else {
            reply
        }
    })
}

/// The statuses for a download, for its `HEAD`, and for a client that has `etag`.
fn statuses(site: &Site, path: &str, etag: &str) -> [u16; 3] {
    let head = site.node.client().request("HEAD", path, &[], None).unwrap();
    [site.get(path).status, head.status, ask(site, path, &[("if-none-match", etag)]).status]
}

#[test]
fn latest_is_refused_with_its_release_at_once_in_an_outage_and_offline() {
    for is_kept in [false, true] {
        let mut service = releases();
        let mut site = Site::connected(&route("github", &service, "deny = 'acme/tool@v1.0'"));
        if is_kept {
            let list = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&list, LATEST).unwrap();
            site.run(&["warm", "--keep", "forever", "--file", list.path().to_str().unwrap()]);
        }
        let etag = site.get(LATEST).header("etag").unwrap().to_owned();
        assert_eq!(statuses(&site, LATEST, &etag), [200, 200, 304]);
        site.edit_settings(|settings| settings.replace("v1.0", "v1.1"));
        site.run(&["reload"]);
        assert_eq!(statuses(&site, LATEST, &etag), [403; 3]);
        assert!(site.get(LATEST).text().contains("acme/tool@v1.1"));
        service.stop();
        site.run(&["purge", "--all", "--soft", "--yes"]);
        assert_eq!(statuses(&site, LATEST, &etag), [403; 3]);
        site.go_offline();
        assert_eq!(statuses(&site, LATEST, &etag), [403; 3]);
        site.edit_settings(|settings| settings.replace("v1.1", "v1.0"));
        site.run(&["reload"]);
        assert_eq!(statuses(&site, LATEST, &etag), [200, 200, 304]);
    }
}

#[test]
fn latest_is_refused_if_it_may_be_a_denied_release() {
    let service = Origin::answering(|_| Reply::ok("asset"));
    let site = Site::connected(&route("github", &service, "deny = 'acme/tool@v1.1'"));
    assert!(site.get(LATEST).text().contains("cannot apply them to this path"));
    for path in
        [LATEST.replace("acme", "other"), LATEST.replace("latest/download", "download/latest")]
    {
        assert_eq!(site.get(&path).status, 200, "{path}");
    }
}

#[test]
fn an_alias_of_maven_is_refused_if_it_may_be_a_denied_version() {
    let service = Origin::answering(|_| Reply::ok("file"));
    let rules = "deny = ['org.acme:app@1.1', 'org.acme:release@1.1']";
    let site = Site::connected(&route("maven", &service, rules));
    let status = |name, version| {
        site.get(&format!("/maven/org/acme/{name}/{version}/{name}-{version}.jar")).status
    };
    for alias in ["%5BRELEASE%5D", "LATEST", "RELEASE"] {
        assert_eq!([status("app", alias), status("other", alias)], [403, 200], "{alias}");
    }
    assert_eq!(["1.2-SNAPSHOT", "1.2.RELEASE"].map(|version| status("app", version)), [200; 2]);
    assert_eq!(site.get("/maven/org/acme/release/maven-metadata.xml").status, 200);
}

#[test]
fn an_image_is_refused_under_its_tag_and_the_other_tags_are_served() {
    let [good, bad] = ["good", "bad"].map(|tag| format!("/v2/acme/app/manifests/{tag}"));
    let bad_digest = digest(&manifest("bad"));
    let etag = format!("\"{bad_digest}\"");
    for states_digests in [true, false] {
        let mut service = registry(states_digests);
        let site = Site::connected(&route("docker", &service, ""));
        for path in [&good, &bad, &bad, &bad] {
            assert_eq!(site.get(path).status, 200);
        }
        add_rules(&site, &format!("deny = 'acme/app@{bad_digest}'"));
        for is_down in [false, true] {
            if is_down {
                service.stop();
                site.run(&["purge", "--all", "--soft", "--yes"]);
            }
            assert_eq!(statuses(&site, &bad, &etag), [403; 3], "{states_digests} {is_down}");
            assert_eq!(site.get(&good).text(), manifest("good"), "{states_digests} {is_down}");
        }
        let rows: Value = site.run(&["ls", "docker:acme/app", "--json"]).parse().unwrap();
        let pulls = rows.as_array().unwrap().iter().map(|row| &row["pulls"]);
        assert!(pulls.eq([3, 3].iter()), "no refusal is a pull: {rows}");
    }
}

#[test]
fn stat_names_who_has_pulled_a_denied_image_and_no_client_that_was_refused() {
    let service = registry(true);
    let site =
        Site::connected(&format!("trust_proxy = '127.0.0.1'\n{}", route("docker", &service, "")));
    let pull =
        |client| ask(&site, "/v2/acme/app/manifests/bad", &[("x-forwarded-for", client)]).status;
    site.run(&["warm", "docker:acme/app:bad", "docker:acme/app:good"]);
    assert_eq!(pull("10.0.0.1"), 200);
    let bundle = site.export(&["docker:acme/app"]);
    let name = format!("acme/app@{}", digest(&manifest("bad")));
    let rule = format!("deny = '{name}'");
    site.edit_settings(|settings| settings.replace("# more rules", &rule));
    let printed = site.run(&["reload"]);
    assert_eq!(printed.matches("now denied").count(), 1, "{printed}");
    assert_eq!(pull("10.0.0.2"), 403);
    for name in [&*name, "acme/app:bad"] {
        let printed =
            String::from_utf8(site.try_run(&["stat", &format!("docker:{name}")]).stdout).unwrap();
        assert!(printed.contains("10.0.0.1") && !printed.contains("10.0.0.2"), "{printed}");
    }
    for own_names in ["", "own_names = 'acme/*'"] {
        let other = Site::offline(&route("docker", &service, &format!("{rule}\n{own_names}")));
        other.run(&["import", &bundle]);
        let statuses =
            ["good", "bad"].map(|tag| other.get(&format!("/v2/acme/app/manifests/{tag}")).status);
        assert_eq!(statuses, [200, 403], "{own_names}");
    }
}

#[test]
fn warm_says_why_an_official_image_is_refused() {
    let service = registry(true);
    service.answers("/v2/app/manifests/bad", [Reply::status(404)]);
    let rule = format!("deny = 'app@{}'", digest(&manifest("bad")));
    let output =
        Site::connected(&route("docker", &service, &rule)).try_run(&["warm", "docker:app:bad"]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && errors.contains("its rule deny has"), "{errors}");
}
