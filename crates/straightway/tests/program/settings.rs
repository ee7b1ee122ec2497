//! The forms that settings take, the warnings about those without an effect, and the help that lists them.
use std::fs;
use std::process::Command;

use crate::mirrors::Setup;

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
