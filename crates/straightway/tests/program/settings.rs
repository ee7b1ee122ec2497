//! The forms that settings take, the warnings about those without an effect, and the help that lists them.
use std::fs;
use std::process::Command;

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};

/// What a command prints in a folder with this configuration file. The command must succeed.
fn printed(file: &str, args: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("straightway.toml"), file).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    let output = command.args(args).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{file} {args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_list_and_a_repeated_flag_mean_the_same_as_commas() {
    let addresses = ["127.0.0.1:1", "[::1]:2"];
    for (key, [first, second]) in [
        ("listen", addresses),
        ("cluster_advertise", addresses),
        ("origins", ["https://a.example", "https://b.example"]),
    ] {
        let line = format!("\n{key} = \"{first},{second}\"\n");
        let file = format!("cluster = true\n{key} = ['{first}', '{second}']");
        assert!(printed(&file, &["serve", "--print-config"]).contains(&line), "{key}");
        let flag = format!("--{}", key.replace('_', "-"));
        let args = ["serve", "--print-config", &flag, first, &flag, second];
        assert!(printed("", &args).contains(&line), "{flag}");
    }
}

#[test]
fn flags_of_client_commands_are_warned_of() {
    let log = Setup::start("", &["--json"]).log();
    assert!(log.contains("--json has no effect") && !log.contains("--url"), "{log}");
}

#[test]
fn the_lifetime_of_the_node_is_warned_of_and_shares_no_response() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("for one user"));
    let setup = Setup::start("", &["--origin", &origin.url(), "--ttl", "1h"]);
    let log = setup.log();
    assert!(log.contains("ttl is for objects of the node itself"), "{log}");
    assert_eq!((setup.get("/a").0, setup.get("/a").0), (200, 200));
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn check_warns_of_settings_for_own_objects_if_there_can_be_none() {
    for (file, warns) in [
        ("ttl = '1h'\norigin = 'http://a'", true),
        ("web = true\n[[route]]\norigin = 'http://a'", true),
        ("ttl = 0\norigin = 'http://a'", false),
        ("ttl = '1h'", false),
        ("ttl = '1h'\n[[route]]\npath = '/a/'\norigin = 'http://a'", false),
        ("ttl = '1h'\norigin = 'http://a'\n[[route]]\npath = '/own/'\nweb = true", false),
    ] {
        let report = printed(file, &["check"]);
        assert_eq!(report.contains(":1:7: warning: "), warns, "{file}: {report}");
    }
}

#[test]
fn the_short_help_has_a_dozen_flags_and_the_long_one_has_groups() {
    let flags = |help: &str| help.lines().filter(|line| line.starts_with("      --")).count();
    let short = printed("", &["serve", "-h"]);
    let long = printed("", &["serve", "--help"]);
    assert_eq!(flags(&short), 12, "{short}");
    let (ungrouped, grouped) = long.split_once("\nOrigins and protocols:\n").expect(&long);
    assert_eq!(flags(ungrouped), 0, "each flag needs a group: {ungrouped}");
    assert!(flags(grouped) > 60 && grouped.contains("\nCluster:\n"), "{long}");
}

#[test]
fn the_manual_page_describes_the_flags_that_the_short_help_leaves_out() {
    let dir = tempfile::tempdir().unwrap();
    printed("", &["man", dir.path().to_str().unwrap()]);
    let page = fs::read_to_string(dir.path().join("straightway-serve.1")).unwrap();
    assert!(page.contains("Ping a subscriber"), "{page}");
}
