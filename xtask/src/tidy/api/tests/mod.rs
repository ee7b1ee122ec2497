//! What is listed, and which changes are breaks.
use super::*;

fn files(files: &[(&str, &str)]) -> Vec<(String, String)> {
    files.iter().map(|(path, code)| (format!("crates/{path}"), (*code).to_owned())).collect()
}

fn lines_of(sources: &[(&str, &str)]) -> BTreeSet<String> {
    let modules = Modules::parse(&files(sources)).expect("Rust");
    exports::lists(&modules, INTERNAL).remove("straightway_a").expect("the crate")
}

fn lines(code: &str) -> BTreeSet<String> {
    lines_of(&[("a/src/lib.rs", code)])
}

fn assert_lists(lines: &BTreeSet<String>, expected: &[&str]) {
    assert_eq!(lines, &expected.iter().map(|line| (*line).to_owned()).collect());
}

#[test]
fn items_are_listed_by_the_paths_that_reach_them() {
    let found = lines_of(&[
        (
            "a/src/lib.rs",
            "mod inner; pub mod open; pub use inner::{Cache as Disk, make}; pub use open::LIMIT;
             pub use straightway_proxy::Route; pub use bytes::Bytes;",
        ),
        (
            "a/src/inner/mod.rs",
            "mod more; pub struct Cache(u8); pub struct Unreached; pub fn make(len: u64) {}",
        ),
        (
            "a/src/inner/more.rs",
            "use super::*; impl Cache { pub async fn get(&self, key: &[u8]) -> Option<u8> { None } }",
        ),
        ("a/src/open.rs", "pub const LIMIT: usize = 1;"),
        (
            "proxy/src/lib.rs",
            "#[derive(Clone)] pub struct Route { pub path: String } pub struct Other;",
        ),
    ]);
    let expected = [
        "Bytes use Bytes",
        "Disk struct {..}",
        "Disk::get async fn(&self, &[u8]) -> Option<u8>",
        "LIMIT const usize",
        "Route impl Clone",
        "Route struct {path}",
        "Route::path field String",
        "make fn(u64)",
        "open mod",
        "open::LIMIT = LIMIT",
    ];
    assert_lists(&found, &expected);
}

#[test]
fn hidden_private_and_test_items_are_left_out() {
    let code = "
        pub struct A { #[doc(hidden)] pub a: u8, pub(crate) b: u8 }
        impl A { #[doc(hidden)] pub fn c() {} pub(crate) fn d() {} #[cfg(test)] pub fn e() {} }
        #[doc(hidden)] pub mod f { pub struct G; }
        mod h { #[doc(hidden)] pub struct I; }
        pub use h::I;
        struct Private; trait Own {}
        impl From<Private> for A {} impl Own for A {} impl Clone for Private {}";
    assert_lists(&lines(code), &["A struct {..}"]);
}

#[test]
fn items_of_macros_are_listed() {
    let code = "
        macro_rules! counters {
            ($name:ident { $($(#[$meta:meta])* $field:ident: $of:ty),* }) => {
                pub struct $name { $($(#[$meta])* pub $field: $of,)* }
            };
        }
        counters!(Stats { hits: Vec<u64>, #[doc(hidden)] misses: u8 });
        thread_local! { static A: u8 = 0; }";
    assert_lists(&lines(code), &["Stats struct {..}", "Stats::hits field Vec<u64>"]);
}

#[test]
fn breaks_are_told_from_additions() {
    let broken = [
        ("pub fn a() {}", "fn a() {}"),
        ("pub fn a(b: u8) {}", "pub fn a(b: u16) {}"),
        ("pub fn a<T>(b: T) {}", "pub fn a<T>(b: T) where T: Send {}"),
        ("pub struct A { pub b: u8 }", "pub struct A { pub b: u8, pub c: u8 }"),
        ("pub struct A { pub b: u8 }", "pub struct A { pub b: u8, c: u8 }"),
        ("pub enum A { B }", "pub enum A { B, C }"),
        ("pub enum A { B }", "#[non_exhaustive] pub enum A { B }"),
        ("pub enum A { B { c: u8 } }", "pub enum A { B { c: u16 } }"),
        ("pub trait A {}", "pub trait A { fn b(); }"),
        ("#[derive(Clone)] pub struct A;", "pub struct A;"),
        ("pub trait A {} impl A for Vec<u8> {}", "pub trait A {}"),
        ("pub mod a { pub struct B; } pub use a::B;", "mod a { pub struct B; } pub use a::B;"),
    ];
    for (before, after) in broken {
        assert!(!breaks(&lines(before), &lines(after)).is_empty(), "{before} to {after}");
    }
    let kept = [
        ("pub fn a(b: u8) { one() }", "pub fn a(mut c: u8,) { another() }"),
        ("#[non_exhaustive] pub enum A { B }", "#[non_exhaustive] pub enum A { B, C }"),
        ("pub struct A { b: u8 }", "pub struct A { b: u8, pub c: u8 }"),
        ("pub trait A {}", "pub trait A { fn b() {} }"),
        ("#[derive(Debug)] pub struct A;", "pub struct A; impl fmt::Debug for A {}"),
        ("pub struct A;", "mod b { pub struct A; } pub use b::*;"),
        (
            "pub mod a { pub struct B(pub u8); }",
            "pub mod a { pub struct B(pub u8); } pub use a::B;",
        ),
    ];
    for (before, after) in kept {
        assert_eq!(breaks(&lines(before), &lines(after)), [""; 0], "{before} to {after}");
    }
}

#[test]
fn accepting_takes_additions_and_no_breaks() {
    let top = tempfile::tempdir().expect("a folder");
    let check = |code, accept| check(top.path(), &files(&[("a/src/lib.rs", code)]), accept);
    let first = "pub fn a() {}";
    let changed = "pub fn a(b: u8) {}";
    assert!(check(first, false)[0].contains(ACCEPT));
    assert_eq!(check(first, true), [""; 0]);
    assert!(check(changed, true)[0].contains("`a fn()` was removed or changed"));
    assert_eq!(check(first, false), [""; 0]);
    assert!(check("pub fn", false)[0].contains("crates/a/src/lib.rs"));
}
