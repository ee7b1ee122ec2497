//! The locks of pixi and conda-lock, and explicit lists.
use std::fmt::Write as _;
use std::path::Path;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use crate::lock::tests::formats::assert_refused;
use crate::lock::tests::{machine, read};
use crate::lock::{LockFormat, LockedPackage, ParsedLockFile};
use crate::preset::{FetchPlan, WantedVersion};
use crate::tests::table::filled;

const PIXI_5: &str = "version: 5
environments:
  default:
    channels:
    - url: https://c.example/t/s3cret/team/
    packages:
      linux-64:
      - conda: https://c.example/t/s3cret/team/linux-64/a-1-0.conda
      - pypi: https://f.example/packages/w-2-py3-none-any.whl
      - pypi: .
      osx-arm64:
      - conda: https://c.example/t/s3cret/team/osx-arm64/a-1-0.conda
packages:
- kind: conda
  name: a
  url: https://c.example/t/s3cret/team/linux-64/a-1-0.conda
  sha256: {64}
- kind: conda
  name: a
  url: https://c.example/t/s3cret/team/osx-arm64/a-1-0.conda
  md5: {32}
- kind: pypi
  name: W
  version: '2'
  url: https://f.example/packages/w-2-py3-none-any.whl
  sha256: {64}
- kind: pypi
  name: app
  path: .
";
const PIXI_7: &str = "version: 7
platforms:
- name: linux-64
- name: cluster
  subdir: linux-aarch64
environments:
  default:
    indexes:
    - https://me:s3cret@i.example/simple
    packages:
      linux-64:
      - conda: https://c.example/team/linux-64/a-1-0.conda
      - conda: https://git.example/releases/v1/direct-1-0.conda
      - conda_source: app[0123] @ git+https://me:s3cret@git.example/app
      - pypi: git+https://me:s3cret@git.example/tool
      - pypi: https://f.example/w-2-cp312-cp312-manylinux1_x86_64.whl
  test:
    packages:
      cluster:
      - conda: https://c.example/team/label/dev/linux-aarch64/a-1-0.conda
      - pypi: https://f.example/w-2.tar.gz
packages:
- conda: https://c.example/team/linux-64/a-1-0.conda
  sha256: {64}
  run_exports: {weak: [a]}
- conda: https://c.example/team/label/dev/linux-aarch64/a-1-0.conda
  sha256: {64}
- conda: https://c.example/team/noarch/_build-tool-1!2%2Bl-0.tar.bz2
  sha256: {64}
- conda: https://git.example/releases/v1/direct-1-0.conda
- conda_source: app[0123] @ git+https://me:s3cret@git.example/app
  build_packages:
  - conda: https://c.example/team/noarch/_build-tool-1!2%2Bl-0.tar.bz2
- pypi: git+https://me:s3cret@git.example/tool
  name: tool
- pypi: https://f.example/w-2-cp312-cp312-manylinux1_x86_64.whl
  name: w
  version: '2'
  sha256: {64}
- pypi: https://f.example/w-2.tar.gz
  name: w
  version: '2'
  index: https://other.example/simple
  sha256: {64}
";
const CONDA_LOCK: &str = "# generated
version: 1
metadata:
  content_hash: {linux-64: '01'}
package:
- {name: a, version: '1', manager: conda, platform: linux-64, dependencies: {name: '1', url: '2'},
   url: 'https://$USER:$s3cret@c.example/team/noarch/a-1-0.conda', hash: {md5: '{32}', sha256: }}
- {name: a, manager: conda, platform: win-64, url: 'https://c.example/team/noarch/a-1-0.conda', hash: {sha256: '{64}'}}
- {name: w, version: '2', manager: pip, platform: win-64, url: 'https://f.example/w-2.zip', hash: {sha256: '{64}'}, source: null}
- {name: tool, version: '1', manager: pip, platform: linux-64, url: 'https://git.example/tool-1.zip', hash: {sha256: main},
   source: {type: url, url: 'https://git.example/tool-1.zip'}}
";
const EXPLICIT: &str = "Loading: see https://c.example/help
# platform: osx-64
@EXPLICIT
https://c.example/conda/t/s3cret/team/osx-64/a-1-0.conda#{32}
https://c.example/team/noarch  Using cache
  https://c.example/t/noarch/b-1-0.tar.bz2#sha256:{64}  # pinned
https://c.example/pool/c-1-0.conda?key=s3cret#{64}
https://c.example/team/noarch/d-1-0.conda
# https://c.example/team/noarch/e-1-0.conda
file:///build/noarch/local-1-0.conda
https://c.example/team/noarch/cut-1-0.co
# pip w @ https://f.example/w-2-py3-none-any.whl#sha256={64}
done
";

fn with_hashes(text: &str) -> String {
    filled(&text.replace("{32}", &"e".repeat(32)))
}

/// The name, the indexes, and each file with the algorithm of its hash.
fn describe(package: &LockedPackage) -> String {
    let files = package
        .files
        .iter()
        .map(|(name, hashes)| format!("{name}#{}", hashes.concat().split(':').next().unwrap()));
    format!(
        "{} {} {}",
        package.name,
        package.indexes.join(","),
        files.collect::<Vec<_>>().join(" ")
    )
}

#[track_caller]
fn assert_packages(text: &str, platform: &str, expected: &[&str]) -> ParsedLockFile {
    let text = with_hashes(text);
    let lock = read(&text, platform).unwrap();
    assert_eq!(lock.packages.iter().map(describe).collect::<Vec<_>>(), expected);
    assert!(!format!("{lock:?}").contains("s3cret"));
    let saved_on_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert_eq!(read(&saved_on_windows, platform).as_ref(), Ok(&lock));
    lock
}

#[test]
fn a_platform_chooses_its_subdir_and_its_wheels() {
    let wheel = "pypi:w@2 https://f.example/simple/, w-2-py3-none-any.whl#sha256";
    let on_linux = "conda:a@1 https://c.example/team/ linux-64/a-1-0.conda#sha256";
    let lock = assert_packages(PIXI_5, "linux/amd64", &[on_linux, wheel]);
    assert!(lock.warnings[0].starts_with("pypi:app is left out"));
    let on_mac = "conda:a@1 https://c.example/team/ osx-arm64/a-1-0.conda#md5";
    assert!(assert_packages(PIXI_5, "darwin/arm64", &[on_mac]).warnings.is_empty());
    let lock =
        assert_packages(PIXI_5, "/", &[&format!("{on_linux} osx-arm64/a-1-0.conda#md5"), wheel]);
    let indexes = &lock.packages[0].shared_indexes;
    assert_eq!(indexes[0].url, "https://c.example/team/");
    assert_eq!(indexes[0].forms[..2], ["linux-64/repodata.json.zst", "linux-64/repodata.json"]);
    assert_eq!(indexes[1].forms[2], "osx-arm64/repodata.json.bz2");
}

#[test]
fn all_environments_count_and_sources_are_left_out() {
    let tool =
        "conda:_build-tool@1!2+l https://c.example/team/ noarch/_build-tool-1!2+l-0.tar.bz2#sha256";
    let expected = [
        tool,
        "conda:a@1 https://c.example/team/ linux-64/a-1-0.conda#sha256",
        "pypi:w@2 https://i.example/simple w-2-cp312-cp312-manylinux1_x86_64.whl#sha256",
    ];
    let lock = assert_packages(PIXI_7, "linux/amd64", &expected);
    let skipped = lock.warnings.iter().map(|warning| warning.split(' ').next().unwrap());
    assert_eq!(skipped.collect::<Vec<_>>(), ["conda:direct", "conda:app", "pypi:tool"]);
    let package = &lock.packages[0];
    let wanted = WantedVersion { name: &package.name, locked: Some(package), index: "/" };
    let plan = FetchPlan::of_lock(&wanted).unwrap();
    assert_eq!(plan.files[0].path, "noarch/_build-tool-1%212%2Bl-0.tar.bz2");

    let expected = [
        tool,
        "conda:a@1 https://c.example/team/label/dev/ linux-aarch64/a-1-0.conda#sha256",
        "pypi:w@2 https://other.example/simple w-2.tar.gz#sha256",
    ];
    assert_packages(PIXI_7, "linux/arm64", &expected);
}

#[test]
fn conda_lock_gives_each_file_once_with_its_strongest_hash() {
    let package = "conda:a@1 https://c.example/team/ noarch/a-1-0.conda";
    let lock = assert_packages(CONDA_LOCK, "linux/amd64", &[&format!("{package}#md5")]);
    assert!(lock.warnings[0].starts_with("pypi:tool is left out"));
    assert_packages(CONDA_LOCK, "/", &[&format!("{package}#sha256"), "pypi:w@2  w-2.zip#sha256"]);
}

#[test]
fn an_explicit_list_names_its_files_on_any_platform() {
    let expected = [
        "conda:a@1 https://c.example/conda/team/ osx-64/a-1-0.conda#md5",
        "conda:b@1 https://c.example/t/ noarch/b-1-0.tar.bz2#sha256",
        "conda:c@1 https://c.example/ pool/c-1-0.conda#sha256",
        "conda:d@1 https://c.example/team/ noarch/d-1-0.conda#",
        "pypi:w@2  w-2-py3-none-any.whl#sha256",
    ];
    let lock = assert_packages(EXPLICIT, "linux/amd64", &expected);
    let beginnings =
        ["conda:local is left out", "line 11 ", "the files of conda:d@1 are not checked"];
    assert_eq!(lock.warnings.len(), beginnings.len());
    for (warning, beginning) in lock.warnings.iter().zip(beginnings) {
        assert!(warning.starts_with(beginning), "{warning}");
    }
}

#[test]
fn a_machine_for_which_the_lock_was_not_solved_is_named() {
    for text in [PIXI_5, PIXI_7, CONDA_LOCK].map(with_hashes) {
        let message = "no conda packages for linux/s390x, only for linux-64, ";
        assert!(read(&text, "linux/s390x").unwrap_err().contains(message));
        let machines = ["linux/amd64", "linux/s390x"].map(machine);
        let format = LockFormat::of(&text).unwrap();
        let lock = format.read(Path::new("lock"), &text, &machines, &|_| Err(String::new()));
        assert!(lock.unwrap().warnings.iter().any(|warning| warning.contains(message)));
    }
}

#[test]
fn the_owner_of_a_lock_depends_on_its_files_and_not_on_its_addresses() {
    let owner =
        |url: &str| read(&format!("@EXPLICIT\n{url}"), "/").unwrap().packages.remove(0).lock;
    let first = owner("https://c.example/team/noarch/a-1-0.conda");
    assert_eq!(first, owner("http://node:8080/conda/team/noarch/a-1-0.conda"));
    assert_ne!(first, owner("https://c.example/team/noarch/a-1-1.conda"));
    let in_label = |label: &str, digit: &str| {
        owner(&format!(
            "https://c.example/team/label/{label}/noarch/a-1-0.conda#{}",
            digit.repeat(32)
        ))
    };
    assert_ne!(in_label("dev", "1"), in_label("main", "2"));
}

#[test]
fn an_error_says_what_to_do() {
    let file = "https://c.example/team/noarch/a-1-0.conda";
    for (text, expected) in [
        (PIXI_7.replace("version: 7", "version: 8"), "version 8 of pixi.lock is not read"),
        (
            PIXI_7
                .split("- pypi: git+https://me:s3cret@git.example/tool\n  name")
                .next()
                .unwrap()
                .into(),
            "cut off",
        ),
        (CONDA_LOCK.replace("\nversion: 1", "\nversion: 9"), "version 9 of conda-lock.yml"),
        (format!("{CONDA_LOCK}- name: b\n  manager: conda"), "conda:b has no URL"),
        (format!("@EXPLICIT\n{file}#012"), "line 2: conda:a has a malformed hash"),
        (format!("@EXPLICIT\n{file}#{{32}}\n{file}#{}", "0".repeat(32)), "two hashes"),
        (format!("@EXPLICIT\n<<<<<<< HEAD\n{file}"), "merge conflict"),
        ("@EXPLICIT\n".into(), "no URL of a package"),
        ("@EXPLICIT\nhttps://c.example/a-1-0.conda".into(), "not CHANNEL/SUBDIR/FILE"),
        ("@EXPLICIT\nhttps://c.example/team/%2E%2E/a-1-0.conda".into(), "not CHANNEL/SUBDIR/FILE"),
        (
            "@EXPLICIT\nhttps://me:s3cret/1@c.example/noarch/a-1-0.conda".into(),
            "not CHANNEL/SUBDIR/FILE",
        ),
        ("name: app\ndependencies:\n- python".into(), "make a lock with `conda-lock`"),
        ("[workspace]\nchannels = []\n[package]".into(), "`pixi lock`"),
        ("# $ conda create\n# platform: linux-64\na=1=0".into(), "`conda list --explicit --md5`"),
        ("List of packages in environment: \"/a\"\n".into(), "`micromamba env export --explicit"),
    ] {
        let text = with_hashes(&text);
        assert_refused(&text, expected);
        assert!(!read(&text, "/").unwrap_err().contains("s3cret"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn all_formats_give_the_same_packages(
        files in btree_map("(noarch|linux-64)/[a-c_][a-c.-]{0,3}-[0-9](![0-9])?-h[0-9]\\.(conda|tar\\.bz2)", "[0-9a-f]{64}", 1..6),
    ) {
        let mut environments = "version: 6\nenvironments:\n  default:\n    packages:\n      linux-64:\n".to_owned();
        let mut described = String::new();
        let mut conda_lock = "version: 1\nmetadata: {}\npackage:\n".to_owned();
        let mut explicit = "@EXPLICIT\n".to_owned();
        for (file, hex) in &files {
            let url = format!("https://c.example/team/{file}");
            writeln!(environments, "      - conda: {url}")?;
            writeln!(described, "- conda: {url}\n  sha256: {hex}")?;
            writeln!(conda_lock, "- platform: linux-64\n  manager: conda\n  url: {url}\n  hash:\n    sha256: {hex}")?;
            writeln!(explicit, "{url}#{hex}")?;
        }
        let lock = read(&explicit, "linux/amd64").unwrap();
        let found = lock.packages.iter().flat_map(|package| {
            package.files.keys().map(|file| (file.clone(), package.digests_of(file)[0].hex()))
        });
        prop_assert_eq!(found.collect::<std::collections::BTreeMap<_, _>>(), files);
        for text in [format!("{environments}packages:\n{described}"), conda_lock] {
            prop_assert_eq!(&read(&text, "linux/amd64").unwrap(), &lock);
        }
    }

    #[test]
    fn a_damaged_lock_is_refused_or_stays_in_its_channels(
        text in select(vec![PIXI_5, PIXI_7, CONDA_LOCK, EXPLICIT]),
        edits in vec((any::<Index>(), 0..4_usize, "[-#@%?/.:' \né]{0,3}"), 1..4),
    ) {
        let mut characters: Vec<_> = with_hashes(text).chars().collect();
        for (position, len, new) in edits {
            let position = position.index(characters.len() - len);
            characters.splice(position..position + len, new.chars());
        }
        let packages = read(&String::from_iter(characters), "/").unwrap_or_default().packages;
        for package in packages.iter().filter(|package| package.name.to_string().starts_with("conda:")) {
            prop_assert!(!package.indexes[0].contains(['@', '?', '#']));
            prop_assert!(package.files.keys().all(|file| file.split('/').count() == 2 && !file.starts_with("../")));
        }
    }
}
