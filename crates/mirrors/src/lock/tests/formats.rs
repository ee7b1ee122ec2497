//! Samples of the locks of pnpm, Yarn and Poetry, and the files that are refused.
use super::read;

pub(super) const PNPM_5: &str = "packages:
  /@s/a_b/1.0.0_@s+peer@2.0.0:
    resolution: {tarball: '@s/a_b/-/a_b-1.0.0.tgz'}
  r.example/other/2.0.0:
    resolution: {tarball: 'https://me:s3cret@r.example/other/-/other-2.0.0.tgz'}
    name: other
    version: 2.0.0
  /required/1.0.0:
    resolution: {tarball: required.tgz}
    os:
      - darwin
  git.example/tool/0123:
    resolution: {type: git}
    name: tool
    version: 1.0.0
lockfileVersion: 5.1
";
pub(super) const PNPM_9: &str = "---
lockfileVersion: '9.0'
packages:
  pnpm@11.0.0: {resolution: {tarball: pnpm.tgz}}
---
lockfileVersion: '9.0'
packages:
  '@s/a@work:1.0.0': {resolution: {tarball: a.tgz}, peerDependencies: {version: '2'}}
  native@1.0.0: {resolution: {tarball: native.tgz}, os: [darwin]}
  required@1.0.0: {resolution: {tarball: required.tgz}, os: [darwin]}
  node@runtime:24.0.0: {resolution: {type: variations}}
  local@file:local.tgz: {resolution: {tarball: 'file:local.tgz'}, version: 1.0.0}
  web@file:web: {resolution: {directory: web, type: directory}}
snapshots:
  native@1.0.0: {optional: True}
  required@1.0.0(native@1.0.0): {}
";
pub(crate) const YARN: &str = r#"# yarn lockfile v1

"alias@npm:@s/real@^1", "@s/real@>= 1":
  version "1.0.0"
  resolved "https://me:s3cret@r.example/@s/real/-/real-1.0.0.tgz#undefined"
  dependencies:
    version "^3"

old@2:
  version "2.0.0"
  resolved "https://r.example/old/-/old-2.0.0.tgz#0123456789012345678901234567890123456789"

tool@me/tool:
  version "1.0.0"
  resolved "https://git.example/me/tool/tar.gz/0123"

"web@file:web":
  version "1.0.0"
"#;
pub(super) const BERRY: &str = r#"__metadata:
  version: 8
"alias@npm:@s/real@^1":
  resolution: "@s/real@npm:1.0.0::__archiveUrl=https%3A%2F%2Fr.example%2Fdownload%2F%40s%2Freal%2F1"
"app@workspace:.":
  resolution: "app@workspace:."
"native@npm:1":
  resolution: "native@npm:1.0.0"
  conditions: (os=darwin | os=linux) & !cpu=x64
"required@npm:1":
  resolution: "required@npm:1.0.0"
  checksum: 10c0/01
  conditions: os=darwin
"required@patch:required@npm%3A1#a.patch":
  resolution: "required@patch:required@npm%3A1.0.0#a.patch::version=1.0.0"
"tool@me/tool":
  resolution: "tool@https://git.example/me/tool.git#commit=0123"
"#;
pub(super) const POETRY_1: &str = "[[package]]
name = 'A.b'
version = '1'
[[package]]
name = 'a.b'
version = '2'
[metadata]
lock-version = '1.1'
[metadata.files]
a-b = [{ file = 'a.b-1.zip' }, { file = 'a.b-2.0.zip' }]
";
pub(crate) const POETRY_2: &str = r#"[[package]]
name = "always"
version = "1"
description = """
[[package]]
"""
groups = ["main", "dev"]
markers = { main = "os_name == 'nt'" }
files = [{ file = "always-1.zip" }, { file = "always-1.win32.exe" }]
[package.source]
type = "legacy"
url = "https://me:s3cret@index.example/simple"
[[package]]
name = "windows"
version = "1"
groups = ["main", "dev"]
markers = { main = "os_name == 'nt'", dev = "<empty>" }
[[package]]
name = "tool"
source = { type = "git", url = "https://git.example/tool" }
[metadata]
lock-version = "2.1"
"#;

#[track_caller]
pub(crate) fn assert_refused(text: &str, expected: &str) {
    let error = read(text, "/").unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn another_format_is_named() {
    assert_refused(r#"{ "lockfileVersion": 1, "workspaces": { "": {} } }"#, "bun.lock");
    assert_refused(r#"{ "lockfileVersion": 1, "nodes": {}, "edges": {} }"#, "vlt-lock.json");
    assert_refused(r#"{ "_meta": {}, "default": {} }"#, "Pipfile.lock");
    assert_refused("[metadata]\nlock_version = '4.5'", "pdm.lock");
    assert_refused("name: app\ndependencies:\n- pip:\n  - a==1", "environment.yml");
    assert_refused(
        "[package]",
        "Cargo.toml, and this format is not read; make a lock with `cargo generate",
    );
    assert_refused(
        "PODS:",
        "requirements with exact versions, uv.lock, pylock.toml, poetry.lock, package-lock.json, pnpm-lock.yaml, yarn.lock, Cargo.lock",
    );
    assert_refused("services:\n  web: {}", "YAML");
    assert_refused("<a href='http://login.example'>", "HTML");
    for list in ["pypi:\nnpm:", "http://node/a?b==\n/c", "/a\nmistyped"] {
        assert_eq!(read(list, "/").unwrap_err(), "a list");
    }
}

#[test]
fn stray_text_is_named_as_the_cause() {
    assert_refused("a==1\n\u{1b}[32m# via b\u{1b}[0m", "line 2: it has a terminal's colour codes");
    assert_refused(&format!("// saved\n{}", super::NPM_3), "line 1: it is a comment");
    for text in [super::UV, super::NPM_3, PNPM_9, YARN, BERRY, POETRY_2] {
        assert_refused(&format!("```\n{text}\n```"), "line 1: it is a Markdown fence");
        assert_refused(&format!("{text}\n<<<<<<< HEAD\n"), "merge conflict");
    }
}

#[test]
fn a_lock_that_would_take_much_memory_is_refused() {
    let dense = "{a=0},".repeat(90_000);
    assert_refused(
        &format!("lock-version = '1.0'\n[[packages]]\nx = [{dense}]"),
        "line 2: the entry",
    );
    let index = "i".repeat(100_000);
    assert_refused(&format!("-i http://{index}\n{}", "a==1\n".repeat(700)), "too long");
}
