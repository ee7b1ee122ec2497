//! `warm` and `export` name the repositories that a model needs, and `--with-needed` takes them along.
use std::process::Output;

use serde_json::{Value, json};
use straightway_testing::Node;
use tempfile::TempDir;

use super::sample::sha256;
use super::{assert_refused, done, folder, git_sha1, run, start};
use crate::origins::{Origin, Reply};

/// The repositories of `org`, each with its only file. The base and its code form a circle.
const REPOSITORIES: [(&str, &str, &str); 5] = [
    (
        "adapter",
        "a/adapter_config.json",
        r#"{"base_model_name_or_path":"org/base","revision":"v1"}"#,
    ),
    ("base", "config.json", r#"{"auto_map":{"AutoModel":"org/code--m.Model"}}"#),
    ("code", "adapter_config.json", r#"{"base_model_name_or_path":"org/base","revision":"v1"}"#),
    ("local", "adapter_config.json", r#"{"base_model_name_or_path":"/data/base"}"#),
    ("orphan", "adapter_config.json", r#"{"base_model_name_or_path":"org/gone"}"#),
];

struct Site {
    node: Node,
    dir: TempDir,
    _hub: Origin,
}

impl Site {
    fn start() -> Self {
        let hub = Origin::answering(|asked| {
            let mut all = REPOSITORIES.into_iter();
            let found = all.find(|(name, ..)| asked.target.contains(&format!("/org/{name}")));
            let Some((name, file, text)) = found else { return Reply::status(404) };
            let commit = &sha256(name.as_bytes())[..40];
            let oid = git_sha1(text.as_bytes());
            let json =
                |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
            if asked.target.contains("/resolve/") {
                Reply::ok(text)
                    .with(format!("etag: \"{oid}\""))
                    .with(format!("x-repo-commit: {commit}"))
            } else if asked.target.contains("/tree/") {
                json(json!([{ "type": "file", "path": file, "oid": oid, "size": text.len() }]))
            } else {
                json(json!({ "sha": commit }))
            }
        });
        let dir = folder();
        let flags = ["--mirror".into(), format!("huggingface={}", hub.url())];
        Self { node: start(dir.path(), "cache", "32MiB", &flags), dir, _hub: hub }
    }

    fn run(&self, line: &str) -> Output {
        let line = line.replace("org/", "huggingface:org/");
        run(&self.node, self.dir.path(), &line.split(' ').collect::<Vec<_>>(), b"")
    }

    #[track_caller]
    fn assert_warns(&self, line: &str, words: &str) {
        let output = self.run(line);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.contains(words), "{line}: {stderr}");
    }

    /// The result of a command that names no need.
    #[track_caller]
    fn report(&self, line: &str) -> Value {
        let output = self.run(&format!("--json {line}"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!stderr.contains(" needs "), "{line}: {stderr}");
        serde_json::from_slice(&done(output)).unwrap()
    }
}

#[test]
fn warm_names_what_stays_behind() {
    let site = Site::start();
    site.assert_warns("warm org/adapter org/base", "needs huggingface:org/base@v1 as its base");
    site.assert_warns("warm org/local --with-needed", "needs /data/base");
    site.report("warm org/adapter org/base@v1 org/code");
}

#[test]
fn export_names_what_stays_behind_or_takes_it() {
    let site = Site::start();
    done(site.run("warm org/adapter org/base@v1 org/local"));
    site.assert_warns("export org/adapter -o -", "needs huggingface:org/base@v1");
    site.assert_warns("export org/local --with-needed -o -", "needs /data/base");
    assert_refused(
        &site.run("export org/adapter --with-needed -o -"),
        "needs huggingface:org/code",
    );
    site.assert_warns(
        "export org/adapter --with-needed --partial -o -",
        "needs huggingface:org/code",
    );
    done(site.run("warm org/code"));
    assert_eq!(site.report("export org/adapter --with-needed -o all.tar")["artifacts"], 3);
    assert_eq!(site.report("export org/adapter --since all.tar -o new.tar")["artifacts"], 1);
}

#[test]
fn needed_repositories_are_kept_and_released_with_their_model() {
    let site = Site::start();
    assert_refused(
        &site.run("warm org/orphan --with-needed --keep 1d"),
        "needs huggingface:org/gone",
    );
    assert_refused(&site.run("warm org/orphan --keep 0"), "has no keep");

    done(site.run("warm org/base@v1 --keep forever"));
    let report = site.report("warm org/adapter --include a/ --with-needed --keep 1d");
    assert_eq!(report["fetched"]["files"], 2);
    let kept = report["kept"].as_array().unwrap();
    let is_forever: Vec<_> = kept.iter().map(|keep| keep["kept_until_ms"].is_null()).collect();
    assert_eq!(is_forever, [false, true, false]);

    site.assert_warns("warm org/adapter --keep 0", "--with-needed");
    let report = site.report("warm org/adapter --with-needed --keep 0");
    assert_eq!(report["released"].as_array().unwrap().len(), 2);
    done(site.run("warm org/base@v1 --keep 0"));
}

#[test]
fn an_own_adapter_is_kept_with_its_base() {
    let site = Site::start();
    let model = site.dir.path().join("m");
    std::fs::create_dir(&model).unwrap();
    std::fs::write(model.join("adapter_config.json"), REPOSITORIES[0].2).unwrap();
    done(site.run("import m --as org/tuned"));
    let report = site.report("warm org/tuned --with-needed --keep 1d");
    assert_eq!(report["kept"].as_array().unwrap().len(), 3);
    assert_eq!(site.report("export org/tuned --with-needed -o all.tar")["artifacts"], 3);
}
