//! The rows and the hashes of the files that a lock names.
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use straightway_testing::Node;

use super::{assert_refused, done, folder, run, start};
use crate::origins::kinds::sha256;
use crate::origins::site::wait_until_idle;
use crate::origins::{Origin, Reply};

const PACKAGE: &str = "tool-1.0-0.conda";
const PACKAGE_MD5: &str = "efe90a8e604a7c840e88d03a67f6b7d8";
const MANIFEST_HASH: &str = "ilaDEm9vw95+NEtEpvNpEajJAwgYQeZJvBRQy2dj5AY=";

/// Has the conda channel `team`, and one Go module.
fn service() -> Origin {
    Origin::answering(|asked| match &*asked.target {
        "/team/noarch/repodata.json" => {
            let rows = json!({ PACKAGE: { "name": "tool", "version": "1.0" } });
            Reply::ok(json!({ "packages.conda": rows }).to_string())
        }
        "/git.example/m/@v/v1.0.0.mod" => Reply::ok("module git.example/m\n"),
        "/git.example/m/@v/v1.0.0.info" => Reply::ok(r#"{"Version":"v1.0.0"}"#),
        path if path.ends_with(PACKAGE) => Reply::ok("package"),
        _ => Reply::status(404),
    })
}

/// Each of the `routes` is a kind, and further settings.
fn node(dir: &Path, name: &str, origin: &str, routes: &[(&str, &str)], flags: &[&str]) -> Node {
    let config = dir.join(format!("{name}.toml"));
    let route = |(kind, settings): &(&str, &str)| {
        format!("[[route]]\nmirror = '{kind}'\norigin = '{origin}'\n{settings}\n")
    };
    fs::write(&config, routes.iter().map(route).collect::<String>()).unwrap();
    let flags = [&["--config", config.to_str().unwrap()], flags].concat();
    start(dir, name, "32MiB", &flags.into_iter().map(str::to_owned).collect::<Vec<_>>())
}

/// Returns the command's warnings.
fn keep(node: &Node, dir: &Path, lock: &str) -> String {
    let output = run(node, dir, &["warm", "--keep", "forever", "--file", "-"], lock.as_bytes());
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    done(output);
    warnings
}

#[test]
fn a_private_channel_has_rows_behind_an_open_route_to_its_origin() {
    let dir = folder();
    let dir = dir.path();
    let service = service();
    let login = dir.join("login");
    fs::write(&login, "me:secret").unwrap();
    let private = format!("path = '/private/'\ncredentials_file = '{}'", login.display());
    let routes = [("conda", ""), ("conda", &private)];
    let near = node(dir, "near", &service.url(), &routes, &[]);
    let far = node(dir, "far", &service.url(), &routes, &["--offline"]);
    let lock = format!("@EXPLICIT\nhttp://{}/private/team/noarch/{PACKAGE}\n", near.data);
    let warnings = keep(&near, dir, &lock);
    assert!(!warnings.contains("no stored index"), "{warnings}");
    let bundle = done(run(&near, dir, &["export", "--file", "-", "-o", "-"], lock.as_bytes()));
    done(run(&far, dir, &["import", "-"], &bundle));
    for (route, is_listed) in [("private", true), ("conda", false)] {
        let index = far.client().get(&format!("/{route}/team/noarch/repodata.json")).unwrap();
        assert_eq!(index.text().contains(PACKAGE), is_listed, "{route}");
    }
}

#[test]
fn the_packages_of_a_further_mirror_need_its_route_or_a_chosen_one() {
    let dir = folder();
    let dir = dir.path();
    let [main, further] = [(); 2].map(|()| service());
    let further_route =
        format!("[[route]]\nmirror = 'conda'\npath = '/further/'\norigin = '{}'", further.url());
    let near = node(dir, "near", &main.url(), &[("conda", &further_route)], &[]);
    let far = node(dir, "far", &main.url(), &[("conda", "")], &["--offline"]);
    keep(&near, dir, &format!("@EXPLICIT\n{}/team/noarch/{PACKAGE}\n", further.url()));
    let bundle = done(run(&near, dir, &["export", "--kept", "-o", "-"], b""));
    let status = || far.client().get(&format!("/conda/team/noarch/{PACKAGE}")).unwrap().status;
    assert_refused(&run(&far, dir, &["import", "-"], &bundle), "add that route");
    assert_eq!(status(), 404);
    done(run(&far, dir, &["import", "-", "--route", "conda"], &bundle));
    assert_eq!(status(), 200);
}

#[test]
fn the_warning_for_a_package_apart_from_its_index_names_base_url() {
    let dir = folder();
    let service = service();
    let near = node(dir.path(), "near", &service.url(), &[("conda", "")], &[]);
    let lock = format!("@EXPLICIT\n{}/files/noarch/{PACKAGE}\n", service.url());
    let warnings = keep(&near, dir.path(), &lock);
    assert!(warnings.contains("base_url"), "{warnings}");
}

#[test]
fn an_export_checks_the_hashes_that_no_record_has() {
    let dir = folder();
    let dir = dir.path();
    let service = service();
    for (kind, start, hash) in [
        ("conda", format!("@EXPLICIT\n{}/team/noarch/{PACKAGE}#", service.url()), PACKAGE_MD5),
        ("go", "git.example/m v1.0.0/go.mod h1:".to_owned(), MANIFEST_HASH),
    ] {
        let near = node(dir, kind, &service.url(), &[(kind, "")], &[]);
        let export =
            |lock: &str| run(&near, dir, &["export", "--file", "-", "-o", "-"], lock.as_bytes());
        keep(&near, dir, &format!("{start}{hash}\n"));
        done(export(&format!("{start}{hash}\n")));
        assert_refused(&export(&format!("{start}0000{}\n", &hash[4..])), "has another hash");
    }
}

#[test]
fn a_soft_purge_of_a_package_refreshes_the_indexes_that_would_list_its_next_version() {
    let list_by_hash = format!("/dists/a/main/binary-amd64/by-hash/SHA256/{}", sha256(b"{}"));
    for (name, package, indexes, untouched) in [
        (
            "conda:team/tool",
            "/team/noarch/tool-1.0-0.conda",
            &[
                "/team/noarch/repodata.json",
                "/team/linux-64/current_repodata.json",
                "/team/noarch/repodata_shards.msgpack.zst",
            ][..],
            "/team/noarch/repodata-1.0-0.conda",
        ),
        (
            "apt:tool",
            "/pool/tool_1.0_all.deb",
            &["/dists/a/InRelease", "/dists/b/Release", "/dists/c/main/binary-amd64/Packages"],
            &list_by_hash,
        ),
        (
            "maven:org.acme:tool",
            "/org/acme/tool/1.0/tool-1.0.jar",
            &["/org/acme/tool/maven-metadata.xml", "/org/acme/tool/2-SNAPSHOT/maven-metadata.xml"],
            "/org/acme/other/maven-metadata.xml",
        ),
        (
            "maven:org.acme:maven-metadata-plugin",
            "/org/acme/maven-metadata-plugin/1.0/maven-metadata-plugin-1.0.jar",
            &["/org/acme/maven-metadata-plugin/maven-metadata.xml"],
            "/org/acme/maven-metadata.xml",
        ),
    ] {
        let (kind, _) = name.split_once(':').unwrap();
        let dir = folder();
        let dir = dir.path();
        let service = Origin::answering(|asked| {
            if asked.target.contains(".sha1") { Reply::status(404) } else { Reply::ok("{}") }
        });
        let node = node(dir, "near", &service.url(), &[(kind, "ttl = '1h'")], &[]);
        let assert_requests = |paths: &[&str], count: usize| {
            for path in paths {
                assert_eq!(node.client().get(&format!("/{kind}{path}")).unwrap().status, 200);
                wait_until_idle(&node);
                assert_eq!(service.asked(path).len(), count, "{path}");
            }
        };
        assert_requests(&[package, untouched], 1);
        assert_requests(indexes, 1);
        assert!(!run(&node, dir, &["purge", "--soft", &format!("{name}s")], b"").status.success());
        assert_requests(indexes, 1);

        done(run(&node, dir, &["purge", "--soft", name], b""));
        assert_requests(indexes, 2);
        assert_requests(&[untouched], 1);

        done(run(&node, dir, &["purge", name], b""));
        assert_requests(indexes, 2);
    }
}

#[test]
fn a_soft_purge_takes_one_rule_for_all_indexes_even_if_the_package_is_yet_to_come() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::answering(|asked| {
        if asked.target.ends_with(PACKAGE) { Reply::status(404) } else { Reply::ok("{}") }
    });
    let node = node(dir, "near", &service.url(), &[("conda", "ttl = '1h'")], &[]);
    let status_of = |path: &str| node.client().get(&format!("/conda{path}")).unwrap().status;
    let other_package = "/team/noarch/other-1.0-0.conda";
    // With a rule for each, the node would have to mark all of its responses as stale.
    let indexes: Vec<_> = (0..1100).map(|n| format!("/team{n}/noarch/repodata.json")).collect();
    assert!(indexes.iter().all(|path| status_of(path) == 200));
    assert_eq!(status_of(other_package), 200);
    assert_eq!(status_of(&format!("/team/noarch/{PACKAGE}")), 404);
    wait_until_idle(&node);

    done(run(&node, dir, &["purge", "--soft", "conda:team/tool"], b""));
    for (path, count) in [(&*indexes[0], 2), (other_package, 1)] {
        assert_eq!((status_of(path), service.asked(path).len()), (200, count), "{path}");
    }
}

#[test]
fn after_a_soft_purge_no_client_gets_an_index_that_was_on_its_way() {
    overtake_index(|node, dir| {
        done(run(node, dir, &["purge", "--soft", "maven:org.acme:tool"], b""));
    });
}

#[test]
fn after_an_upload_no_client_gets_an_index_that_was_on_its_way() {
    overtake_index(|node, _| {
        let upload = node.client().put("/maven/org/acme/tool/2.0/tool-2.0.jar", b"jar");
        assert_eq!(upload.unwrap(), 201);
    });
}

/// Runs `refresh` while the service holds back the old index, and checks that later clients get the new one.
fn overtake_index(refresh: impl Fn(&Node, &Path)) {
    let index = "/org/acme/tool/maven-metadata.xml";
    let [old, new] = ["old", "new"].map(|word| format!("<metadata>{word}</metadata>"));
    for (held_reply, hold) in [Reply::ok(old.clone()).held(), Reply::ok(old.clone()).held_at(12)] {
        let dir = folder();
        let dir = dir.path();
        let new_reply = Reply::ok(new.clone());
        let was_asked = AtomicBool::new(false);
        let service = Origin::answering(move |asked| match &*asked.target {
            "/org/acme/tool/1.0/tool-1.0.jar" => Reply::ok("jar"),
            _ if asked.method == "PUT" => Reply::status(201),
            target if target != index => Reply::status(404),
            _ if was_asked.swap(true, Ordering::SeqCst) => new_reply.clone(),
            _ => held_reply.clone(),
        });
        let node = node(dir, "near", &service.url(), &[("maven", "ttl = '1h'")], &[]);
        let get = |path: &str| node.client().get(&format!("/maven{path}")).unwrap().body;
        get("/org/acme/tool/1.0/tool-1.0.jar");
        wait_until_idle(&node);
        std::thread::scope(|scope| {
            let early = scope.spawn(|| get(index));
            service.wait_for(index, |asked| !asked.is_empty());
            refresh(&node, dir);
            assert_eq!(get(index), new.as_bytes());
            hold.release();
            assert_eq!(early.join().unwrap(), old.as_bytes());
        });
        wait_until_idle(&node);
        assert_eq!(get(index), new.as_bytes());
    }
}

#[test]
fn a_404_from_before_an_upload_leaves_the_response_from_after_it() {
    let [old, new] = ["old", "new"].map(|word| format!("<metadata>{word}</metadata>"));
    // A 404 for a name with a plus is not stored, so it would remove the response instead of replacing it.
    for path in
        ["/org/acme/tool/maven-metadata.xml", "/org/acme/tool/2+b-SNAPSHOT/tool-2+b-SNAPSHOT.pom"]
    {
        let dir = folder();
        let service = Origin::start();
        let (held_reply, hold) = Reply::status(404).held();
        let [old_reply, new_reply] = [&old, &new].map(|body| Reply::ok(body.clone()));
        service.answers(path, [old_reply, held_reply, new_reply, Reply::status(503)]);
        service.otherwise(|asked| Reply::status(if asked.method == "PUT" { 201 } else { 404 }));
        let node = node(dir.path(), "near", &service.url(), &[("maven", "ttl = '0s'")], &[]);
        let get = || node.client().get(&format!("/maven{path}")).unwrap();
        get();
        wait_until_idle(&node);
        std::thread::scope(|scope| {
            let early = scope.spawn(get);
            service.wait_for(path, |asked| asked.len() == 2);
            let upload = node.client().put("/maven/org/acme/tool/2.0/tool-2.0.jar", b"jar");
            assert_eq!(upload.unwrap(), 201);
            assert_eq!(get().body, new.as_bytes(), "{path}");
            wait_until_idle(&node);
            hold.release();
            early.join().unwrap();
        });
        wait_until_idle(&node);
        assert_eq!(get().body, new.as_bytes(), "{path} in an outage");
    }
}

#[test]
fn a_snapshot_that_a_login_has_asked_for_before_a_purge_is_not_stored_as_fresh() {
    let snapshot = "/org/acme/tool/2-SNAPSHOT/tool-2-SNAPSHOT.jar";
    for flags in [&["--soft"][..], &[]] {
        let dir = folder();
        let dir = dir.path();
        let service = Origin::start();
        let (held_reply, hold) = Reply::ok("old").held();
        service.answers("/org/acme/tool/1.0/tool-1.0.jar", [Reply::ok("jar")]);
        service.answers(snapshot, [held_reply, Reply::ok("new")]);
        service.otherwise(|_| Reply::status(404));
        let node = node(dir, "near", &service.url(), &[("maven", "ttl = '1h'")], &[]);
        let get = |path: &str| {
            let login = [("authorization", "Bearer ann")];
            node.client().request("GET", &format!("/maven{path}"), &login, None).unwrap().body
        };
        get("/org/acme/tool/1.0/tool-1.0.jar");
        wait_until_idle(&node);
        std::thread::scope(|scope| {
            scope.spawn(|| get(snapshot));
            service.wait_for(snapshot, |asked| asked.iter().any(|it| it.method == "GET"));
            done(run(&node, dir, &[&["purge", "maven:org.acme:tool"], flags].concat(), b""));
            hold.release();
        });
        wait_until_idle(&node);
        assert_eq!(get(snapshot), b"new", "{flags:?}");
    }
}
