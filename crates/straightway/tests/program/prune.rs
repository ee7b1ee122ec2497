//! `prune` and short digests, as an operator sees them. The simulated site has the faults.
use serde_json::json;
use straightway_testing::random_bytes;

use crate::artifacts::{code_and_output, json_of, rows};
use crate::mirrors::Setup;
use crate::origins::Reply;
use crate::origins::publisher::Publisher;

/// A mirror looks up `main` after a download by commit, and `prune` would spare that version.
fn hub_without_branches() -> Publisher {
    let hub = Publisher::start();
    hub.intercept(|asked| asked.target.contains("/main").then(|| Reply::status(404)));
    hub
}

#[test]
fn prune_shows_its_plan_and_acts_only_when_told_to() {
    let hub = hub_without_branches();
    let setup = Setup::start(&hub.routes(), &[]);
    let shared = random_bytes(0, 300_000);
    let [_, newest] = [1, 2].map(|seed| {
        let changed = random_bytes(seed, 200_000);
        let commit = hub.push_model("org/m", &[("shared", &shared), ("changed", &changed)]);
        assert_eq!(
            code_and_output(&setup, &format!("warm huggingface:org/m@{commit} --keep forever")).0,
            0
        );
        commit
    });
    let listed = || rows(&setup, "huggingface:", "revision complete");
    let before = listed();
    for (words, expected) in [
        ("prune --keep-last 1", "would remove 1 version"),
        ("prune huggingface:org/ --keep-last 1 --yes --dry-run", "would remove 1 version"),
        ("prune --older-than 90d --yes", "nothing to remove"),
        ("prune --older-than 6m --yes", "clear unit"),
        ("prune --yes", "--keep-last"),
        ("prune huggingface:org/m@main --keep-last 0 --yes", "is one version"),
    ] {
        let (_, text) = code_and_output(&setup, words);
        assert!(text.contains(expected), "{words}: {text}");
    }
    assert_eq!(listed(), before);
    let report = json_of(&setup, &["prune", "huggingface:org/m", "--keep-last", "1", "--yes"]);
    assert_eq!(report["freed_bytes"], 200_000, "{report}");
    assert_eq!(listed(), json!([[newest, true]]));
    assert!(rows(&setup, "huggingface:", "arrived_ms")[0][0].is_u64());
}

#[test]
fn a_base_stays_for_as_long_as_an_adapter_names_its_commit() {
    let hub = hub_without_branches();
    let setup = Setup::start(&hub.routes(), &[]);
    let keep = |name: &str, file: &str, text: &str| {
        let commit = hub.push_model(name, &[(file, text.as_bytes())]);
        assert_eq!(
            code_and_output(&setup, &format!("warm huggingface:{name}@{commit} --keep forever")).0,
            0
        );
        commit
    };
    let [pinned, _] = ["one", "two"].map(|text| keep("org/base", "weights", text));
    let configuration = json!({ "base_model_name_or_path": "org/base", "revision": pinned });
    keep("org/adapter", "adapter_config.json", &configuration.to_string());
    let (_, text) = code_and_output(&setup, "prune huggingface:org/base --unused-for 0s --yes");
    assert!(text.contains("the base of huggingface:org/adapter@"), "{text}");
    assert_eq!(rows(&setup, "huggingface:org/base", "revision complete"), json!([[pinned, true]]));
    let (_, text) = code_and_output(&setup, "prune --keep-last 0 --yes");
    assert!(text.contains("removed 2 versions"), "{text}");
}

#[test]
fn rm_takes_the_short_digest_of_an_image() {
    let hub = Publisher::start();
    let (digest, _) = hub.push_image("team/app", "v1", &[b"layer"]);
    let setup = Setup::start(&hub.routes(), &[]);
    assert_eq!(code_and_output(&setup, "warm docker:team/app:v1 --platform linux/amd64").0, 0);
    let (code, text) = code_and_output(&setup, &format!("rm docker:team/app@{}", &digest[7..19]));
    assert_eq!(code, 0, "{text}");
    assert_eq!(rows(&setup, "docker:", "name"), json!([]));
}
