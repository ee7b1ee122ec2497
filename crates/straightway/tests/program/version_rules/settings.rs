//! The rules are read as people write them, and broken ones leave the old ones in force.
use std::fs;

use super::registry::{Registry, tarball};
use super::{BOTH, OLD, assert_offers, route};
use crate::origins::site::Site;

#[test]
fn a_list_is_read_as_people_save_it_and_a_broken_one_changes_nothing() {
    let registry = Registry::start();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("malware.txt");
    fs::write(&file, "").unwrap();
    let site = Site::connected(&registry.routes(&format!("deny_file = '{}'", file.display())));
    let text = "\u{feff}# Today\r\n\r\nother\r\n\tDemo@1.1.0  # MAL-1, steals keys für sich";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin1: Vec<u8> = text.chars().filter_map(|char| u8::try_from(char).ok()).collect();
    for saved in [text.as_bytes(), &utf16, &latin1] {
        for (bytes, expected) in [(&b"\n"[..], BOTH), (saved, OLD)] {
            fs::write(&file, bytes).unwrap();
            site.run(&["reload"]);
            assert_offers(&site, expected);
        }
        let refusal = site.get(&format!("/npm{}", tarball("demo", "1.1.0")));
        assert!(refusal.text().contains("MAL-1, steals keys f"), "{}", refusal.text());
    }
    fs::write(&file, "other\n<html>\n").unwrap();
    for expected in ["malware.txt:2", "cannot be read"] {
        let reload = site.try_run(&["reload"]);
        let error = String::from_utf8(reload.stderr).unwrap();
        assert!(!reload.status.success() && error.contains(expected), "{error}");
        assert_offers(&site, OLD);
        fs::remove_file(&file).ok();
    }
}

#[test]
fn a_rule_that_would_do_nothing_or_something_else_is_an_error() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(""));
    let docker = format!("[[route]]\nmirror = 'docker'\norigin = '{}'\n", registry.origin.url());
    for (settings, advice) in [
        (registry.routes("min_age = 7"), "with a unit"),
        (registry.routes("deny = 'demo@^1.0.0'"), "one exact version"),
        (registry.routes("allow = 'demo@1.0.0'"), "without a version"),
        (docker.clone() + "min_age = '7d'", "crates, npm or pypi"),
        (route("go", &registry.origin, "min_age = '7d'"), "crates, npm or pypi"),
        (docker.clone() + "deny = 'alpine@sha256:0123456789ab'", "the whole digest"),
        (docker + "deny = 'alpine:3'", "without a version"),
    ] {
        site.edit_settings(|_| settings);
        let error = String::from_utf8(site.try_run(&["reload"]).stderr).unwrap();
        assert!(error.contains(advice), "{error}");
    }
    let yesterday = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() - 86_400);
    site.edit_settings(|_| {
        registry.routes(&format!("min_age = {}", &yesterday.unwrap().to_string()[..10]))
    });
    site.run(&["reload"]);
    assert_offers(&site, OLD);
}

#[test]
fn check_a_start_and_reload_name_the_rules_that_cannot_work() {
    let registry = Registry::start();
    let list = tempfile::NamedTempFile::new().unwrap();
    let settings = |rules: &str| {
        route("npm", &registry.origin, &format!("deny_file = '{}'\n{rules}", list.path().display()))
    };
    for (lines, rules, warning, in_force) in [
        (
            "a\n# b\nms:2.1.3\nms-2.1.3",
            "",
            "line 3 and 1 further line of deny_file: ms:2.1.3",
            "3 rules",
        ),
        ("a", "deny = 'six-1.17.0'", "six-1.17.0 is read as a name", "2 rules"),
        ("# none\n", "min_age = '7d'", "deny_file is empty", "1 rule"),
        ("a@1.0.0\nb", "except = 'a'", "a in except lifts a@1.0.0 of deny_file", "3 rules"),
        ("a@1.0.0\nms-2.1.3@*", "except = 'a@2.0.0'", "", "3 rules"),
    ] {
        fs::write(&list, lines).unwrap();
        let site = Site::connected(&settings(rules));
        let started = site.log();
        let [check, reload] = [&["check", "node.toml"][..], &["reload"]].map(|it| site.try_run(it));
        assert!(check.status.success() && reload.status.success(), "{check:?} {reload:?}");
        let printed = String::from_utf8(reload.stdout).unwrap();
        assert!(printed.contains(&format!("in force at npm: {in_force}\n")), "{printed}");
        let [checked, reloaded] =
            [check.stdout, reload.stderr].map(|it| String::from_utf8(it).unwrap());
        assert_eq!(reloaded.is_empty(), warning.is_empty(), "{reloaded}");
        for text in [started, checked, reloaded] {
            assert!(text.contains(warning), "{warning}: {text}");
        }
    }
    let site = Site::connected(&settings(""));
    fs::write(&list, "").unwrap();
    assert!(site.run(&["reload"]).contains("in force at npm: 0 rules"));
}
