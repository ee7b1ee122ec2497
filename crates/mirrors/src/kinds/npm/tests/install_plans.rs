//! What a plan guesses from audits and documents, and how far it runs ahead of its client.
use proptest::prelude::*;
use serde_json::{Map, Value, json};

use crate::kinds::npm::preset::Npm;
use crate::tests::table::read_table;
use crate::{Guess, GuessedContent, InstallItem, InstallPlan, InstallRules as _};

fn item_at(path: &str, accept: &'static str) -> Option<InstallItem> {
    Npm.item_at(path, accept)
}

fn item(path: &str) -> InstallItem {
    item_at(path, "short").unwrap()
}

fn guesses(plan: &mut InstallPlan) -> Vec<Guess> {
    std::iter::from_fn(|| plan.next_guess()).collect()
}

fn paths(plan: &mut InstallPlan) -> Vec<String> {
    guesses(plan).iter().map(|guess| guess.item.path().to_owned()).collect()
}

fn audit(plan: &mut InstallPlan, count: usize, more: &Value) {
    let mut packages = more.as_object().unwrap().clone();
    packages.extend((0..count).map(|number| (format!("p{number:03}"), json!(["1"]))));
    let body = Value::from(packages).to_string();
    plan.note_audit(Npm.audited_files(body.as_bytes(), "npm/11 node/v22 linux x64 ci/x"));
}

fn download(plan: &mut InstallPlan, count: usize) {
    for number in 0..count {
        plan.note_request(&item(&format!("p{number:03}/-/p{number:03}-1.tgz")));
    }
}

fn follow(plan: &mut InstallPlan, guess: &Guess, document: &Value) {
    assert!(guess.has_dependencies());
    let table = read_table("npm", guess.item.path(), document.to_string().as_bytes(), 11);
    plan.extend(Npm.follow(
        guess,
        GuessedContent::Document { table: &table, mirror_path: "/" },
        "",
    ));
}

/// A plan with open windows, and its guesses after the client has chosen a version with these dependencies.
fn after_root(dependencies: &Value) -> (InstallPlan, Vec<Guess>) {
    let mut plan = InstallPlan::default();
    audit(&mut plan, 8, &json!({}));
    download(&mut plan, 8);
    plan.note_resolved(&item("app"));
    plan.note_request(&item("app/-/app-1.0.0.tgz"));
    let optional: Map<_, _> = (0..8).map(|number| (format!("o{number}"), json!("1"))).collect();
    for name in optional.keys() {
        plan.note_request(&item_at(name, "application/json").unwrap());
    }
    let [root] = guesses(&mut plan).try_into().unwrap();
    let version = json!({ "dist": { "tarball": "/app-1.0.0.tgz" }, "dependencies": dependencies, "optionalDependencies": optional });
    follow(&mut plan, &root, &json!({ "versions": { "1.0.0": version } }));
    let guesses = guesses(&mut plan);
    (plan, guesses)
}

#[test]
fn each_expected_request_allows_four_fetches() {
    let mut plan = InstallPlan::default();
    audit(&mut plan, 1000, &json!({}));
    for (requested, started) in [(7, 0), (8, 32), (8, 0), (10, 8)] {
        download(&mut plan, requested);
        assert_eq!(guesses(&mut plan).len(), started);
    }
    download(&mut plan, 500);
    audit(&mut plan, 0, &json!({ "other": ["1"] }));
    assert!(guesses(&mut plan).is_empty(), "an audit alone is no install");
}

#[test]
fn a_client_that_has_most_tarballs_itself_gets_no_guesses() {
    let mut plan = InstallPlan::default();
    audit(&mut plan, 1000, &json!({}));
    for number in (0..1000).step_by(7) {
        plan.note_request(&item(&format!("p{number:03}/-/p{number:03}-1.tgz")));
    }
    assert!(guesses(&mut plan).is_empty());
}

#[test]
fn requests_before_an_audit_count_and_its_repetition_changes_nothing() {
    let mut plan = InstallPlan::default();
    download(&mut plan, 8);
    audit(&mut plan, 1000, &json!({}));
    audit(&mut plan, 1000, &json!({}));
    assert_eq!(guesses(&mut plan).len(), 32);
    plan.give_up();
    download(&mut plan, 100);
    assert!(guesses(&mut plan).is_empty());
}

#[test]
fn only_builds_for_the_platform_of_the_client_are_guessed_and_come_first() {
    let mut plan = InstallPlan::default();
    audit(
        &mut plan,
        8,
        &json!({ "@a/linux-x64": ["1"], "a-darwin-x64": ["1"], "a-linux-x64-musl": ["1"], "@a/b": ["1", "2"] }),
    );
    download(&mut plan, 8);
    assert_eq!(
        paths(&mut plan),
        ["@a/linux-x64/-/linux-x64-1.tgz", "@a/b/-/b-1.tgz", "@a/b/-/b-2.tgz"]
    );
}

#[test]
fn a_range_leads_to_the_version_that_npm_chooses() {
    let version = |number: &str| {
        (number.to_owned(), json!({ "dist": { "tarball": format!("/a-{number}.tgz") } }))
    };
    let versions: Map<_, _> =
        ["1.2.0", "1.10.0", "1.11.0-rc.1", "2.0.0", "2.1.0"].map(version).into_iter().collect();
    let document =
        json!({ "dist-tags": { "latest": "2.0.0", "next": "2.1.0" }, "versions": versions });
    for (name, specifier, expected) in [
        ("a", "^1.0.0", "1.10.0"),
        ("a", "^1.11.0-rc.0", "1.11.0-rc.1"),
        ("a", "1.x || >=2", "2.0.0"),
        ("a", "next", "2.1.0"),
        ("alias", "npm:a@~1.2", "1.2.0"),
    ] {
        let (mut plan, guesses) = after_root(
            &json!({ name: specifier, "b": "github:o/b", "c": "file:../c", "d": "o/d" }),
        );
        let [guess] = guesses.try_into().unwrap();
        follow(&mut plan, &guess, &document);
        assert_eq!(paths(&mut plan), [format!("a/-/a-{expected}.tgz")], "{specifier}");
    }
}

proptest! {
    #[test]
    fn a_guess_is_always_a_path_of_its_package(name in r"(@|/|\.|-|_|a|a|%2f|\?|#){1,6}", version in r"1(\.|/|-|0|\?| |\||18446744073709551615){0,5}") {
        let (mut plan, mut found) = after_root(&json!({ &name: version }));
        for guess in &found {
            follow(&mut plan, guess, &json!({ "versions": { &version: { "dist": { "tarball": "/a" } } } }));
        }
        found.extend(guesses(&mut plan));
        let mut plan = InstallPlan::default();
        audit(&mut plan, 8, &json!({ &name: [version] }));
        download(&mut plan, 8);
        for guess in found.into_iter().chain(guesses(&mut plan)) {
            let path = guess.item.path();
            prop_assert!(!path.contains(['?', '#']) && !path.starts_with("-/"));
            prop_assert!(path.split('/').all(|segment| !matches!(segment, "" | "." | "..")));
            prop_assert_eq!(item_at(path, "short"), Some(guess.item));
        }
    }
}
