//! [`ClusterSite`]: three members with mirrors, and what their operator does and sees.
use std::process::Output;

use serde_json::Value;
use straightway_testing::{PATIENCE, holds_within};
use tempfile::NamedTempFile;

use crate::nodes::{Nodes, Setup};
use crate::process::Client;
use crate::scripted::pulls::Puller;
use crate::scripted::releases::{Release, Services, Source};
use crate::scripted::site::Site;
use crate::stripes::config;

pub(crate) const WARM: [&str; 5] = ["warm", "--keep", "forever", "--platform", "linux/amd64"];

pub(crate) struct ClusterSite {
    pub(crate) nodes: Nodes,
    pub(crate) settings: NamedTempFile,
}

/// A release of each kind, and the file that carries them.
pub(crate) struct Shipment {
    pub(crate) releases: [Release; 4],
    pub(crate) bundle: NamedTempFile,
}

impl Shipment {
    pub(crate) fn publish(services: &Services, name: &str) -> Self {
        let source = Site::connected(&services.routes());
        let bundle = config("");
        let releases = Source::KINDS.map(|source| services.publish(source, name));
        for release in &releases {
            source.serves_as_newest(release);
        }
        std::fs::copy(source.export(&Source::KINDS.map(Source::prefix)), &bundle).unwrap();
        Self { releases, bundle }
    }
}

pub(crate) fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Repeats an attempt, because a busy machine may cause an election at any time.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let mut last = Err(String::new());
    holds_within(PATIENCE, || {
        let next = attempt();
        if let Some(error) = next.as_ref().err().filter(|error| last.as_ref().err() != Some(error))
        {
            println!("not yet: {what}: {error}");
        }
        last = next;
        last.is_ok()
    });
    last.expect(what)
}

impl ClusterSite {
    pub(crate) fn start(routes: &str, size: &'static str, flags: &[&str]) -> Self {
        Self::start_as(routes, &Setup { size, ..Setup::default() }, flags)
    }

    pub(crate) fn start_as(routes: &str, setup: &Setup, flags: &[&str]) -> Self {
        Self::start_each(routes, vec![setup.clone(); 3], flags)
    }

    pub(crate) fn start_each(routes: &str, setups: Vec<Setup>, flags: &[&str]) -> Self {
        let settings = config(routes);
        let flags = [&["--config", settings.path().to_str().unwrap()], flags].concat();
        let nodes = Nodes::start_as(setups.len(), &flags, setups);
        let site = Self { nodes, settings };
        site.settle();
        site
    }

    /// Waits until each running member is ready, and hears just the running ones.
    pub(crate) fn settle(&self) {
        let running = self.nodes.running();
        self.nodes.wait_for("all know who is there", |nodes| {
            running.iter().all(|at| {
                let status = nodes.status(*at).unwrap_or_default();
                let members = status["members"].as_array().into_iter().flatten();
                members.filter(|member| member["healthy"] == true).count() == running.len()
                    && nodes.ready(*at) == Some(200)
            }) && nodes.leader().is_some()
        });
    }

    /// Returns all that the command has printed.
    #[track_caller]
    pub(crate) fn run(&self, at: usize, words: &[&str]) -> String {
        self.run_with(at, words, &[])
    }

    #[track_caller]
    pub(crate) fn run_with(&self, at: usize, words: &[&str], env: &[(&str, &str)]) -> String {
        eventually(&format!("{words:?} at {at}"), || {
            let output = self.nodes.cli_command(at, words).envs(env.to_vec()).output().unwrap();
            if output.status.success() { Ok(printed(&output)) } else { Err(printed(&output)) }
        })
    }

    pub(crate) fn import(&self, at: usize, shipment: &Shipment) -> String {
        self.run(at, &["import", shipment.bundle.path().to_str().unwrap(), "--keep", "forever"])
    }

    /// Runs `rm` or `purge`. During an election, they may take effect and still fail, so the list of keeps decides.
    pub(crate) fn discard(&self, at: usize, command: &[&str], releases: &[Release]) {
        for name in releases.iter().map(Release::artifact) {
            eventually(&format!("{command:?} {name}"), || {
                let output = self.nodes.cli(at, &[command, &[&name]].concat());
                self.keeps(at, &name).is_empty().then_some(()).ok_or_else(|| printed(&output))
            });
        }
    }

    pub(crate) fn join(&mut self, ticket_flags: &[&str]) -> usize {
        let words = [&["cluster", "ticket"], ticket_flags].concat();
        let output = self.run(self.nodes.running()[0], &words);
        let new = self.nodes.push(&["--join", output.lines().next().unwrap()]);
        self.settle();
        new
    }

    /// Removes a running member, and switches it off as soon as the command returns.
    pub(crate) fn retire(&mut self, member: usize) {
        let other = self.nodes.running().into_iter().find(|at| *at != member).unwrap();
        self.run(other, &["cluster", "remove", &self.nodes.id(member).to_string()]);
        self.nodes.nodes[member] = None;
    }

    /// The rows of the keeps whose names begin like this.
    pub(crate) fn keeps(&self, at: usize, name: &str) -> Vec<Value> {
        let list = Client::connect(self.nodes.node(at).admin).unwrap().get("/api/keeps").unwrap();
        let mut rows = list.json()["keeps"].as_array().unwrap().clone();
        rows.retain(|row| row["name"].as_str().unwrap().starts_with(name));
        rows
    }

    /// The texts of a member's health about problems of one kind.
    pub(crate) fn reasons(&self, at: usize, kind: &str) -> String {
        let stats = self.nodes.stats(at);
        let reasons = stats["health"]["reasons"].as_array().unwrap().iter();
        reasons
            .filter(|reason| reason["kind"] == kind)
            .filter_map(|reason| reason["text"].as_str())
            .collect()
    }

    pub(crate) fn wait_for_all_replicas(&self) {
        for at in self.nodes.running() {
            eventually(&format!("member {at} sees no shortage"), || {
                let short = self.keeps(at, "").into_iter().find(|row| !row["shortage"].is_null());
                short.map_or(Ok(()), |row| Err(row.to_string()))
            });
        }
    }

    /// One for each running member.
    pub(crate) fn clients(&self, login: Option<&'static str>) -> Vec<Puller> {
        let running = self.nodes.nodes.iter().flatten();
        running.map(|node| Puller { login, ..Puller::new(node.data) }).collect()
    }

    #[track_caller]
    pub(crate) fn assert_served(&self, login: Option<&'static str>, releases: &[Release]) {
        for (client, at) in self.clients(login).into_iter().zip(self.nodes.running()) {
            for release in releases {
                eventually(&format!("member {at} serves {}", release.versioned()), || {
                    let pulled = client.pull_newest(release)?;
                    pulled.is_of(release).then_some(()).ok_or_else(|| format!("{pulled:?}"))
                });
            }
        }
    }

    #[track_caller]
    pub(crate) fn assert_not_served(&self, login: Option<&'static str>, releases: &[Release]) {
        for (client, at) in self.clients(login).into_iter().zip(self.nodes.running()) {
            for release in releases {
                let status = client.get(&release.path).unwrap().status;
                assert!(status >= 400, "member {at} gives {} to {login:?}", release.path);
                let is_named =
                    client.newest(release).is_ok_and(|version| version == release.version);
                assert!(!is_named, "member {at} names {} to {login:?}", release.versioned());
            }
        }
    }
}
