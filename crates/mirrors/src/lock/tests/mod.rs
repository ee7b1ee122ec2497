//! Lock files as their tools write them, and generated ones.
pub(crate) mod formats;

use std::fmt::Write as _;
use std::path::Path;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::json;

use self::formats::{BERRY, PNPM_5, PNPM_9, POETRY_1, POETRY_2, YARN};
use super::{LockFormat, ParsedLockFile, TargetMachine};

const REQUIREMENTS: &str = r#"# generated
--index-url https://me:s3cret@index.example/simple
--extra-index-url=https://index.example/cpu --pre
-r base.txt
-e .
-e git+https://me:s3cret@git.example/tool#egg=tool
A_b[one, two] == 1.0  # via app
torch==2.5+cpu ; sys_platform != "darwin" and (python_full_version >= '3.9.2' or extra == 'x')
colorama==0.4 \
    ; os_name == 'nt'
local @ file:///build/local
"#;
pub(crate) const UV: &str = r#"version = 1
requires-python = ">=3.9"
[[package]]
name = "app"
source = { editable = "." }
dependencies = [{ name = "fast", version = "2", marker = "python_full_version >= '3.10'" }, { name = "tool" }]
dev-dependencies.test = [{ name = "fast", version = "1", marker = "sys_platform == 'win32'" }]
[[package]]
name = "fast"
version = "1"
source = { registry = "https://index.example/simple" }
dependencies = [{ name = "app" }]
wheels = [{ url = "https://files.example/fast-1-py3-none-any.whl" }]
[[package]]
name = "fast"
version = "2"
source = { registry = "https://index.example/simple" }
sdist = { url = "https://files.example/fast-2.tar.gz" }
wheels = [{ url = "https://files.example/fast-2-cp310-abi3-manylinux1_x86_64.whl" }]
[[package]]
name = "tool"
source = { git = "https://git.example/tool" }
"#;
const NPM_1: &str = r#"{ "lockfileVersion": 1, "dependencies": {
  "alias": { "version": "npm:@s/real@1.0.0", "dependencies": {
    "inside": { "version": "1.0.0", "bundled": true }, "nested": { "version": "2.0.0", "resolved": false } } },
  "tool": { "version": "github:me/tool#0123" } } }"#;
const NPM_3: &str = r#"{ "lockfileVersion": 3, "packages": {
  "": { "name": "app" }, "web": { "version": "1.0.0" }, "node_modules/web": { "resolved": "web", "link": true },
  "node_modules/alias": { "name": "@s/real", "version": "1.0.0", "resolved": "https://r.example/@s/real/-/real-1.0.0.tgz" },
  "node_modules/alias/node_modules/inside": { "version": "1.0.0", "inBundle": true },
  "node_modules/native": { "version": "3.0.0", "optional": true, "os": "!win32", "cpu": ["arm64"], "libc": ["musl"] },
  "node_modules/tool": { "version": "1.0.0", "resolved": "git+ssh://git@git.example/tool#0123" },
  "web/node_modules/nested": { "version": "2.0.0" } } }"#;

/// Parses `OS/ARCH[/LIBC][ PYTHON]`.
pub(crate) fn machine(text: &str) -> TargetMachine {
    let (platform, python) = text.split_once(' ').unwrap_or((text, ""));
    let parts: Vec<_> = platform.split('/').collect();
    TargetMachine::new(parts[0], parts[1], parts.get(2).copied(), python.parse().ok()).unwrap()
}

pub(crate) fn read(text: &str, platform: &str) -> Result<ParsedLockFile, String> {
    let load = |_: &Path| Ok("base===1\n-r lock".to_owned());
    LockFormat::of(text).ok_or("a list")?.read(
        Path::new("app/lock"),
        text,
        &[machine(platform)],
        &load,
    )
}

#[test]
fn a_lock_yields_the_packages_of_a_machine() {
    for (text, platform, expected, warnings) in [
        (REQUIREMENTS, "linux/amd64 3.9", "pypi:base@1 pypi:a-b@1.0 pypi:torch@2.5+cpu", 2),
        (REQUIREMENTS, "darwin/arm64", "pypi:base@1 pypi:a-b@1.0", 2),
        (REQUIREMENTS, "/", "pypi:base@1 pypi:a-b@1.0 pypi:torch@2.5+cpu pypi:colorama@0.4", 2),
        (UV, "linux/amd64", "pypi:fast@2 fast-2-cp310-abi3-manylinux1_x86_64.whl fast-2.tar.gz", 1),
        (UV, "linux/amd64/glibc", "pypi:fast@2 fast-2-cp310-abi3-manylinux1_x86_64.whl", 1),
        (UV, "linux/arm64", "pypi:fast@2 fast-2.tar.gz", 1),
        (UV, "windows/amd64 3.9", "pypi:fast@1 fast-1-py3-none-any.whl", 1),
        (NPM_1, "linux/amd64", "npm:nested@2.0.0 npm:@s/real@1.0.0", 1),
        (NPM_3, "linux/arm64/glibc", "npm:@s/real@1.0.0 npm:nested@2.0.0", 1),
        (NPM_3, "windows/arm64", "npm:@s/real@1.0.0 npm:nested@2.0.0", 1),
        (NPM_3, "linux/arm64", "npm:@s/real@1.0.0 npm:native@3.0.0 npm:nested@2.0.0", 1),
        (PNPM_5, "linux/amd64", "npm:@s/a_b@1.0.0 npm:other@2.0.0 npm:required@1.0.0", 1),
        (PNPM_9, "linux/amd64", "npm:pnpm@11.0.0 npm:@s/a@1.0.0 npm:required@1.0.0", 2),
        (
            PNPM_9,
            "darwin/arm64",
            "npm:pnpm@11.0.0 npm:@s/a@1.0.0 npm:native@1.0.0 npm:required@1.0.0",
            2,
        ),
        (YARN, "linux/amd64", "npm:@s/real@1.0.0 npm:old@2.0.0", 1),
        ("# yarn lockfile v1\na@^1, \"a@npm:real@1\":\n  version \"1\"", "/", "npm:real@1", 0),
        (BERRY, "linux/amd64", "npm:@s/real@1.0.0 npm:required@1.0.0", 2),
        (BERRY, "linux/arm64", "npm:@s/real@1.0.0 npm:native@1.0.0 npm:required@1.0.0", 2),
        (POETRY_1, "linux/amd64", "pypi:a-b@1 a.b-1.zip pypi:a-b@2 a.b-2.0.zip", 0),
        (POETRY_2, "linux/amd64", "pypi:always@1 always-1.zip", 1),
        (POETRY_2, "windows/amd64", "pypi:always@1 always-1.zip pypi:windows@1", 1),
        ("https://f.example/b-1.zip\na==1", "/", "pypi:a@1", 1),
        (
            "--only-binary :all:\n--extra-index http://i.example --only-final a\nversion==1",
            "/",
            "pypi:version@1",
            0,
        ),
        (
            "lock-version = '1.0'\n[[packages]]\nname = 'a'\nsdist = { name = 'a-1.zip', url = 'http://f.example/7' }",
            "/",
            "pypi:a@1 a-1.zip",
            0,
        ),
        (
            r#"{ "lockfileVersion": 4, "packages": { "node_modules/a": { "version": "1", "os": ["aix"] } } }"#,
            "linux/amd64",
            "",
            1,
        ),
    ] {
        let lock = read(text, platform).unwrap();
        let saved_on_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(read(&saved_on_windows, platform).as_ref(), Ok(&lock));
        let words = lock.packages.iter().flat_map(|package| {
            [package.name.to_string()].into_iter().chain(package.files.keys().cloned())
        });
        assert_eq!(
            (&*words.collect::<Vec<_>>().join(" "), lock.warnings.len()),
            (expected, warnings)
        );
        assert!(!format!("{lock:?}").contains("s3cret"));
    }
}

#[test]
fn an_error_says_what_to_do() {
    for (text, expected) in [
        ("a==1 \\\n ; os_name == 'nt'\nb>=1", "app/lock: line 3: `b` has no exact version"),
        ("a==1.*", "pip-compile"),
        ("a@1", "pip-compile"),
        ("a==1 --hash=sha256:12", "malformed hash"),
        ("a==1\n --hash=sha256:12", "backslash"),
        ("a==1; os_name", "marker"),
        ("-r https://other.example/a.txt", "local file"),
        ("[project]\nversion = '1'", "format is not read"),
        (PNPM_9.split("  required@").next().unwrap(), "cut off"),
        ("lockfileVersion: '10.0'", "10.0 of pnpm is not read"),
        (r#"{ "dependencies": { "a": "^1" } }"#, "--package-lock-only"),
        ("lock-version = '2.0'", "lock-version 2.0"),
        ("# names\nPyPI:a==1", "a list"),
    ] {
        let error = read(text, "/").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #[test]
    fn all_formats_give_the_same_pins(
        pins in btree_map("[a-z]{1,6}", (0..99_u8, any::<[u8; 32]>(), any::<bool>()), 1..5),
        end in select(vec!["\n", "\r\n", "\r", " \n"]),
        gap in select(vec![" ", "\t", " \\\n    "]),
    ) {
        let mut pip = String::new();
        let mut pylock = "lock-version = '1.0'\n".to_owned();
        let mut needs = String::new();
        let mut uv = String::new();
        let mut npm = json!({});
        let mut expected = Vec::new();
        let mut poetry = "[metadata]\nlock-version = '2.1'\n".to_owned();
        let mut pnpm = "lockfileVersion: '6.0'\npackages:\n".to_owned();
        let mut yarn = "app@link:.:\n  version \"0\"\n".to_owned();
        for (name, (version, hash, is_needed)) in pins {
            let hex = data_encoding::HEXLOWER.encode(&hash);
            let os = if is_needed { "linux" } else { "win32" };
            let marker = format!("sys_platform == '{os}'");
            let url = format!("http://f.example/{name}-{version}.zip");
            writeln!(pip, "{name}=={version}{gap};{marker}{gap}--hash=sha256:{hex}\n  # via app")?;
            writeln!(pylock, "[[packages]]\nname = '{name}'\nmarker = \"{marker}\"\nsdist = {{ url = '{url}', hashes.sha256 = '{hex}' }}")?;
            write!(needs, "{{ name = '{name}', marker = \"{marker}\" }},")?;
            writeln!(uv, "[[package]]\nname = '{name}'\nversion = '{version}'\nsource.registry = 'http://i.example'")?;
            writeln!(uv, "sdist = {{ url = '{url}', hash = 'sha256:{hex}' }}")?;
            let integrity = format!("sha256-{}", data_encoding::BASE64.encode(&hash));
            npm[format!("node_modules/{name}")] = json!({ "version": version.to_string(), "os": [os], "integrity": integrity });
            writeln!(poetry, "[[package]]\nname = '{name}'\nversion = '{version}'\nmarkers = \"{marker}\"")?;
            writeln!(poetry, "files = [{{ file = '{name}-{version}.zip', hash = 'sha256:{hex}' }}]")?;
            writeln!(pnpm, "  /{name}@{version}(@s/b@1):\n    resolution: {{integrity: {integrity}}}\n    os: [{os}]\n    optional: true")?;
            if is_needed {
                writeln!(yarn, "{name}@*:\n  version \"{version}\"\n  integrity {integrity}")?;
            }
            expected.extend(is_needed.then(|| (format!("{name}-{version}.zip"), hex)));
        }
        let uv = format!("version = 1\nrequires-python = '>=3'\nmanifest.requirements = [{needs}]\n{uv}");
        for text in [pip, pylock, uv, poetry, pnpm, yarn, format!("{:#}", json!({ "lockfileVersion": 2, "packages": npm }))] {
            let found = read(&text.replace('\n', end), "linux/amd64").unwrap().packages.into_iter().map(|package| {
                let file = format!("{}-{}.zip", package.name.repository, package.name.version.as_ref().unwrap());
                (file.clone(), package.digests_of(&file)[0].hex())
            });
            prop_assert_eq!(&found.collect::<Vec<_>>(), &expected, "{}", text);
        }
    }

    #[test]
    fn a_damaged_lock_is_refused_or_has_plain_names(
        text in select(vec![REQUIREMENTS, UV, NPM_1, NPM_3, PNPM_5, PNPM_9, YARN, BERRY, POETRY_1, POETRY_2]),
        edits in vec((any::<Index>(), 0..4_usize, "[-#;@=%?/.:()'\"\\\\ \né]{0,3}"), 1..4),
    ) {
        let mut signs: Vec<_> = text.chars().collect();
        for (at, len, new) in edits {
            let at = at.index(signs.len() - len);
            signs.splice(at..at + len, new.chars());
        }
        for package in read(&String::from_iter(signs), "/ 3.12").unwrap_or_default().packages {
            prop_assert!(!package.name.to_string().contains(['%', '?', '#', ' ', '\\']));
        }
    }
}
