//! Origins and routes on the command line and in the configuration file: the errors that are reported before a node starts.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::path::Path;
use std::process::Command;

use serde_json::Value;

struct Outcome {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn run(dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> Outcome {
    let output = Command::new(env!("CARGO_BIN_EXE_straightway"))
        .args(args)
        .envs(variables.iter().copied())
        .current_dir(dir)
        .output()
        .expect("the program runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Outcome {
        code: output.status.code(),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    }
}

fn folder_with(text: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    std::fs::write(dir.path().join("straightway.toml"), text).expect("written");
    dir
}

const GOOD: &str = "size = \"2GiB\"\n\n[[route]]\nhost = \"*.example.org\"\norigin = [\"https://a.example\", \"https://b.example\"]\n\n\
                    [route.request_headers]\ncookie = false\n";
const BAD: &str =
    "sise = \"4MiB\"\nsize = \"4XB\"\n[[route]]\npath = \"pool\"\norigin = \"http://a\"\n";

#[test]
fn check_names_every_fault_with_line_and_column() {
    let dir = folder_with(BAD.as_bytes());
    let wrong = run(dir.path(), &["check"], &[]);
    assert_eq!(wrong.code, Some(1));
    let places: Vec<&str> =
        wrong.stdout.lines().filter_map(|line| line.split(": ").next()).collect();
    assert_eq!(
        places,
        ["straightway.toml:1:1", "straightway.toml:2:8", "straightway.toml:4:8"],
        "{}",
        wrong.stdout
    );
    let json = run(dir.path(), &["check", "straightway.toml", "--json"], &[]);
    assert_eq!(json.code, Some(1));
    let json: Value = serde_json::from_str(&json.stdout).expect("JSON");
    assert_eq!((&json["errors"][2]["line"], &json["errors"][2]["column"]), (&4.into(), &8.into()));
    assert_eq!(json["warnings"], Value::Array(Vec::new()));
    let missing = run(dir.path(), &["check", "missing.toml"], &[]);
    assert!(
        missing.code == Some(2) && missing.stderr.contains("missing.toml"),
        "{}",
        missing.stderr
    );
}

#[test]
fn check_names_the_faults_that_a_start_would_meet() {
    for (settings, code, place, word) in [
        ("block_size = 1000", 1, ":2:14: ", "power of two"),
        ("size = \"1K\"", 1, ":2:8: ", "at least 1 MiB"),
        ("tls_cert = \"straightway.toml\"\ntls_key = \"k\"", 1, ":2:12: ", "certificate"),
        ("private = \"/\"", 0, ":2:11: warning: ", "token"),
        ("listen = \"localhost:80\"\nadmin = \":81\"", 0, ":3:9: warning: ", "token"),
    ] {
        let dir = folder_with(format!("workers = 1\n{settings}\n").as_bytes());
        let checked = run(dir.path(), &["check"], &[]);
        let stdout = &checked.stdout;
        assert!(stdout.contains(place) && stdout.contains(word), "{settings}: {stdout}");
        assert_eq!(checked.code, Some(code), "{settings}");
        assert!(!dir.path().join("straightway.cache").exists());
    }
}

#[test]
fn serve_refuses_a_file_with_the_same_messages() {
    let dir = folder_with(BAD.as_bytes());
    let checked = run(dir.path(), &["check"], &[]);
    let served = run(dir.path(), &["serve"], &[]);
    assert_eq!(served.code, Some(2));
    for line in checked.stdout.lines() {
        assert!(served.stderr.contains(line), "{line}: {}", served.stderr);
    }
    // A flag replaces the wrong size, but nothing replaces a wrong key.
    let served = run(dir.path(), &["serve", "--size", "4MiB"], &[]);
    assert!(served.stderr.contains("sise") && !served.stderr.contains("4XB"), "{}", served.stderr);
}

#[test]
fn a_mistyped_private_path_is_named_with_the_route_that_it_leaves_open() {
    for (private, open_path) in [
        ("'/hugingface/'", Some("/huggingface/")),
        ("'/hugginface/acme/'", Some("/huggingface/acme/")),
        ("'/docker/acme/'", Some("/v2/acme/")),
        ("'/Our%20Mirrors/pypi'", Some("/our mirrors/pypi/")),
        ("'/our%20mirrors/ppyi/'", Some("/our mirrors/pypi/")),
        ("'/hugingface/', '/huggingface/'", None),
        ("'/HuggingFace/acme/', '/our%20mirrors/pypi/', '/hug'", None),
        ("'/builds/', '/v8/', '/rpm/'", None),
        ("'/'", None),
    ] {
        let text = format!(
            "token_file = 't'\nprivate = [{private}]\nmirror = ['huggingface=http://a', 'docker=http://b', 'npm=http://c']\n\
             [[route]]\nmirror = 'pypi'\npath = '/our%20mirrors/pypi/'\norigin = 'http://d'"
        );
        let dir = folder_with(text.as_bytes());
        std::fs::write(dir.path().join("t"), "secret").expect("written");
        let checked = run(dir.path(), &["check"], &[]);
        assert_eq!(checked.code, Some(0), "{}", checked.stdout);
        let named_path = checked.stdout.split_once("and leaves \"");
        let named_path = named_path.and_then(|(_, rest)| rest.split('"').next());
        assert_eq!(named_path, open_path, "{private}: {}", checked.stdout);
    }
}

#[test]
fn files_work_as_windows_saves_them() {
    let text = GOOD.replace("2GiB", "2MiB").replace('\n', "\r\n");
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{text}").into_bytes(), utf16] {
        let checked = run(folder_with(&bytes).path(), &["check"], &[]);
        assert_eq!(
            (checked.code, checked.stdout.as_str()),
            (Some(0), "straightway.toml can be used: 1 route\n")
        );
    }
}

#[test]
fn names_and_units_may_have_capitals_and_a_carriage_return() {
    let file = "log_format = \"JSON\"\n[[route]]\norigin = \"http://a\"\nquery = \"IGNORE\"\n[[token]]\nfile = \"t\"\naccess = \"Write\"\n";
    let dir = folder_with(file.as_bytes());
    std::fs::write(dir.path().join("t"), "secret").expect("written");
    let variables = [
        ("STRAIGHTWAY_CONFIG", "straightway.toml\r"),
        ("STRAIGHTWAY_PROTOCOL", "NX\r"),
        ("STRAIGHTWAY_LIMIT_REQUESTS", "600/Min\r"),
        ("STRAIGHTWAY_LIMIT_BANDWIDTH", "10MiB/s\r"),
    ];
    let printed = run(dir.path(), &["serve", "--print-config"], &variables);
    assert_eq!(printed.code, Some(0), "{}", printed.stderr);
    assert!(printed.stdout.contains("\nlog_format = \"JSON\""), "{}", printed.stdout);
}

#[test]
fn the_printed_configuration_is_one_that_means_the_same() {
    let dir = folder_with(GOOD.as_bytes());
    let print = |variables: &[(&str, &str)], args: &[&str]| {
        let printed = run(dir.path(), &[&["serve", "--print-config"], args].concat(), variables);
        assert_eq!(printed.code, Some(0), "{}", printed.stderr);
        printed.stdout
    };
    let printed = print(&[("STRAIGHTWAY_ORIGIN", "http://a,./files")], &[]);
    assert!(printed.contains("origin = [\"http://a\", \"./files\"]"), "{printed}");
    assert!(printed.contains("[[route]]") && printed.contains("cookie = false"), "{printed}");
    let flags = ["--origin", "127.0.0.1:3000", "--origin", "localhost:3001"];
    let by_flag = print(&[("STRAIGHTWAY_ORIGIN", "http://a")], &flags);
    assert!(by_flag.contains("origin = [\"127.0.0.1:3000\", \"localhost:3001\"]"), "{by_flag}");
    std::fs::write(dir.path().join("straightway.toml"), &by_flag).expect("written");
    assert_eq!(print(&[], &[]), by_flag);
}

#[test]
fn an_origin_that_cannot_be_one_is_refused_with_a_reason() {
    let dir = tempfile::tempdir().expect("a folder");
    for (origin, words) in [
        ("http://me:secret@host", "user name or password"),
        ("http://host/?a", "query"),
        ("http://host/#a", "fragment"),
        ("host", "http://host"),
    ] {
        let refused = run(dir.path(), &["serve", "--origin", origin], &[]);
        assert_eq!(refused.code, Some(2), "{origin}");
        assert!(
            refused.stderr.contains(words) && !refused.stderr.contains("secret"),
            "{}",
            refused.stderr
        );
    }
}

#[test]
fn the_document_has_every_key_of_a_route_and_examples_that_work() {
    const DOCUMENT: &str = include_str!("../../../../docs/reference/routes.md");
    let mut examples = 0;
    for example in DOCUMENT.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next()) {
        let dir = folder_with(example.as_bytes());
        std::fs::create_dir(dir.path().join("files")).expect("made");
        let checked = run(dir.path(), &["check", "--quiet"], &[]);
        assert_eq!((checked.code, checked.stdout.as_str()), (Some(0), ""), "{example}");
        examples += 1;
    }
    assert!(examples > 0);
    let unknown =
        run(folder_with(b"[[route]]\norigin = \"http://a\"\ncolour = 1\n").path(), &["check"], &[]);
    let (_, known) = unknown.stdout.trim_end().split_once("known are ").expect("a list");
    for key in known.split(", ") {
        assert!(
            DOCUMENT.contains(&format!("\n| `{key}` |")),
            "docs/reference/routes.md lacks {key}"
        );
    }
}
