//! What follows from a project's page and from a wheel's metadata, for pip and for uv.
use proptest::prelude::*;
use serde_json::json;

use crate::installs::Wanted;
use crate::kinds::pypi::preset::PyPi;
use crate::tests::table::read_table;
use crate::{Guess, GuessedContent, InstallItem, InstallPlan, InstallRules as _};

const PIP: &str = r#"pip/25.0 {"ci":null,"cpu":"x86_64","distro":{"libc":{"lib":"glibc"},"name":"Debian"},"installer":{"name":"pip"},"python":"3.12.1","system":{"name":"Linux"}}"#;
const PIP_ON_ALPINE: &str = r#"pip/25.0 {"cpu":"x86_64","distro":{"name":"Alpine"},"python":"3.12.1","system":{"name":"Linux"}}"#;
const PIP_ON_WINDOWS: &str =
    r#"pip/25.0 {"cpu":"AMD64","python":"3.9.1","system":{"name":"Windows"}}"#;
const UV_LOCK: &str = r#"uv/0.14.0 {"installer":{"name":"uv","subcommand":["lock"]},"python":"3.12.1","distro":null,"system":{"name":"Darwin"},"cpu":"arm64"}"#;

fn item(path: &str) -> InstallItem {
    PyPi.item_at(path, "json").unwrap()
}

fn range(range: &str) -> Wanted {
    Wanted::Range { range: range.to_owned(), extras: Vec::new() }
}

/// A file with `yanked` or `huge` in its name is so.
fn follow_page(guess: &Guess, names: &[&str], user_agent: &str) -> Vec<Guess> {
    let file = |name: &&str| {
        let size = if name.contains("huge") { 17 << 20 } else { 1 };
        json!({ "url": format!("/pypi/f/{name}"), "core-metadata": true, "size": size, "yanked": name.contains("yanked") })
    };
    let page = json!({ "files": names.iter().map(file).collect::<Vec<_>>() }).to_string();
    let table = read_table("pypi", guess.item.path(), page.as_bytes(), 11);
    PyPi.follow(
        guess,
        GuessedContent::Document { table: &table, mirror_path: "/pypi/" },
        user_agent,
    )
}

fn after_page(wanted: Wanted, names: &[&str], user_agent: &str) -> Vec<Guess> {
    follow_page(&Guess { wanted: Some(wanted), ..Guess::of(item("cpu/a/")) }, names, user_agent)
}

fn paid_paths(guesses: &[Guess]) -> Vec<&str> {
    guesses.iter().filter(|guess| !guess.is_free).map(|guess| guess.item.path()).collect()
}

fn after_metadata(text: &str, extras: &[&str], user_agent: &str) -> Vec<Guess> {
    let extras = extras.iter().map(ToString::to_string).collect();
    let wanted = Wanted::Range { range: String::new(), extras };
    let metadata = after_page(wanted, &["a-1-py3-none-any.whl"], user_agent).remove(0);
    PyPi.follow(&metadata, GuessedContent::Metadata(text.as_bytes()), user_agent)
}

#[test]
fn only_the_usual_spelling_of_a_page_and_the_files_of_wheels_are_items() {
    for path in ["simple/a-b/", "cpu/a/", "a/", "-/f.example:8/a-1%2Bcpu-py3-none-any.whl.metadata"]
    {
        assert_eq!(item(path).path(), path);
    }
    assert_eq!(item("a-1+cpu-py3-none-any.whl"), item("a-1%2bcpu-py3-none-any.whl"));
    for path in
        ["", "simple/", "simple/a", "simple/A/", "../a/", "/a/", "pypi/a/json", "a-1.tar.gz"]
    {
        assert_eq!(PyPi.item_at(path, "json"), None, "{path}");
    }
}

#[test]
fn a_range_leads_to_the_highest_version_that_has_a_wheel_for_the_client() {
    let names = [
        "a-1.2-py3-none-any.whl",
        "a-1.10-py3-none-any.whl",
        "a-2-py3-none-any.whl",
        "a-3-1yanked-py3-none-any.whl",
        "a-4-cp313-cp313-manylinux1_x86_64.whl",
        "a-5.tar.gz",
        "a-6rc1-py3-none-any.whl",
    ];
    for (wanted, version) in [
        (Wanted::Latest, "2"),
        (range(">=1, <2"), "1.10"),
        (range("==1.2.*"), "1.2"),
        (range(">=1b1"), "6rc1"),
        (range(">2"), "6rc1"),
    ] {
        let expected = format!("f/a-{version}-py3-none-any.whl.metadata");
        assert_eq!(paid_paths(&after_page(wanted, &names, PIP)), [expected]);
    }
    assert!(after_page(range(">7"), &names, PIP).is_empty());
}

#[test]
fn each_installer_reads_the_metadata_of_another_wheel() {
    let names = [
        "a-1-cp311-cp311-macosx_11_0_arm64.whl",
        "a-1-cp312-cp312-macosx_10_9_x86_64.whl",
        "a-1-cp312-cp312-macosx_11_0_arm64.whl",
        "a-1-cp312-cp312-manylinux_2_28_x86_64.whl",
        "a-1-cp312-cp312-manylinux_2_5_x86_64.manylinux1_x86_64.whl",
        "a-1-cp38-abi3-manylinux_2_34_x86_64.whl",
        "a-1-cp38-abi3-musllinux_1_2_x86_64.whl",
        "a-1-py3-none-any.whl",
    ];
    let uv_pip = UV_LOCK.replace(r#""lock""#, r#""pip","install""#);
    for (user_agent, index) in
        [(PIP, 3), (PIP_ON_ALPINE, 6), (PIP_ON_WINDOWS, 7), (UV_LOCK, 1), (&uv_pip, 2), ("curl", 0)]
    {
        let guesses = after_page(Wanted::Latest, &names, user_agent);
        assert_eq!(paid_paths(&guesses), [format!("f/{}.metadata", names[index])], "{user_agent}");
    }
}

#[test]
fn markers_and_extras_choose_the_dependencies() {
    let text = "Name: a\r\nRequires-Dist: B_b (>=1)\r\nrequires-dist: c[X_x, y]; sys_platform\r\n == 'win32'\r\n\
                Requires-Dist: d; python_version < '3.10'\r\nRequires-Dist: e; extra == 'Fast_Er'\r\n\
                Requires-Dist: f @ https://f.example/f.whl\r\nRequires-Dist: g; (\r\n\r\nRequires-Dist: h";
    for (user_agent, extras, expected) in [
        (PIP, &[][..], &["cpu/b-b/"][..]),
        (PIP, &["fast-er"], &["cpu/b-b/", "cpu/e/"]),
        (PIP_ON_WINDOWS, &[], &["cpu/b-b/", "cpu/c/", "cpu/d/"]),
        (UV_LOCK, &[], &["cpu/b-b/", "cpu/c/"]),
    ] {
        assert_eq!(paid_paths(&after_metadata(text, extras, user_agent)), expected);
    }
    let wanted = after_metadata(text, &[], UV_LOCK).remove(1).wanted;
    assert!(matches!(wanted, Some(Wanted::Range { extras, .. }) if extras == ["x-x", "y"]));
}

#[test]
fn a_wheel_is_guessed_only_for_pip_and_after_its_metadata() {
    let names =
        ["a-1-py3-none-any.whl", "a-2-1huge-py3-none-any.whl", "a-3-py3-none-any.whl?key=1"];
    let after = |name: &str, user_agent| {
        after_page(Wanted::Chosen(item(&format!("f/{name}.metadata"))), &names, user_agent)
    };
    assert_eq!(paid_paths(&after(names[0], PIP)), ["f/a-1-py3-none-any.whl"]);
    for (name, user_agent) in [(names[0], UV_LOCK), (names[1], PIP)] {
        let [metadata] = after(name, user_agent).try_into().unwrap();
        assert!(metadata.is_free && metadata.has_dependencies());
    }
    // A signed link, and a version that only this site has.
    assert!(
        after("a-3-py3-none-any.whl", PIP).is_empty()
            && after("a-4-py3-none-any.whl", PIP).is_empty()
    );
}

#[test]
fn the_wheel_of_a_version_that_pip_has_rejected_is_not_fetched() {
    let mut plan = InstallPlan::default();
    let wheel = |project: usize, version: usize| format!("p{project}-{version}-py3-none-any.whl");
    for project in 0..9 {
        plan.note_resolved(&item(&format!("simple/p{project}/")));
        plan.next_guess().unwrap();
        for name in [wheel(project, 2), wheel(project, 1)] {
            plan.note_request(&item(&format!("f/{name}.metadata")));
            let page = plan.next_guess().unwrap();
            plan.extend(follow_page(&page, &[&name], PIP));
            plan.next_guess().unwrap();
        }
    }
    for project in 0..8 {
        assert!(plan.next_guess().is_none());
        plan.note_request(&item(&format!("f/{}", wheel(project, 1))));
    }
    let guesses: Vec<_> = std::iter::from_fn(|| plan.next_guess()).collect();
    assert_eq!(paid_paths(&guesses), [format!("f/{}", wheel(8, 1))]);
}

proptest! {
    #[test]
    fn a_dependency_is_always_a_page_of_the_same_index(line in r#"(a|A|/|\.|_|%2f|\?|\[|\]|\(|;|>=1|é| |"|extra==){0,8}"#) {
        for guess in after_metadata(&format!("Requires-Dist: {line}"), &[], &line) {
            let name = guess.item.path().strip_prefix("cpu/").and_then(|path| path.strip_suffix('/'));
            prop_assert!(name.is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')));
        }
    }
}
