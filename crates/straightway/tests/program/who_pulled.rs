//! `stat`, `reload` and `export` tell an operator which denied versions are stored, and who has pulled them.
use std::net::Ipv4Addr;

use serde_json::Value;
use straightway_testing::wait_until;

use crate::origins::site::Site;
use crate::version_rules::registry::{Registry, tarball};

const NAME: &str = "npm:demo@1.1.0";

fn start(registry: &Registry) -> Site {
    Site::connected(&format!("trust_proxy = '127.0.0.1'\n{}", registry.routes("")))
}

fn pull_from(site: &Site, clients: std::ops::Range<u32>) {
    let mut proxy = site.node.client();
    let path = format!("/npm{}", tarball("demo", "1.1.0"));
    for number in clients {
        let address = Ipv4Addr::from((10 << 24) + number).to_string();
        let answer = proxy.request("GET", &path, &[("x-forwarded-for", &address)], None).unwrap();
        assert_eq!(answer.status, 200);
    }
}

/// Standard output and standard error.
fn output_of(site: &Site, words: &[&str]) -> String {
    let output = site.try_run(words);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn stat_names_all_clients_after_a_kill_and_after_rm() {
    let registry = Registry::start();
    let mut site = start(&registry);
    site.run(&["warm", NAME]);
    pull_from(&site, 0..300);
    let count = |site: &Site| {
        output_of(site, &["stat", NAME]).lines().filter(|line| line.starts_with("10.0.")).count()
    };
    assert_eq!(count(&site), 300);
    let rows: Value = site.run(&["ls", "npm:demo", "--json"]).parse().unwrap();
    assert_eq!(rows[0]["recent_clients"].as_array().unwrap().len(), 10);
    let folder = site.command(&[]).get_current_dir().unwrap().to_owned();
    wait_until("the last client is written", || {
        let mut folders = std::fs::read_dir(&folder).unwrap().flatten();
        folders.any(|entry| {
            std::fs::read_to_string(entry.path().join("pulls"))
                .is_ok_and(|text| text.contains("\"10.0.1.43\"") && text.ends_with('\n'))
        })
    });
    site.kill_and_start();
    assert_eq!(count(&site), 300);
    site.run(&["rm", "npm:demo"]);
    assert_eq!(count(&site), 300);
    assert_eq!(site.try_run(&["stat", NAME]).status.code(), Some(1));
    assert!(!output_of(&site, &["stat", NAME]).contains("dropped"));
    assert!(!output_of(&site, &["stat", "npm:demo@1.0.0"]).contains("10.0."));

    pull_from(&site, 300..4100);
    site.restart();
    assert_eq!(count(&site), 4096);
    assert!(output_of(&site, &["stat", NAME]).contains("dropped"));
}

#[test]
fn a_denied_version_is_named_and_can_be_exported_imported_and_removed() {
    let registry = Registry::start();
    let site = start(&registry);
    site.run(&["warm", "--keep", "forever", NAME, "pypi:demo@1.1.0"]);
    site.run(&["warm", "npm:demo@1.0.0"]);
    pull_from(&site, 7..8);
    let reload = |from: &str, to: &str| {
        site.edit_settings(|settings| settings.replace(from, to));
        let report: Value = site.run(&["reload", "--json"]).parse().unwrap();
        report["denied"].to_string()
    };
    let rule = "deny = ['demo@1.1.0']";
    assert_eq!(reload("# more rules", rule), r#"["npm:demo@1.1.0","pypi:demo@1.1.0"]"#);
    assert_eq!(reload(rule, rule), "null");
    let list = site.run(&["ls", "npm:"]);
    let marked: Vec<_> = list.lines().filter(|line| line.contains("denied")).collect();
    assert!(matches!(marked[..], [line] if line.contains("1.1.0")), "{list}");
    assert_eq!(reload("demo@1.1.0", "demo"), r#"["npm:demo@1.0.0"]"#);
    let details = output_of(&site, &["stat", NAME]);
    assert!(details.contains("10.0.0.7") && details.contains("denied  "), "{details}");

    let warnings = output_of(&site, &["export", "--kept", "-o", "warned.tar"]);
    assert!(warnings.contains(&format!("{NAME} is in the bundle, and is denied")), "{warnings}");
    let other = Site::offline(&registry.routes("deny = ['demo']"));
    other.run(&["import", &site.export(&["--kept"]), "--keep", "forever"]);
    let path = format!("/npm{}", tarball("demo", "1.1.0"));
    assert_eq!(other.get(&path).status, 403);
    other.export(&[NAME]);
    other.edit_settings(|settings| settings.replace("deny = ['demo']", ""));
    other.run(&["reload"]);
    assert_eq!(other.get(&path).status, 200);

    site.run(&["rm", NAME]);
    assert!(!site.run(&["ls", "npm:"]).contains("1.1.0"));
    assert!(output_of(&site, &["stat", NAME]).contains("10.0.0.7"));
}
