//! `docs/osv-to-deny.py`, on records that are written here.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

const OLD_LIST: &str = "old\n";

/// One run of the script, in a folder that had a list.
struct Conversion {
    dir: TempDir,
    is_ok: bool,
    errors: String,
}

impl Conversion {
    fn of(kind: &str, records: &[impl ToString]) -> Self {
        Self::with_damage(kind, records, |_| {})
    }

    fn with_damage(kind: &str, records: &[impl ToString], damage: fn(&mut Vec<u8>)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("list"), OLD_LIST).unwrap();
        fs::create_dir(path("records")).unwrap();
        for (index, record) in records.iter().enumerate() {
            fs::write(path(&format!("records/{index}.json")), record.to_string()).unwrap();
        }
        let python = || {
            let mut python = Command::new("python3");
            python.current_dir(&dir);
            python
        };
        let packed = python().args(["-m", "zipfile", "-c", "all.zip", "records"]).status();
        assert!(packed.unwrap().success());
        let mut archive = fs::read(path("all.zip")).unwrap();
        damage(&mut archive);
        fs::write(path("all.zip"), archive).unwrap();
        let script = super::top().join("docs/osv-to-deny.py");
        let output = python().arg(script).args([kind, "all.zip", "list"]).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        Self { dir, is_ok: output.status.success(), errors }
    }

    fn list(&self) -> String {
        fs::read_to_string(self.dir.path().join("list")).unwrap()
    }

    /// The lines without their reasons, after the program has accepted them for a mirror of `kind`.
    fn entries(&self, kind: &str) -> Vec<String> {
        assert!(self.is_ok, "{}", self.errors);
        let settings = format!(
            "offline = true\nsize = '16MiB'\n[[route]]\nmirror = '{kind}'\ndeny_file = 'list'\n"
        );
        fs::write(self.dir.path().join("straightway.toml"), settings).unwrap();
        let mut check = Command::new(env!("CARGO_BIN_EXE_straightway"));
        let output = check.arg("check").env_clear().current_dir(&self.dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.list().lines().map(|line| line.split_once(" # ").unwrap().0.to_owned()).collect()
    }

    fn warns_of(&self, name: &str) -> bool {
        self.errors.contains(&format!(": {}: ", json!(name)))
    }
}

fn malware(ecosystem: &str, name: &str, mut affected: Value) -> Value {
    affected["package"] = json!({ "ecosystem": ecosystem, "name": name });
    json!({ "id": "MAL-2027-1", "summary": "Malicious code\n*", "affected": [affected] })
}

/// The events are written as `KIND=VERSION`, with spaces between them.
fn range(events: &str) -> Value {
    let events = events.split(' ').map(|event| event.split_once('=').unwrap());
    let events: Value = events.map(|(kind, version)| json!({ kind: version })).collect();
    json!({ "ranges": [{ "type": "SEMVER", "events": events }] })
}

#[test]
fn only_a_range_from_zero_without_an_end_denies_the_whole_name() {
    let cases = [
        ("a", "introduced=0", &["a"][..], false),
        ("b", "introduced=0 fixed=2.0.0", &[], true),
        ("c", "last_affected=2.0.0 introduced=0", &["c@2.0.0"], true),
        ("d", "introduced=1.0.0", &["d@1.0.0"], true),
        ("e", "introduced=1.0.0 last_affected=1.0.0", &["e@1.0.0"], false),
        ("f", "fixed=1.2.0 introduced=1.0.0", &["f@1.0.0"], true),
        ("g", "introduced=0 limit=2.0.0", &[], true),
        ("h", "introduced=0 limit=*", &["h"], false),
        ("i", "introduced=0 fixed=1.0.0 introduced=2.0.0", &["i@2.0.0"], true),
        ("j", "introduced=1.0.0 fixed=1.0.0", &[], true),
    ];
    let mut records = cases.map(|(name, events, ..)| malware("npm", name, range(events))).to_vec();
    let commits = json!({ "ranges": [{ "type": "GIT", "events": [{ "introduced": "0" }] }] });
    records.extend([malware("npm", "commits", commits), malware("npm", "nothing", json!({}))]);
    let run = Conversion::of("npm", &records);
    assert_eq!(run.entries("npm"), cases.map(|case| case.2).concat());
    for (name, _, _, warns) in cases {
        assert_eq!(run.warns_of(name), warns, "{name}: {}", run.errors);
    }
    assert!(run.warns_of("commits") && run.warns_of("nothing"), "{}", run.errors);
}

#[test]
fn a_range_also_ends_at_the_last_version_that_is_known_to_be_affected() {
    let records = [("a", "< 1.0.3"), ("b", "<= 1.0.3")].map(|(name, end)| {
        let mut affected = range("introduced=0");
        affected["database_specific"] = json!({ "last_known_affected_version_range": end });
        malware("npm", name, affected)
    });
    let run = Conversion::of("npm", &records);
    assert_eq!(run.entries("npm"), ["b@1.0.3"]);
    assert!(run.warns_of("b") && run.errors.contains("\"< 1.0.3\""), "{}", run.errors);
}

#[test]
fn the_versions_and_ranges_of_current_malware_in_the_ecosystem_count() {
    let mut both = range("introduced=3.0.0 last_affected=3.0.0");
    both["versions"] = json!(["1.0.0", "2.0.0-rc.1"]);
    let mut withdrawn = malware("npm", "withdrawn", range("introduced=0"));
    withdrawn["withdrawn"] = json!("2027-01-01T00:00:00Z");
    let mut flaw = malware("npm", "flaw", range("introduced=0"));
    flaw["id"] = json!("GHSA-2222-3333-4444");
    let other = malware("PyPI", "other", range("introduced=0"));
    let run = Conversion::of("npm", &[malware("npm", "@a/b", both), withdrawn, flaw, other]);
    assert_eq!(run.entries("npm"), ["@a/b@1.0.0", "@a/b@2.0.0-rc.1", "@a/b@3.0.0"]);
    assert!(run.list().starts_with("@a/b@1.0.0 # malware, see MAL-2027-1\n"));
    assert_eq!(run.errors, "");
    let mode = fs::metadata(run.dir.path().join("list")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o644);
}

#[test]
fn malware_counts_by_the_mark_of_any_database() {
    let marked = |name, place, mark: Value| {
        let mut record = malware("npm", name, range("introduced=0.0.0-0"));
        record["id"] = json!("GHSA-2222-3333-4444");
        record.pointer_mut(place).unwrap()["database_specific"] = mark;
        record
    };
    let mut withdrawn = marked("withdrawn", "", json!({ "cwe_ids": ["CWE-506"] }));
    withdrawn["withdrawn"] = json!("2027-01-01T00:00:00Z");
    let records = [
        marked("hijacked", "", json!({ "cwe_ids": ["CWE-912", "CWE-506"] })),
        marked("lookalike-1.0", "/affected/0", json!({ "categories": ["malicious"] })),
        marked("slow", "", json!({ "cwe_ids": ["CWE-1333", "CWE-5060"] })),
        marked(
            "unsound",
            "/affected/0",
            json!({ "categories": ["memory-corruption"], "cwe_ids": null }),
        ),
        withdrawn,
    ];
    assert_eq!(Conversion::of("npm", &records).entries("npm"), ["hijacked", "lookalike-1.0@*"]);
}

#[test]
fn a_record_adds_no_line_no_wildcard_and_nothing_that_the_node_refuses() {
    let long = "1".repeat(400);
    for (kind, ecosystem, name) in [
        ("npm", "npm", "@a/b"),
        ("pypi", "PyPI", "A_b"),
        ("crates", "crates.io", "a_b"),
        ("go", "Go", "git.example/A/b"),
        ("maven", "Maven", "org.a:b"),
    ] {
        let endings = ["*", "\nc", "\n", "\rc", "#c", " c", "@1.0.0", "=1", "ä", "/..", "\u{1b}"];
        let endings = endings.into_iter().chain(["ZQ0star0qz", &long]);
        let names = endings.map(|ending| [name, ending].concat());
        let names = names.chain(["", "*", "-", "_", ".", "npm:a", "\"a\""].map(str::to_owned));
        // These are names of a crate or a module.
        let names = names.filter(|it| !["crates", "go"].contains(&kind) || !"-_".contains(it));
        let mut records: Vec<_> =
            names.map(|name| malware(ecosystem, &name, range("introduced=0"))).collect();
        let long = format!("1.0.{long}");
        let versions =
            json!(["1.0.0", "*", "", "=*", "1.0.*", "1.0.1\nc", "1.0.2#", "^1.0.0", 1, null, long]);
        let mut record = malware(ecosystem, name, json!({ "versions": versions }));
        record["id"] = json!("MAL-1\n*\r*\u{1b}");
        records.push(record);
        let run = Conversion::of(kind, &records);
        assert_eq!(run.entries(kind), [format!("{name}@1.0.0")]);
        assert!(!run.list().contains(['*', '\r']) && !run.errors.contains(['\u{1b}', '\r']));
        assert_eq!(run.errors.lines().count(), records.len() - 1 + 10, "{}", run.errors);
    }
}

#[test]
fn a_failed_run_leaves_the_old_list() {
    let good = malware("npm", "a", range("introduced=0")).to_string();
    let shapeless = malware("npm", "b", json!({ "versions": "1.0.0" })).to_string();
    for run in [
        Conversion::with_damage("npm", &[&good], |archive| archive.truncate(archive.len() / 2)),
        Conversion::of("npm", &[&good, &good[..20]]),
        Conversion::of("npm", &[&good, &shapeless]),
        Conversion::of("pypi", &[&good]),
    ] {
        assert!(!run.is_ok && run.errors.starts_with("error: all.zip "), "{}", run.errors);
        assert_eq!(run.list(), OLD_LIST);
    }
}
