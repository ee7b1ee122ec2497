//! What a client can do with the service, it can do through the node, with the same result.
//!
//! Generated sequences of requests go to a stand-in and to its mirror. `MODEL_SEED` and `MODEL_SCENARIOS` make a search of their own.
mod direct;
mod logins;
mod models;
mod oracle;
mod scenario;
mod second_site;

use straightway_testing::{random_bytes, rounds};

use super::node::{ALWAYS_ASKS, Mirror};
use crate::origins::kinds::Kind;
use crate::origins::service::{ANN, BOB, Service};
use oracle::{Oracle, Outcome};
use scenario::{Ask, Scenario, Step, Wanted};

const FILE_BYTES: usize = 3000;

#[test]
fn a_hub_answers_the_same_through_the_node() {
    compare(&[Kind::HuggingFace, Kind::HuggingFaceGit]);
}

#[test]
fn a_registry_with_a_token_service_answers_the_same_through_the_node() {
    compare(&[Kind::Docker]);
}

#[test]
fn indexes_with_links_answer_the_same_through_the_node() {
    compare(&[Kind::Crates, Kind::Npm, Kind::PyPi, Kind::PyPiOneHost]);
}

#[test]
fn repositories_of_files_answer_the_same_through_the_node() {
    use Kind::{Apt, AptByHash, Conda, GitHub, Go, Maven, MavenSha1File};
    compare(&[Apt, AptByHash, Conda, GitHub, Go, Maven, MavenSha1File]);
}

fn seeds(usual_count: u64) -> std::ops::Range<u64> {
    let setting = |name, usual| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let first: u64 = setting("MODEL_SEED", 0);
    let count: u64 = setting("MODEL_SCENARIOS", rounds(usual_count, 4));
    first..first + count
}

fn compare(kinds: &[Kind]) {
    let mut failures = Vec::new();
    for &kind in kinds {
        for seed in seeds(2) {
            let scenario = Scenario::generate(kind, seed);
            if let Err(history) = run(&scenario) {
                failures.push(format!("{kind:?}, MODEL_SEED={seed}:\n{}", history.join("\n")));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// The error has a line for each step, and last the difference.
fn run(scenario: &Scenario) -> Result<(), Vec<String>> {
    let body = |release: usize| random_bytes(release as u64, FILE_BYTES);
    let service = Service::start(scenario.kind, &body(0));
    service.state().readers = scenario.is_private.then(|| vec![ANN, BOB]);
    service.state().decodes_paths = true;
    service.state().takes_uploads = true;
    let lifetime = if scenario.always_asks { ALWAYS_ASKS } else { "ttl = '1h'\n" };
    let mirror = Mirror::with(&service, lifetime);
    let mut oracle = Oracle::new(scenario, &service);
    let mut history = vec![format!("private: {}, {lifetime:?}", scenario.is_private)];
    for step in &scenario.steps {
        history.push(format!("{step:?}"));
        match *step {
            Step::Publish => service.publish(&body(oracle.note_release())),
            Step::Upload((method, path)) => {
                service.publish(&body(oracle.note_release()));
                let fields = [&super::node::login(ANN), "content-length: 0"];
                if mirror.request(method, &scenario.kind.at_node(path), &fields).status == 200 {
                    oracle.note_upload();
                }
            }
            Step::Outage(status) => service.state().outage = status,
            Step::Revoke => service.state().readers = Some(vec![ANN]),
            Step::Ask(ask) => {
                let (outcome, line) = ask_both(&service, &mirror, ask);
                history.push(line);
                if let Err(difference) = oracle.judge(ask, &outcome) {
                    history.push(difference);
                    return Err(history);
                }
            }
        }
    }
    Ok(())
}

/// Also returns a line for the history.
fn ask_both(service: &Service, mirror: &Mirror, ask: Ask) -> (Outcome, String) {
    let kind = service.kind;
    let origin = service.origin.url();
    let at_origin = |path: &str| (origin.clone() + path, kind.at_node(path));
    let (url, path) = match ask.wanted {
        Wanted::Index => at_origin(kind.index()),
        Wanted::Missing => at_origin(
            &kind.index().replace("demo", "deny").replace("stable", "none").replace("main", "none"),
        ),
        Wanted::Branch => at_origin("/org/demo/resolve/main/weights"),
        Wanted::File(release) => (service.url(release), service.path(release)),
    };
    let url = ask.spelling.of(&url);
    let path = ask.spelling.of(&path);
    let mut fields = Vec::from_iter(ask.range.map(str::to_owned));
    let before = service.downloads();
    fields.extend(ask.user.map(super::node::login));
    let fields: Vec<_> = fields.iter().map(String::as_str).collect();
    let through_node = mirror.request(ask.method, &path, &fields);
    mirror.wait_until_idle();
    let downloads = service.downloads().len() - before.len();
    // The oracle needs to know what the service would have said.
    let outage = service.state().outage.take();
    let direct = direct::fetch(&url, ask);
    service.state().outage = outage;
    let line = format!(
        "  {path}: service {}, node {} ({})",
        direct.status,
        through_node.status,
        through_node.header("cache-status").unwrap_or_default()
    );
    (Outcome { direct, through_node, downloads, is_outage: outage.is_some() }, line)
}
