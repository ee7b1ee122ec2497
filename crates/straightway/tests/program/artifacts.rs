//! Models, images and packages by name: `ls`, `stat`, `du`, `explain`, `rm`, `purge`, `watch` and `top`.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::Reply;
use crate::origins::kinds::Kind;
use crate::origins::publisher::Publisher;
use crate::origins::service::Service;
use crate::origins::site::wait_until_idle;
use crate::process::{Client, Node, sh};
use crate::support::pattern;

const LEN: usize = 100_000;

/// The exit code, and all that the command has printed.
pub(crate) fn code_and_output(setup: &Setup, words: &str) -> (i32, String) {
    let output = run(&setup.node, &words.split(' ').collect::<Vec<_>>());
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

pub(crate) fn json_of(setup: &Setup, words: &[&str]) -> Value {
    serde_json::from_slice(&run(&setup.node, &[&["--json"], words].concat()).stdout).unwrap()
}

/// These fields of each row.
pub(crate) fn rows(setup: &Setup, name: &str, fields: &str) -> Value {
    let row = |row: &Value| fields.split(' ').map(|field| row[field].clone()).collect::<Value>();
    json_of(setup, &["ls", name]).as_array().unwrap().iter().map(row).collect()
}

/// Responses and lists are stored behind their clients.
#[track_caller]
fn wait_for_rows(setup: &Setup, name: &str, fields: &str, expected: &Value) {
    wait_until(&format!("{name} has {expected}"), || rows(setup, name, fields) == *expected);
}

fn pull(setup: &Setup, model: &str, revision: &str, files: &[&str]) {
    for file in files {
        let path = format!("/huggingface/{model}/resolve/{revision}/{}", file.replace(' ', "%20"));
        assert_eq!(setup.get(&path).0, 200, "{path}");
    }
}

/// The files of a model that the node serves without its hub.
fn served(setup: &Setup, model: &str, revision: &str, files: &[&str]) -> usize {
    files
        .iter()
        .filter(|file| {
            setup.get(&format!("/huggingface/{model}/resolve/{revision}/{file}")).0 == 200
        })
        .count()
}

#[test]
fn models_are_listed_whichever_way_they_were_pulled_and_their_pulls_outlast_a_restart() {
    let hub = Publisher::start();
    let weights = pattern(1, LEN);
    let files: [(&str, &[u8]); 4] =
        [("a b.json", b"{}"), ("empty", b""), ("w", &weights), ("x/v", &weights[1..])];
    let [whole, half] = ["Org/Whole", "org/half"].map(|name| hub.push_model(name, &files));
    let mut setup = Setup::start(&hub.routes(), &[]);
    assert_eq!(
        code_and_output(&setup, "ls huggingface:"),
        (0, "nothing that is stored matches huggingface:\n".into())
    );
    pull(&setup, "Org/Whole", "main", &["a b.json", "empty", "a b.json"]);
    pull(&setup, "Org/Whole", &whole, &["w", "x/v"]);
    pull(&setup, "org/half", "main", &["w"]);
    let all = 2 * LEN + 1;
    let fields = "name revision bytes stored_bytes complete pulls last_client";
    let expected = json!([
        ["huggingface:org/half", half, all, LEN, false, 1, "127.0.0.1"],
        ["huggingface:Org/Whole", whole, all, all, true, 2, "127.0.0.1"],
    ]);
    wait_for_rows(&setup, "huggingface:", fields, &expected);
    assert_eq!(rows(&setup, "huggingface:ORG/WH", "complete pointers"), json!([[true, ["main"]]]));
    assert_eq!(code_and_output(&setup, "stat huggingface:org/whole@main").0, 0);
    let (code, text) = code_and_output(&setup, "stat huggingface:org/half");
    let line = text.lines().find(|line| line.starts_with("x/v")).unwrap();
    assert!(
        code == 1 && line.ends_with("it was never fetched") && text.contains("by 127.0.0.1"),
        "{text}"
    );
    let usage = json_of(&setup, &["du", "huggingface:org/"]);
    assert_eq!(
        (&usage["bytes"], usage["rows"].as_array().unwrap().len()),
        (&json!(all), 2),
        "a shared file counts once"
    );
    let top = json_of(&setup, &["top", "huggingface:org/half"]);
    assert!(
        top["urls"]
            .as_array()
            .unwrap()
            .iter()
            .all(|row| row["url"].as_str().unwrap().contains("half"))
    );
    let stored = code_and_output(&setup, "watch huggingface:org/half --from 1 --count 2").1;
    assert!(stored.lines().all(|line| line.contains("/org/half")), "{stored}");
    assert!(
        code_and_output(&setup, "watch /huggingface/api/ --from 1 --count 1")
            .1
            .contains("/hub/api/")
    );
    for command in ["ls", "du", "stat", "explain", "rm", "purge", "purge --prefix"] {
        let (code, text) = code_and_output(&setup, &format!("{command} huggingface:org/none"));
        assert!(
            code == 1 && text.contains("nothing that is stored matches huggingface:org/none"),
            "{command}: {text}"
        );
    }
    assert_eq!(code_and_output(&setup, "stat huggingface:a/../b").0, 2);
    let mut admin = Client::connect(setup.node.admin).unwrap();
    let found: Value =
        serde_json::from_slice(&admin.get("/api/artifacts?search=HOL").unwrap().body).unwrap();
    assert_eq!((&found["total"], &found["artifacts"][0]["revision"]), (&json!(1), &json!(whole)));

    sh(&format!("kill {}", setup.node.child.id())).unwrap();
    setup.node.child.wait().unwrap();
    let config = setup.dir.path().join("node.toml");
    setup.node = Node::start(
        &setup.dir.path().join("cache"),
        &["--offline", "--config", config.to_str().unwrap()],
    );
    assert_eq!(rows(&setup, "huggingface:", fields), expected);
}

#[test]
fn rm_frees_the_files_of_a_version_or_a_model_that_no_other_one_has() {
    let hub = Publisher::start();
    let [base, old, new, other] = [1, 2, 3, 4].map(|seed| pattern(seed, LEN));
    let setup = Setup::start(&hub.routes(), &[]);
    let files = ["config", "base", "own"];
    let push = |name, weights: &[u8]| {
        let commit = hub.push_model(name, &[("config", b"{}"), ("base", &base), ("own", weights)]);
        pull(&setup, name, &commit, &files);
        wait_for_rows(
            &setup,
            &format!("huggingface:{name}@{commit}"),
            "complete",
            &json!([[true]]),
        );
        commit
    };
    let [first, second, third] = [("org/m", &old), ("org/m", &new), ("org/m2", &other)]
        .map(|(name, weights)| push(name, weights));
    setup.reload(&format!("offline = true\n{}", hub.routes()));
    let blobs = || {
        json_of(&setup, &["ls", &format!("{}/hub/#sha256:", hub.origin.url())])
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(blobs(), 4);

    assert_eq!(
        code_and_output(&setup, &format!("rm huggingface:org/m@{}", &first[..7])),
        (0, format!("huggingface:org/m@{first}: removed\n"))
    );
    assert_eq!(
        (
            served(&setup, "org/m", &first, &files),
            served(&setup, "org/m", &second, &files),
            blobs()
        ),
        (0, 3, 3)
    );
    assert_eq!(code_and_output(&setup, "rm huggingface:ORG/M").0, 0);
    assert_eq!(
        (
            served(&setup, "org/m", &second, &files),
            served(&setup, "org/m2", &third, &files),
            blobs()
        ),
        (0, 3, 2)
    );
    assert_eq!(
        rows(&setup, "huggingface:", "name complete"),
        json!([["huggingface:org/m2", true]])
    );

    assert_eq!(code_and_output(&setup, "purge --soft huggingface:org/m2").0, 0);
    assert_eq!(served(&setup, "org/m2", &third, &files), 3);
    let objects = json_of(&setup, &["du"])["objects"].take();
    assert_eq!(json_of(&setup, &["ls"]).as_array().unwrap().len() as u64, objects);
    assert_eq!(setup.node.stats()["cache"]["objects"], objects);
    assert_eq!(json_of(&setup, &["du", "huggingface:"])["objects"], objects);
    assert_eq!(json_of(&setup, &["purge", "--prefix", "huggingface:org/"])["purged"], objects);
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
}

#[test]
fn rm_of_a_version_leaves_the_unchanged_files_that_a_later_one_has_not_fetched_again() {
    let hub = Publisher::start();
    let weights = pattern(1, LEN);
    let setup = Setup::start(&hub.routes(), &[]);
    let files = ["config", "card", "weights"];
    let [old, new] = [(b"1", &files[..]), (b"2", &files[..1])].map(|(config, pulled)| {
        let commit =
            hub.push_model("org/m", &[("config", config), ("card", b"c"), ("weights", &weights)]);
        pull(&setup, "org/m", &commit, pulled);
        wait_for_rows(&setup, &format!("huggingface:org/m@{commit}"), "complete", &json!([[true]]));
        commit
    });
    setup.reload(&format!("offline = true\n{}", hub.routes()));
    assert_eq!(code_and_output(&setup, &format!("rm huggingface:org/m@{old}")).0, 0);
    assert_eq!(served(&setup, "org/m", &old, &["config"]), 0);
    assert_eq!(served(&setup, "org/m", &new, &files), 3);
    assert_eq!(rows(&setup, "huggingface:", "revision complete"), json!([[new, true]]));
    assert_eq!(code_and_output(&setup, &format!("rm huggingface:org/m@{new}")).0, 0);
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
}

/// The files that both commits of [`moved_models`] have, with their lengths.
const UNCHANGED: [(&str, usize); 3] = [("card", 4), ("license", 7), ("base", LEN)];

/// Models whose branch has moved, each with its two commits, behind a hub that has stopped. Each commit was pulled by its branch or by
/// its own name. The second client either lacks the unchanged files, or has them and sends only a `HEAD`.
fn moved_models() -> (Setup, Vec<(String, [String; 2])>) {
    let mut hub = Publisher::start();
    let moved = moved_models_at(&hub);
    hub.origin.stop();
    moved
}

fn moved_models_at(hub: &Publisher) -> (Setup, Vec<(String, [String; 2])>) {
    let setup = Setup::start(&hub.routes().replacen("origin", "ttl = '0s'\norigin", 1), &[]);
    let models = (0..8).map(|way: u64| {
        let name = format!("org/m{way}");
        let base = pattern(way, LEN);
        let commits = [0, 1].map(|round: u64| {
            let config = round.to_string();
            let weights = pattern(10 + 2 * way + round, LEN);
            let files: [(&str, &[u8]); 5] = [
                ("config", config.as_bytes()),
                ("own", &weights),
                ("card", b"card"),
                ("license", b"license"),
                ("base", &base),
            ];
            let commit = hub.push_model(&name, &files);
            let revision = if (way >> round) & 1 == 0 { "main" } else { &commit };
            assert_eq!(setup.get(&format!("/huggingface/api/models/{name}/revision/main")).0, 200);
            for (at, (file, _)) in files.iter().enumerate() {
                let path = format!("/huggingface/{name}/resolve/{revision}/{file}");
                let head = setup.node.client().request("HEAD", &path, &[], None).unwrap();
                assert_eq!(head.header("x-repo-commit"), Some(&*commit));
                if round == 0 || at < 2 || way < 4 {
                    pull(&setup, &name, revision, &[file]);
                }
            }
            let version = format!("huggingface:{name}@{commit}");
            wait_for_rows(&setup, &version, "complete pointers", &json!([[true, ["main"]]]));
            commit
        });
        (name, commits)
    });
    let models = models.collect();
    (setup, models)
}

#[test]
fn a_pinned_commit_without_a_list_is_no_leftover_of_one_with_the_same_file() {
    let hub = Publisher::start();
    let [pinned, newer] = [b"0", b"1"]
        .map(|config| hub.push_model("org/m", &[("card", b"card"), ("config", config)]));
    let list = format!("/tree/{pinned}");
    hub.intercept(move |asked| asked.target.contains(&list).then(|| Reply::status(503)));
    let setup = Setup::start(&hub.routes(), &[]);
    for commit in [&pinned, &newer] {
        pull(&setup, "org/m", commit, &["card"]);
    }
    wait_until_idle(&setup.node);
    assert_eq!(code_and_output(&setup, &format!("rm huggingface:org/m@{newer}")).0, 0);
    assert_eq!(rows(&setup, "huggingface:org/m", "revision"), json!([[pinned]]));
}

#[test]
fn a_removed_commit_stays_away_once_its_successor_has_its_own_copies() {
    let hub = Publisher::start();
    let (setup, models) = moved_models_at(&hub);
    setup.reload(&hub.routes());
    // The former commit of each second model was pulled by its branch.
    for (name, [old, new]) in models.iter().step_by(2) {
        let revisions = || {
            wait_until_idle(&setup.node);
            rows(&setup, &format!("huggingface:{name}"), "revision")
        };
        assert_eq!(code_and_output(&setup, &format!("rm huggingface:{name}@{old}")).0, 0);
        pull(&setup, name, new, &UNCHANGED.map(|(file, _)| file));
        assert_eq!(revisions(), json!([[new]]), "{name}");
        let third = hub.push_model(name, &[("other", b"other")]);
        pull(&setup, name, &third, &["other"]);
        wait_until_idle(&setup.node);
        assert_eq!(code_and_output(&setup, &format!("rm huggingface:{name}@{new}")).0, 0);
        assert_eq!(revisions(), json!([[third]]), "{name}");
    }
}

#[test]
fn rm_of_the_former_commit_of_a_branch_leaves_all_that_the_present_one_needs() {
    let (setup, models) = moved_models();
    for (name, [old, new]) in &models {
        assert_eq!(code_and_output(&setup, &format!("rm huggingface:{name}@{old}")).0, 0);
        assert_eq!(served(&setup, name, old, &["config", "own"]), 0, "{name}");
        for (file, len) in UNCHANGED.into_iter().chain([("config", 1), ("own", LEN)]) {
            for revision in ["main", new] {
                let path = format!("/huggingface/{name}/resolve/{revision}/{file}");
                let [head, get] = ["HEAD", "GET"]
                    .map(|method| setup.node.client().request(method, &path, &[], None).unwrap());
                assert_eq!((head.status, get.status, get.body.len()), (200, 200, len), "{path}");
            }
        }
        let left = rows(&setup, &format!("huggingface:{name}"), "revision complete pointers");
        assert_eq!(left, json!([[new, true, ["main"]]]), "{name}");
        assert_eq!(code_and_output(&setup, &format!("rm huggingface:{name}@main")).0, 0);
    }
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
}

#[test]
fn rm_of_a_model_also_frees_the_files_that_its_branch_has_left_behind() {
    let (setup, models) = moved_models();
    for (name, _) in models {
        assert_eq!(code_and_output(&setup, &format!("rm huggingface:{name}")).0, 0);
    }
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
    assert_eq!(setup.node.stats()["cache"]["objects"], 0);
}

#[test]
fn rm_of_an_image_leaves_one_whose_name_lies_in_its_folders() {
    let registry = Publisher::start();
    let setup = Setup::start(&registry.routes(), &[]);
    let pulls = [("team/app", 1), ("team/app/blobs", 2)].map(|(name, seed)| {
        let (_, paths) = registry.push_image(name, "1", &[&pattern(seed, LEN)]);
        assert!(paths.iter().all(|path| setup.get(path).0 == 200));
        wait_for_rows(&setup, &format!("docker:{name}:1"), "complete", &json!([[true]]));
        paths
    });
    setup.reload(&format!("offline = true\n{}", registry.routes()));
    assert_eq!(code_and_output(&setup, "rm docker:team/app").0, 0);
    let served = pulls.map(|paths| paths.iter().filter(|path| setup.get(path).0 == 200).count());
    assert_eq!(served, [0, 3]);
}

#[test]
fn an_image_has_a_row_for_each_tag_and_keeps_the_layers_of_the_others() {
    let registry = Publisher::start();
    let [base, first, second] = [1, 2, 3].map(|seed| pattern(seed, LEN));
    let (first_digest, pull_one) = registry.push_image("library/app", "1", &[&base, &first]);
    let (second_digest, pull_two) = registry.push_image("library/app", "2", &[&base, &second]);
    let setup = Setup::start(&registry.routes(), &[]);
    let count = |paths: &[String]| paths.iter().filter(|path| setup.get(path).0 == 200).count();
    assert_eq!(count(&pull_one), 4);
    assert_eq!(count(&[pull_two[0].clone(), pull_two[3].clone()]), 2);
    let expected = json!([
        ["docker:library/app:1", first_digest, 2 * LEN, 2 * LEN, true, ["linux/amd64"], 1],
        ["docker:library/app:2", second_digest, 2 * LEN, LEN, false, ["linux/amd64"], 1],
    ]);
    wait_for_rows(
        &setup,
        "docker:app",
        "name revision bytes stored_bytes complete platforms pulls",
        &expected,
    );
    assert_eq!(count(&pull_two), 4);
    wait_for_rows(&setup, &format!("docker:app@{second_digest}"), "complete", &json!([[true]]));
    setup.reload(&format!("offline = true\n{}", registry.routes()));
    assert_eq!(code_and_output(&setup, "rm docker:app:1").0, 0);
    assert_eq!(
        (count(&pull_one), count(&pull_two)),
        (1, 4),
        "only the shared layer of the first is left"
    );
    assert_eq!(rows(&setup, "docker:", "name"), json!([["docker:library/app:2"]]));
    assert_eq!(code_and_output(&setup, "rm docker:library/app").0, 0);
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
}

#[test]
fn packages_have_names_and_an_own_key_that_looks_like_one_stays_reachable() {
    let services = [Kind::PyPi, Kind::Npm].map(|kind| Service::start(kind, &pattern(1, LEN)));
    let setup = Setup::start(&services.iter().map(Service::route).collect::<String>(), &[]);
    for service in &services {
        assert_eq!((setup.get(&service.index()).0, setup.get(&service.path(0)).0), (200, 200));
        let kind = format!("{}:", service.kind.preset());
        wait_for_rows(&setup, &kind, "bytes complete", &json!([[LEN, true]]));
        let name = rows(&setup, &kind, "name")[0][0].take();
        assert_eq!(
            json_of(&setup, &["du", &format!("/{}/", service.kind.preset())])["rows"][0]["path"],
            name
        );
        assert_eq!(code_and_output(&setup, &format!("rm {}", name.as_str().unwrap())).0, 0);
    }
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
    let file = tempfile::NamedTempFile::new().unwrap();
    for key in ["pypi:own", "/pypi:own", "docker:own", "/docker:own", "npm:no//name"] {
        assert_eq!(code_and_output(&setup, &format!("put {} {key}", file.path().display())).0, 0);
        assert_eq!(code_and_output(&setup, &format!("ls {key}")), (0, format!("{key}\n")));
        assert_eq!(json_of(&setup, &["stat", key])["key"], key);
        for command in ["get", "du", "explain", "rm"] {
            assert_eq!(
                code_and_output(&setup, &format!("{command} {key}")).0,
                0,
                "{command} {key}"
            );
        }
        assert_eq!(json_of(&setup, &["ls"]), json!([]), "{key}");
    }
}

#[test]
fn a_missing_file_was_evicted_or_is_too_large() {
    let hub = Publisher::start();
    let weights = pattern(1, 2 << 20);
    let commit = hub.push_model("org/m", &[("large", &pattern(2, 5 << 20)), ("w", &weights)]);
    let setup = Setup::start(&hub.routes(), &["--max-object", "4MiB"]);
    pull(&setup, "org/m", &commit, &["w"]);
    wait_for_rows(&setup, "huggingface:", "stored_bytes listed", &json!([[weights.len(), true]]));
    let path = format!("/huggingface/org/m/resolve/{commit}/w");
    let mut filled = 0;
    let blobs = format!("{}/hub/#sha256:", hub.origin.url());
    while json_of(&setup, &["ls", &blobs]) != json!([]) {
        for _ in 0..4 {
            filled += 1;
            assert_eq!(
                setup.node.client().put(&format!("/filler/{filled}"), &weights).unwrap(),
                201
            );
        }
        assert!(filled < 400, "the file is never evicted");
    }
    // The name and the list may have been evicted too.
    setup.node.client().request("HEAD", &path, &[], None).unwrap();
    setup.get(&format!("/huggingface/api/models/org/m/tree/{commit}?recursive=true&expand=false"));
    wait_until("the causes", || {
        let files = run(&setup.node, &["stat", "--json", "huggingface:org/m"]).stdout;
        let files = serde_json::from_slice::<Value>(&files).unwrap_or_default()["files"].take();
        (&files[0]["missing"], &files[1]["missing"]) == (&json!("too_large"), &json!("evicted"))
    });
    wait_until("the name", || json_of(&setup, &["ls", &path])[0]["stored_bytes"] == 0);
    assert_eq!(json_of(&setup, &["ls", &path])[0]["len"], weights.len());
    assert_eq!(code_and_output(&setup, &format!("stat {path}")).0, 1);
    assert_eq!(json_of(&setup, &["explain", &path])["reason"], "evicted");
    let text = code_and_output(&setup, "explain huggingface:org/m").1;
    assert!(text.contains("1 file was evicted, 1 file is too large"), "{text}");
}

#[test]
fn ls_shows_the_keeps_of_versions_and_rm_releases_them() {
    let service = Publisher::start();
    let file = pattern(1, 100);
    let setup = Setup::start(&service.routes(), &[]);
    let api = |method, target: &str, body: Value| {
        let mut admin = Client::connect(setup.node.admin).unwrap();
        let answer = admin.request(method, target, &[], Some(body.to_string().as_bytes())).unwrap();
        assert_eq!(answer.status, 200);
        answer.json()["keeps"].take()
    };
    let count = || api("GET", "/api/keeps", Value::Null).as_array().unwrap().len();
    let keep = |name: String, typed: &str, paths: &[String], keep_ms: Option<u64>| {
        let files: Vec<_> = paths.iter().map(|path| json!({ "path": path })).collect();
        let keep = json!({ "name": name, "typed_name": typed, "files": files, "keep_ms": keep_ms, "forever": keep_ms.is_none() });
        api("POST", "/api/keeps", json!({ "keeps": [keep] }))[0]["kept_until_ms"].take()
    };
    let keep_model = |commit: &str, keep_ms| {
        let paths = [format!("/huggingface/Org/M/resolve/{commit}/w")];
        keep(format!("huggingface:ORG/m@{commit}"), "huggingface:org/m", &paths, keep_ms)
    };
    let [first, second] = [1, 2].map(|from| {
        let commit = service.push_model("Org/M", &[("w", &file[from..])]);
        pull(&setup, "Org/M", &commit, &["w"]);
        let name = format!("huggingface:org/m@{commit}");
        wait_for_rows(&setup, &name, "complete kept", &json!([[true, false]]));
        commit
    });
    let kept = |commit| rows(&setup, &format!("huggingface:org/m@{commit}"), "kept kept_until_ms");
    let until = keep_model(&first, Some(3_600_000));
    assert_eq!([kept(&first), kept(&second)], [json!([[true, until]]), json!([[false, null]])]);
    keep_model(&second, None);
    assert_eq!(code_and_output(&setup, "purge --soft huggingface:org/m").0, 0);
    assert_eq!(code_and_output(&setup, &format!("rm huggingface:org/m@{}", &first[..7])).0, 0);
    assert_eq!((count(), kept(&second)), (1, json!([[true, null]])));
    api("DELETE", &format!("/api/keeps?name=huggingface:org/m@{}", &second[..7]), Value::Null);
    assert_eq!(kept(&second), json!([[false, null]]));
    keep_model(&second, None);
    assert_eq!((code_and_output(&setup, "purge --prefix huggingface:org/").0, count()), (0, 0));
    keep_model(&first, None);
    assert_eq!(
        (code_and_output(&setup, "rm huggingface:org/m").0, count()),
        (0, 0),
        "nothing is stored"
    );

    let images = ["1", "2"].map(|tag| service.push_image("library/app", tag, &[&file]));
    assert!(images.iter().flat_map(|(_, paths)| paths).all(|path| setup.get(path).0 == 200));
    let (digest, paths) = &images[1];
    keep(format!("docker:app@{digest}"), "docker:app:2", paths, None);
    wait_for_rows(&setup, "docker:app:1", "complete", &json!([[true]]));
    wait_for_rows(&setup, "docker:app:2", "complete kept", &json!([[true, true]]));
    assert_eq!((code_and_output(&setup, "rm docker:app:1").0, count()), (0, 1));
    assert_eq!((code_and_output(&setup, "rm docker:library/app:2").0, count()), (0, 0));
    assert_eq!(setup.node.stats()["cache"]["kept_bytes"], 0);
}
