//! A Python index in a bucket, which answers 403 both for a project that it lacks and for one that it has closed.
//!
//! A client takes a project from its next index after a 404, so only an unknown project may get one.
use std::sync::Arc;
use std::time::Duration;

use straightway_proxy::route::RouteSettings;
use straightway_testing::{Random, rounds};

use crate::history::{History, PurgeCall, State, Visit};
use crate::origin::{Request, Scripted};
use crate::records::NoRecords;
use crate::run::{Bench, Stage};
use crate::scenario::{
    Client, Pace, Resource, Scenario, Scope, Step, Store, Then, User, below, fault, sometimes,
};
use crate::tally::{Situation, Tally};
use crate::{SHORT_SERIES, variable};

const FORMS: [Option<&str>; 3] =
    [None, Some("text/html"), Some("application/vnd.pypi.simple.v1+json")];

/// It has the project `demo` in every second version. Clients from abroad ask for a project that it never has.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// Whether only [`User::BearerA`] may read the project.
    is_private: bool,
    /// Whether pages and 404s expire at once.
    always_asks: bool,
}

#[test]
fn a_project_that_was_served_from_a_bucket_never_becomes_a_404() {
    let first = variable("MODEL_SEED", 0);
    let count = variable("MODEL_SCENARIOS", rounds(2 * SHORT_SERIES, 8 * SHORT_SERIES));
    let mut bench = Bench::new();
    bench.records = Some(Arc::new(NoRecords));
    let mut tally = Tally::default();
    for seed in first..first + count {
        let (bucket, scenario) = generate(seed);
        let history = bench.run_on(&scenario, &|run, [address, _]| {
            bucket.stage(format!("http://{address}/run-{run}/"))
        });
        let verdict = judge(&scenario, &history);
        assert_eq!(verdict, Ok(()), "seed {seed}: {bucket:?}, {scenario:?}\n{history}");
        tally.end_run(
            history.visits.iter().filter_map(|visit| situation(&scenario, &history, visit)),
        );
    }
    tally.check(&[Situation::UnknownProject, Situation::ClosedProject, Situation::PurgedProject]);
}

fn generate(seed: u64) -> (Bucket, Scenario) {
    let random = &mut Random::new(seed);
    let bucket = Bucket { is_private: random.one_in(3), always_asks: !random.one_in(3) };
    let reader = if bucket.is_private { User::BearerA } else { User::Anonymous };
    let mut steps = Vec::new();
    for index in 0..8 + below(random, 16) {
        let client = Client {
            user: sometimes(random, 3, &[User::BearerA, User::BearerB], User::Anonymous),
            is_abroad: random.one_in(6),
            accept: random.one_of(&FORMS),
            pace: sometimes(random, 8, &[Pace::PausesAt(0), Pace::LeavesAt(0)], Pace::Fast),
            ..Client::PLAIN
        };
        let scope = random.one_of(&[Scope::Key, Scope::Prefix, Scope::Tag]);
        let step = match random.below(32) {
            _ if index == 0 => Step::Start(Client { user: reader, is_abroad: false, ..client }),
            0..4 => Step::Change,
            4..6 => Step::SoftPurge(scope),
            6 => Step::Purge(scope),
            7 => Step::Restart,
            8 => Step::Crash,
            9 => Step::Leave,
            10 => Step::Wait,
            11..13 => Step::Release,
            _ => Step::Start(client),
        };
        let soon = [Then::Turns(0), Then::Turns(random.below(40))];
        steps.push((step, sometimes(random, 2, &soon, Then::Settle)));
    }
    let may_fail = random.one_in(4);
    let faults = (0..below(random, 6)).map(|_| fault(random, may_fail)).collect();
    let resource = Resource { framing: Resource::generate(random).framing, ..Resource::PLAIN };
    let store = sometimes(random, 8, &[Store::Full, Store::Failing], Store::Roomy);
    (bucket, Scenario::new(resource, store, faults, steps))
}

fn judge(scenario: &Scenario, history: &History) -> Result<(), String> {
    if let Some(what) = history.stuck {
        return Err(format!("the run waits for {what}"));
    }
    for (number, visit) in history.visits.iter().enumerate() {
        if visit.status != 404 {
            continue;
        }
        if visit.client.user != User::Anonymous {
            return Err(format!("client {number} has a login, and gets a 404"));
        }
        if proofs(scenario, history, visit).any(|proof| !may_share_older_404(history, proof, visit))
        {
            return Err(format!("client {number} gets a 404 for a project that the node has"));
        }
    }
    Ok(())
}

/// The earlier responses which prove that the node knows the project of `visit`.
fn proofs<'a>(
    scenario: &'a Scenario,
    history: &'a History,
    visit: &'a Visit,
) -> impl Iterator<Item = &'a Visit> {
    let ends = scenario.steps.iter().map(|(step, _)| *step).filter(|step| step.ends_life());
    let crashes = ends.zip(&history.restarts).filter(|(step, _)| *step == Step::Crash);
    history.visits.iter().filter(move |earlier| {
        let may_be_purged = |purge: &PurgeCall| {
            // A soft purge removes nothing, but a response that it meets on its way is not stored.
            let until = if purge.is_soft { earlier.ended } else { visit.answered };
            purge.ended > earlier.began && purge.began < until
        };
        let has_crashed =
            crashes.clone().any(|(_, tick)| (earlier.began..visit.began).contains(tick));
        // The client of a broken download gets the rest by a request of its own.
        let was_broken = history.exchanges.iter().any(|exchange| {
            exchange.status == 200 && exchange.is_broken() && exchange.began < earlier.ended
        });
        let may_be_unstored =
            !matches!(&*earlier.served, "hit" | "revalidated") && (has_crashed || was_broken);
        scenario.store == Store::Roomy
            && !visit.client.is_abroad
            && earlier.status == 200
            && earlier.state == State::Complete
            && earlier.ended < visit.began
            && !may_be_unstored
            && !history.purges.iter().any(may_be_purged)
    })
}

/// Whether `visit` may have got the 404 of a request from before the `proof`, which lasts as long as any stored 404.
fn may_share_older_404(history: &History, proof: &Visit, visit: &Visit) -> bool {
    matches!(&*visit.served, "hit" | "joined" | "stale")
        && history.exchanges.iter().any(|exchange| {
            exchange.user == User::Anonymous
                && exchange.status == 403
                && exchange.request.contains("/demo/")
                && exchange.began < proof.answered
        })
}

fn situation(scenario: &Scenario, history: &History, visit: &Visit) -> Option<Situation> {
    let was_served =
        history.visits.iter().any(|earlier| earlier.status == 200 && earlier.ended < visit.began);
    let is_known = proofs(scenario, history, visit).next().is_some();
    match visit.status {
        404 if visit.client.is_abroad => Some(Situation::UnknownProject),
        404 if was_served && scenario.store == Store::Roomy => Some(Situation::PurgedProject),
        403 if is_known && visit.client.user == User::Anonymous => Some(Situation::ClosedProject),
        _ => None,
    }
}

impl Bucket {
    fn stage(self, root: String) -> Stage {
        let preset = straightway_mirrors::find_preset("pypi").expect("a preset");
        let origins = vec![root.parse().expect("an origin")];
        let mut route = RouteSettings::for_mirror(preset, origins).expect("a mirror");
        if self.always_asks {
            route.policy.default_lifetime = Some(Duration::ZERO);
            route.policy.not_found_lifetime = None;
        }
        let script = move |request: &Request, version: usize| self.answer(request, version, &root);
        let paths = |client: &Client, _: usize| {
            let project = if client.is_abroad { "absent" } else { "demo" };
            format!("/pypi/simple/{project}/").parse().expect("a path")
        };
        Stage {
            folder: route.path.clone(),
            route,
            script: Some(Box::new(script)),
            paths: Some(Arc::new(paths)),
        }
    }

    fn answer(self, request: &Request, version: usize, root: &str) -> Scripted {
        let is_readable = request.line.contains("/simple/demo/ ")
            && version.is_multiple_of(2)
            && (!self.is_private || request.user() == User::BearerA);
        let page_fields = format!("content-type: text/html\r\netag: \"{version}\"\r\n");
        let (status, fields, body) = if !is_readable {
            let error = "<Error><Code>AccessDenied</Code></Error>";
            (403, "content-type: application/xml\r\n".to_owned(), error.to_owned())
        } else if request.field("if-none-match") == Some(&format!("\"{version}\"")) {
            (304, page_fields, String::new())
        } else {
            (200, page_fields, format!("<a href=\"{root}files/demo-1.{version}.tar.gz\">demo</a>"))
        };
        Scripted::Other { status, fields, body }
    }
}
