//! The tables of settings and statistics in the documents match the program.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::process::Command;

const SETTINGS: &str = include_str!("../../../../docs/reference/settings.md");
const METRICS: &str = include_str!("../../../../docs/reference/metrics.md");
const INTERNAL_METRICS: &str = include_str!("../../../../docs/internals/metrics.md");
const README: &str = include_str!("../../../../README.md");

#[test]
fn every_flag_of_serve_is_in_the_document_of_settings() {
    let output = Command::new(env!("CARGO_BIN_EXE_straightway"))
        .args(["serve", "--help"])
        .output()
        .expect("it runs");
    let help = String::from_utf8(output.stdout).expect("text");
    let flags: Vec<&str> = help
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("--"))
        .filter_map(|rest| rest.split([' ', '=', ',']).next())
        .collect();
    assert!(flags.len() > 20, "{help}");
    for flag in flags {
        assert!(
            SETTINGS.contains(&format!("`--{flag}")),
            "--{flag} is not in docs/reference/settings.md"
        );
    }
}

#[test]
fn the_table_of_metrics_is_the_one_that_the_program_makes() {
    for row in straightway::admin::table::markdown().lines() {
        assert!(
            METRICS.contains(row) || INTERNAL_METRICS.contains(row),
            "docs/reference/metrics.md or docs/internals/metrics.md needs: {row}"
        );
    }
}

#[test]
fn every_reason_is_in_the_document_of_caching() {
    let caching = include_str!("../../../../docs/reference/caching.md");
    for reason in straightway_proxy::Reason::ALL {
        assert!(caching.contains(&format!("`{}`", reason.name())), "{reason:?}");
    }
}

#[test]
fn the_readme_shows_both_commands() {
    for command in ["cargo run --release -- serve", "cargo xtask test"] {
        assert!(README.contains(command), "{command}");
    }
}

#[test]
fn no_example_empties_the_configuration_file() {
    assert!(!SETTINGS.contains("> straightway.toml") && !README.contains("> straightway.toml"));
}
