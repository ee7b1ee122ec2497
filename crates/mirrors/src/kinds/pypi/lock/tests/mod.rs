//! The choice of versions and files for a machine, and machines that get no file of a package.
use proptest::prelude::*;
use proptest::sample::select;

use crate::digest::Digest;
use crate::kinds::pypi::marker::may_match;
use crate::kinds::pypi::platform::supports_wheel;
use crate::lock::WheelGap;
use crate::lock::tests::formats::{POETRY_2, assert_refused};
use crate::lock::tests::{UV, machine, read};

const WHEEL: &str = "fast-2-cp310-abi3-manylinux1_x86_64.whl";
const SOURCE: &str = "fast-2.tar.gz";

#[test]
fn the_source_for_a_second_c_library_is_optional() {
    let hashed = format!("fast==2 --hash=sha256:{}", "1".repeat(64));
    for (text, platform, offered, expected) in [
        (UV, "linux/amd64", vec![WHEEL, SOURCE], Some(vec![true, true])),
        (UV, "linux/amd64", vec![WHEEL], Some(vec![true])),
        (UV, "linux/amd64", vec![SOURCE], None),
        (UV, "linux/amd64/musl", vec![WHEEL], None),
        (hashed.as_str(), "linux/amd64", vec![WHEEL, SOURCE], Some(vec![true, false])),
        (hashed.as_str(), "linux/amd64/musl", vec![WHEEL, SOURCE], Some(vec![false, true])),
    ] {
        let offered: Vec<_> = offered.into_iter().map(|name| (name, None)).collect();
        let chosen = read(text, platform).unwrap().packages[0].select_files(&offered);
        assert_eq!(chosen.ok(), expected, "{platform} {offered:?}");
    }
}

#[test]
fn musl_causes_one_warning_unless_it_is_named() {
    for (platform, count, words) in [
        ("linux/amd64", 1, "pypi:a@2, pypi:b@2 have no file for linux/amd64/musl"),
        ("linux/amd64", 1, "--platform linux/amd64/glibc"),
        ("linux/amd64/musl", 2, "pypi:a@2 has no file"),
    ] {
        let packages = read("a==2\nb==2", platform).unwrap().packages;
        let gaps: Vec<_> =
            packages.iter().filter_map(|package| package.find_wheel_gap(&[WHEEL])).collect();
        let warnings = WheelGap::warnings(&gaps);
        assert!(warnings.len() == count && warnings[0].contains(words), "{warnings:?}");
    }
}

#[test]
fn options_choose_wheels_or_sources_as_in_pip() {
    let files = [("a_b-1-py3-none-any.whl", None), ("a_b-1.tar.gz", None)];
    for (options, expected) in [
        ("--no-binary :all:\n--only-binary A__b", [true, false]),
        ("--only-binary a-b\n--no-binary :all:", [false, true]),
        ("--only-b=:all: --no-b=c,a.b", [false, true]),
        ("--no-binary :all:,:none:,c", [true, true]),
    ] {
        let lock = read(&format!("{options}\na-b==1"), "/").unwrap();
        assert_eq!(lock.packages[0].select_files(&files).unwrap(), expected, "{options}");
    }
    assert_refused("--only a", "--only-binary or --only-final");
}

#[test]
fn a_group_of_poetry_without_a_marker_needs_its_package_everywhere() {
    assert_eq!(read(POETRY_2, "linux/amd64").unwrap().packages.len(), 1);
}

#[test]
fn wheels_are_chosen_by_their_tags() {
    for (tags, fits, other) in [
        (
            "cp312-cp312-manylinux_2_17_x86_64.manylinux2014_x86_64",
            "linux/amd64 3.12",
            "linux/amd64/musl",
        ),
        ("cp39-abi3-musllinux_1_2_aarch64", "linux/arm64 3.13", "linux/arm64 3.8"),
        ("cp313-cp313t-win_amd64", "windows/amd64 3.13t", "windows/amd64 3.13"),
        ("py2.py3-none-macosx_10_9_universal2", "macos/arm64 3.12.1", "linux/arm64"),
        ("pp310-pypy310_pp73-win32", "windows/386", "/ 3.10"),
    ] {
        let runs = [fits, other]
            .map(|platform| supports_wheel(&machine(platform), &format!("a-1-{tags}.whl")));
        assert_eq!(runs, [true, false], "{tags}");
    }
}

#[test]
fn versions_and_hashes_choose_as_in_pip() {
    let [listed, later] =
        ["1", "2"].map(|digit| format!("sha256:{}", digit.repeat(64)).parse::<Digest>().unwrap());
    let package =
        read(&format!("a==1.0 --hash={listed}"), "linux/amd64").unwrap().packages.remove(0);
    assert_eq!(
        package.versions_among(["1.0.0", "1.0.1", "1.0+cpu"].into_iter()),
        ["1.0+cpu", "1.0.0"]
    );
    let files = [("a-1.0-py3-none-any.whl", Some(&later)), ("a-1.0.tar.gz", Some(&listed))];
    assert_eq!(package.select_files(&files), Ok(vec![false, true]));
    assert!(package.select_files(&files[..1]).unwrap_err().contains("another hash"));
}

/// A marker with its value on Linux with Python 3.12.
fn markers() -> impl Strategy<Value = (String, bool)> {
    let comparisons = select(vec![
        ("sys_platform=='linux'", true),
        ("\"nt\" == os_name", false),
        ("platform_machine not in 'x86_64 AMD64'", false),
        ("python_version > '3.9'", true),
        ("python_full_version == '3.11.*'", false),
    ]);
    comparisons.prop_map(|(text, value)| (text.to_owned(), value)).prop_recursive(
        3,
        12,
        3,
        |inner| {
            (inner.clone(), inner.clone(), inner).prop_map(|(a, b, c)| {
                (format!("({} or {} and {})", a.0, b.0, c.0), a.1 || b.1 && c.1)
            })
        },
    )
}

proptest! {
    #[test]
    fn knowing_less_about_a_machine_drops_no_package((marker, value) in markers()) {
        prop_assert_eq!(may_match(Some(&marker), &machine("linux/amd64 3.12")), Ok(value));
        for vaguer in ["linux/amd64", "/ 3.12", "/"] {
            prop_assert!(may_match(Some(&marker), &machine(vaguer)).unwrap() || !value);
        }
    }
}
