//! `go.sum`, as people save it.
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::lock::tests::formats::assert_refused;
use crate::lock::tests::read;

pub(super) const SUMS: &str = "\
a.example/Team/tool v2.0.0-RC1+incompatible h1:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA//A=
a.example/Team/tool v2.0.0-RC1+incompatible/go.mod h1:BBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBA=
a.example/base v1.0.0/go.mod h1:CCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCCA=
a.example/work v1.0.0 h1:DDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDDA=
";

#[test]
fn a_version_has_its_archive_only_if_that_is_summed() {
    let packages = read(SUMS, "/").unwrap().packages;
    let files = packages.iter().flat_map(|package| {
        let files = package.files.iter();
        files.map(|(name, hashes)| format!("{}{name} {:.4}", package.folder, hashes.concat()))
    });
    assert_eq!(
        files.collect::<Vec<_>>(),
        [
            "a.example/%21team/tool/@v/v2.0.0-!r!c1+incompatible.info ",
            "a.example/%21team/tool/@v/v2.0.0-!r!c1+incompatible.mod h1:B",
            "a.example/%21team/tool/@v/v2.0.0-!r!c1+incompatible.zip h1:A",
            "a.example/base/@v/v1.0.0.info ",
            "a.example/base/@v/v1.0.0.mod h1:C",
            "a.example/work/@v/v1.0.0.info ",
            "a.example/work/@v/v1.0.0.mod ",
            "a.example/work/@v/v1.0.0.zip h1:D",
        ]
    );
}

#[test]
fn other_text_and_repeated_lines_change_nothing() {
    let noise = "go: downloading a.example/b v1.0.0\n# v1.0.0 h1:x\nall modules verified\n\n\
                 a.example/old v1.0.0/go.mod h1:G7mAYYxgmS0lVkHyy2hEOLQCFB0DlQFTMLWggykrydY=\n";
    let commented = SUMS.replace('\n', " # checked\n").replace(' ', "\t");
    let saved = format!("\u{feff}{noise}{SUMS}\u{feff}{commented}").replace('\n', "\r\n");
    assert_eq!(read(&saved, "/").unwrap(), read(SUMS, "/").unwrap());
    let cut_off = read(&format!("{SUMS}a.example/b v1.0.0/go.mod"), "/").unwrap();
    assert!(cut_off.warnings.concat().contains("line 5 "), "{cut_off:?}");
}

#[test]
fn an_error_names_the_line_or_the_right_file() {
    assert_refused(
        &SUMS.replace("h1:C", "h1:"),
        "line 3: go:a.example/base@v1.0.0 has a malformed",
    );
    assert_refused(
        &SUMS.replace("v1.0.0 ", "v1.0 "),
        "line 4: go:a.example/work@v1.0 has no exact",
    );
    assert_refused(
        &SUMS.replace("/base", "/../base"),
        "line 3: `a.example/../base` has a malformed",
    );
    assert_refused(&(SUMS.to_owned() + &SUMS.replace("h1:D", "h1:E")), "line 8: go:a.example/work");
    assert_refused(&format!("<<<<<<< HEAD\n{SUMS}"), "merge conflict");
    assert_refused(
        "module app\n\ngo 1.21\n",
        "go.mod, and this format is not read; give the go.sum",
    );
    assert_refused("go 1.21\n\nuse (\n\t./app\n)\n", "go.work.sum");
    assert_refused("# a.example/b v1.0.0\n## explicit; go 1.21\na.example/b\n", "go mod tidy");
}

proptest! {
    #[test]
    fn a_damaged_lock_is_refused_or_names_files_of_its_versions(
        edits in vec((any::<Index>(), 0..4_usize, "[-+#@=%?/.:!~A\\\\ \né]{0,3}"), 1..4),
    ) {
        let mut characters: Vec<_> = SUMS.chars().collect();
        for (at, len, new) in edits {
            let at = at.index(characters.len() - len);
            characters.splice(at..at + len, new.chars());
        }
        for package in read(&String::from_iter(characters), "/").unwrap_or_default().packages {
            for file in package.files.keys() {
                let place = crate::UpstreamLocation::from_path(&format!("{}{file}", package.folder), None);
                let subject = package.name.kind.subject(&place).unwrap();
                prop_assert_eq!(
                    (&subject.repository, &subject.version, subject.file.as_ref()),
                    (&package.name.repository, &package.name.version, Some(file))
                );
            }
        }
    }
}
