//! Backups and updates that have other bytes for a published file.
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::archives::{tarball, wheel};
use super::imports::save;
use super::site::{Site, TOKENS};
use crate::admin_tls::{fixture, listener};

const WHEEL: &str = "/pypi/packages/acme_tools-1.0-py3-none-any.whl";

fn build(content: &str) -> (String, Vec<u8>) {
    wheel("acme-tools", "1.0", "py3-none-any", content.as_bytes())
}

fn publish(site: &Site, file: (String, Vec<u8>)) {
    site.run(&["import", &save(site, file)]).unwrap();
}

fn republish(site: &Site, content: &str) {
    site.run(&["rm", "pypi:acme-tools@1.0"]).unwrap();
    publish(site, build(content));
}

/// Returns the path of the bundle.
fn export(site: &Site, name: &str, earlier: &[&str]) -> String {
    let path = site.folder.path().join(name).to_str().unwrap().to_owned();
    let mut words = vec!["export", "--kept", "-o", &path];
    words.extend(earlier.iter().flat_map(|bundle| ["--since", bundle]));
    site.run(&words).unwrap();
    path
}

fn import(site: &Site, words: &[&str]) -> Value {
    let printed = site.run(&[&["import", "--json"], words].concat()).unwrap();
    serde_json::Deserializer::from_str(&printed).into_iter().next().unwrap().unwrap()
}

/// Returns a site at which an update has replaced the wheel with `build(content)`, and the path of its backup.
fn site_with_successor(content: &str) -> (Site, String) {
    let site = Site::start("");
    publish(&site, build("mistake"));
    let base = export(&site, "base", &[]);
    republish(&site, content);
    let update = export(&site, "update", &[&base]);
    site.run(&["rm", "pypi:acme-tools"]).unwrap();
    import(&site, &[&base]);
    assert_eq!(import(&site, &[&update])["replaced"], json!(["pypi:acme-tools@1.0"]));
    let backup = export(&site, "backup", &[]);
    (site, backup)
}

#[test]
fn a_restore_skips_a_replaced_version_with_its_hold() {
    let site = Site::start("");
    publish(&site, build("other"));
    publish(&site, tarball("@acme/ui", "2.0.0", b"mistake"));
    let backup = export(&site, "backup", &[]);
    site.run(&["rm", "npm:@acme/ui", "pypi:acme-tools"]).unwrap();
    let right = tarball("@acme/ui", "2.0.0", b"right");
    site.run(&["import", &save(&site, right.clone()), "--keep", "1d"]).unwrap();
    let listed = || site.run(&["ls", "npm:@acme/ui"]).unwrap();

    let report = import(&site, &[&backup]);
    assert_eq!(report["conflicting"], json!(["npm:@acme/ui@2.0.0"]));
    assert!(report["warnings"].to_string().contains("other bytes"), "{report}");
    assert_eq!(site.get(WHEEL).body, build("other").1);
    assert!(!listed().contains("forever"), "{}", listed());
    assert_eq!(site.get("/npm/@acme/ui/-/ui-2.0.0.tgz").body, right.1);
}

#[test]
fn an_update_replaces_only_the_bytes_of_its_base() {
    let [centre, lab, rival] = [(); 3].map(|()| Site::start(""));
    publish(&centre, build("mistake"));
    let base = export(&centre, "base", &[]);
    republish(&centre, "right");
    publish(&centre, tarball("@acme/ui", "1.0.0", b""));
    let update = export(&centre, "update", &[&base]);

    publish(&rival, build("its own"));
    assert_eq!(import(&rival, &[&update])["conflicting"], json!(["pypi:acme-tools@1.0"]));
    assert_eq!(rival.get(WHEEL).body, build("its own").1);

    import(&lab, &[&base]);
    let whole = fs::read(&update).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.windows(11).rposition(|bytes| bytes == b"payload.bin").unwrap()] ^= 1;
    lab.run(&["import", &save(&lab, ("damaged".to_owned(), damaged))]).unwrap_err();
    assert_eq!(import(&lab, &[&update, "--dry-run"])["replaced"], json!(["pypi:acme-tools@1.0"]));
    assert_eq!(lab.get(WHEEL).body, build("mistake").1);

    import(&lab, &[&update, "--keep", "1d"]);
    assert_eq!(lab.get(WHEEL).body, build("right").1);
    assert!(lab.run(&["ls", "pypi:acme-tools"]).unwrap().contains("forever"));
    lab.run(&["verify", "pypi:"]).unwrap();

    let addition = wheel("acme-tools", "1.0", "py3-none-win_amd64", b"only copy");
    publish(&lab, addition.clone());
    republish(&centre, "mistake");
    import(&lab, &[&export(&centre, "back", &[&base, &update])]);
    assert_eq!(lab.get(WHEEL).body, build("mistake").1);
    assert_eq!(lab.get(&format!("/pypi/packages/{}", addition.0)).body, addition.1);
}

#[test]
fn clients_and_commands_find_a_successor_under_its_usual_link() {
    let [centre, lab, third] = [(); 3].map(|()| Site::start(""));
    let builds = |content: &str| [build(content), tarball("@acme/ui", "1.0.0", content.as_bytes())];
    for file in builds("the longer mistake") {
        publish(&centre, file);
    }
    let base = export(&centre, "base", &[]);
    centre.run(&["rm", "pypi:acme-tools", "npm:@acme/ui"]).unwrap();
    for file in builds("right") {
        publish(&centre, file);
    }
    let update = export(&centre, "update", &[&base]);
    import(&lab, &[&base]);
    import(&lab, &[&update]);
    publish(&centre, tarball("@acme/ui", "2.0.0", b""));
    import(&lab, &[&export(&centre, "next", &[&update])]);
    publish(&lab, build("right"));
    lab.run(&["warm", "pypi:acme-tools@1.0", "npm:@acme/ui@1.0.0", "--keep", "1d"]).unwrap();
    lab.run(&["verify", "pypi:", "npm:"]).unwrap();
    let backup = export(&lab, "backup", &[]);
    for site_note in [r#""replacements""#, r#""path":"packages/"#] {
        let found = memchr::memmem::find(&fs::read(&backup).unwrap(), site_note.as_bytes());
        assert_eq!(found, None, "{site_note}");
    }
    import(&third, &[&backup]);

    for site in [&lab, &third] {
        let bodies = [WHEEL, "/npm/@acme/ui/-/ui-1.0.0.tgz"].map(|path| site.get(path).body);
        assert!(bodies == builds("right").map(|(_, bytes)| bytes));
        assert_eq!(site.get(&format!("{WHEEL}.metadata")).status, 200);
        let pages = ["/pypi/simple/acme-tools/", "/npm/@acme/ui"].map(|path| site.get(path).body);
        let listed = site.run(&["ls", "--json"]).unwrap();
        assert!(!String::from_utf8(pages.concat()).unwrap().contains("straightway-digest"));
        assert!(!listed.contains("lost") && !listed.contains("incomplete"), "{listed}");
    }
    lab.run(&["rm", "pypi:acme-tools", "npm:@acme/ui"]).unwrap();
    assert_eq!(lab.run(&["ls", "--json", "http"]).unwrap(), "[]\n");
}

#[test]
fn a_successor_is_counted_explained_and_denied_under_its_usual_link() {
    let (site, _) = site_with_successor("right");
    assert_eq!(site.get(WHEEL).status, 200);
    let rows: Value =
        serde_json::from_str(&site.run(&["ls", "pypi:acme-tools", "--json"]).unwrap()).unwrap();
    assert_eq!(rows[0]["pulls"], 1, "{rows}");
    let explained = site.run(&["explain", "pypi:acme-tools@1.0"]).unwrap();
    assert!(
        explained.contains(" hit\n") && !explained.contains("straightway-digest"),
        "{explained}"
    );

    site.edit_settings(|it| it.replace("['acme-*']", "['acme-*']\ndeny = ['acme-tools@1.0']"));
    let digest = HEXLOWER.encode(&Sha256::digest(build("right").1));
    let stored = format!("{WHEEL}?straightway-digest={digest}");
    assert_eq!([WHEEL, &stored].map(|path| site.get(path).status), [403; 2]);
}

#[test]
fn a_purge_of_its_link_says_that_a_successor_stays() {
    let (site, _) = site_with_successor("right");
    let printed = site.run(&["purge", WHEEL, "--yes"]).unwrap();
    assert!(printed.contains("spared 1 own version"), "{printed}");
    let refusal = site.run(&["rm", WHEEL]).unwrap_err();
    assert!(refusal.contains("a file of the own version"), "{refusal}");
    assert_eq!(site.get(WHEEL).body, build("right").1);
}

#[test]
fn a_successor_is_served_after_its_route_has_got_credentials() {
    let (site, _) = site_with_successor("right");
    // With a version from another route, the file's record has to show that it was imported at this one.
    let origin = format!("origin = '{}/python/simple/'", site.service.url());
    site.edit_settings(|it| {
        format!("{it}\n[[route]]\nmirror = 'pypi'\npath = '/other/'\n{origin}\nown_names = ['acme-tools']\ncredentials_file = 'writer'")
    });
    let later = save(&site, wheel("acme-tools", "2.0", "py3-none-any", b""));
    site.run(&["import", &later, "--route", "/other/"]).unwrap();
    site.edit_settings(|it| it.replace("['acme-*']", "['acme-*']\ncredentials_file = 'reader'"));
    assert_eq!(site.get(WHEEL).body, build("right").1);
    assert!(site.get("/pypi/simple/acme-tools/").text().contains("acme_tools-1.0"));
}

#[test]
fn a_backup_repairs_a_lost_successor() {
    let (site, backup) = site_with_successor("right");
    let bytes = build("right").1;
    let path = site.folder.path().join("cache");
    let cache = fs::File::options().write(true).open(&path).unwrap();
    for offset in memchr::memmem::find_iter(&fs::read(&path).unwrap(), &bytes) {
        cache.write_all_at(b"?", offset as u64).unwrap();
    }
    site.run(&["verify", "pypi:"]).unwrap_err();
    assert_eq!(site.get(WHEEL).status, 504);

    assert_eq!(import(&site, &[&backup, "--repair"])["repaired"], json!(["pypi:acme-tools@1.0"]));
    assert_eq!(site.get(WHEEL).body, bytes);
    site.run(&["verify", "pypi:"]).unwrap();
}

#[test]
fn a_publisher_and_a_single_file_replace_nothing() {
    let [cert, key] = ["tls-cert.pem", "tls-key.pem"].map(|it| fixture(it).display().to_string());
    let centre = Site::start("");
    let lab = Site::start(&format!(
        "tls_cert = '{cert}'\ntls_key = '{key}'\nadmin_tls = '127.0.0.1:0'\n{TOKENS}"
    ));
    publish(&centre, build("mistake"));
    let base = export(&centre, "base", &[]);
    republish(&centre, "right");
    let other = tarball("@acme/ui", "1.0.0", b"");
    publish(&centre, other.clone());
    let update = export(&centre, "update", &[&base]);
    import(&lab, &[&base]);

    let mut writer = Command::new(env!("CARGO_BIN_EXE_straightway"));
    writer.args(["import", &update, "--token-file", "writer", "--ca-file", &cert]);
    writer.arg(format!("--admin-url=https://{}", listener(&lab.node, "admin-tls https")));
    let writers_error = writer.current_dir(&lab.folder).output().unwrap().stderr;
    let files = [build("right"), other].map(|file| save(&lab, file));
    let admins_error = lab.run(&["import", &files[0], &files[1]]).unwrap_err();
    for error in [String::from_utf8(writers_error).unwrap(), admins_error] {
        assert!(error.contains("409") && error.contains("other bytes"), "{error}");
    }
}
