//! The operator of an offline cluster takes each kind of step once, with real processes. The simulated site tries their combinations.
//!
//! After each step, and while a member is away, all members serve each kept artifact and none that was removed.
use straightway_testing::{Random, skips_long_test};

use super::site::{ClusterSite, Shipment, eventually};
use crate::nodes::wipe;
use crate::scripted::releases::{Release, Services};

const NAMES: [&str; 2] = ["a", "b"];

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Imports the next release of a name.
    Import,
    Remove,
    /// A voter stays away until the next step that concerns members.
    Kill,
    /// The same after a clean stop.
    Stop,
    /// A voter returns with an empty cache.
    LoseDisk,
    /// A voter never returns, and a new one joins.
    LoseMachine,
    /// A new member joins, and a running voter is removed.
    Replace,
    /// A learner joins, imports, and is switched off.
    Learner,
}

use Step::{Import, Kill, Learner, LoseDisk, LoseMachine, Remove, Replace, Stop};

struct ClusterLife {
    site: ClusterSite,
    services: Services,
    random: Random,
    away: Option<usize>,
    /// By name, oldest first.
    kept: [Vec<[Release; 4]>; NAMES.len()],
    removed: Vec<Release>,
}

#[test]
fn kept_artifacts_outlast_members_that_come_and_go() {
    // In the usual run, the simulated site covers members that come and go.
    if skips_long_test() {
        return;
    }
    live(&[Kill, Remove, Import, LoseDisk, Learner, Replace, LoseMachine, Stop]);
}

fn live(steps: &[Step]) {
    let services = Services::start();
    let random = Random::new(0);
    let site = ClusterSite::start(&services.routes(), "64MiB", &["--offline"]);
    let kept = NAMES.map(|_| Vec::new());
    let mut life = ClusterLife { site, services, random, away: None, kept, removed: Vec::new() };
    (0..NAMES.len()).for_each(|name| life.import(name, name));
    for step in steps {
        if !matches!(step, Import | Remove) {
            life.recover();
        }
        let at = life.random.one_of(&life.site.nodes.running());
        println!("{step:?} at member {at}");
        life.take(*step, at);
        life.check();
    }
    life.recover();
    life.check();
}

impl ClusterLife {
    fn take(&mut self, step: Step, at: usize) {
        let site = &mut self.site;
        let name = self.random.one_of(&[0, 1]);
        match step {
            Import => self.import(at, name),
            Remove => {
                if let Some(newest) = self.kept[name].last() {
                    site.discard(at, &["rm"], newest);
                }
                self.removed.extend(self.kept[name].drain(..).flatten());
            }
            Kill => {
                site.nodes.kill(at);
                self.away = Some(at);
            }
            Stop => {
                site.nodes.nodes[at].take().unwrap().child.terminate();
                self.away = Some(at);
            }
            LoseDisk => {
                site.nodes.kill(at);
                std::fs::remove_file(site.nodes.cache(at)).unwrap();
                site.nodes.restart(at);
            }
            LoseMachine => {
                let id = site.nodes.id(at).to_string();
                site.nodes.kill(at);
                wipe(&site.nodes, at);
                let new = site.join(&[]);
                site.run(new, &["cluster", "remove", &id]);
            }
            Replace => {
                site.join(&[]);
                site.retire(at);
            }
            Learner => {
                let learner = site.join(&["--learner"]);
                self.import(learner, name);
                self.site.nodes.kill(learner);
            }
        }
    }

    fn import(&mut self, at: usize, name: usize) {
        let shipment = Shipment::publish(&self.services, NAMES[name]);
        self.site.import(at, &shipment);
        self.kept[name].push(shipment.releases);
    }

    /// As an operator does before the next member goes.
    fn recover(&mut self) {
        if let Some(at) = self.away.take() {
            self.site.nodes.restart(at);
        }
        self.site.nodes.wait_for("three vote", |nodes| {
            nodes.running().into_iter().all(|at| {
                let status = nodes.status(at).unwrap_or_default();
                let members = status["members"].as_array().into_iter().flatten();
                members
                    .filter(|member| member["role"] != "learner" && member["healthy"] == true)
                    .count()
                    == 3
            })
        });
        self.site.settle();
        self.site.wait_for_all_replicas();
    }

    fn check(&self) {
        for (newest, earlier) in self.kept.iter().filter_map(|versions| versions.split_last()) {
            self.site.assert_served(None, newest);
            for client in self.site.clients(None) {
                for release in earlier.as_flattened() {
                    let file = eventually("an earlier release", || client.found(&release.path));
                    assert!(file.body == release.payload(), "{release:?} has other bytes");
                }
            }
        }
        self.site.assert_not_served(None, &self.removed);
    }
}
