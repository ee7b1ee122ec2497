//! Takes one member at a time out of the offline cluster, and updates the models and packages meanwhile.
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::{io, thread};

use straightway_testing::Random;
use straightway_testing::http::Client;

use super::members::{FAILOVER, OfflineCluster, check_remains};
use super::models::commit;
use super::packages;
use super::pulls::PullChecker;
use super::source::BundleSource;
use crate::soak::node::SoakNode;
use crate::soak::report::Report;
use crate::soak::site::MIRROR;

/// The part of the run in which the first member is spared, so that a leak shows.
pub(super) const LONG_LIFE: Range<f64> = 0.0..0.6;

type OperatorStep = fn(&mut Operator<'_>, &Arc<SoakNode>) -> io::Result<()>;

/// The operator's actions, with their names. Each round takes all of them in a random order.
const STEPS: [(&str, OperatorStep); 6] = [
    ("restarts", restart),
    ("kills", kill),
    ("lost disks", lose_disk),
    ("replacements of a running voter", replace_running),
    ("replacements of a dead voter", replace_dead),
    ("learners switched off", switch_learner_off),
];

#[derive(Debug)]
pub(super) struct Operator<'a> {
    pulls: PullChecker<'a>,
    members: &'a OfflineCluster,
    report: &'a Report,
    source: &'a BundleSource,
    random: Random,
}

impl<'a> Operator<'a> {
    pub(super) fn new(pulls: PullChecker<'a>, source: &'a BundleSource, random: Random) -> Self {
        Self { pulls, members: pulls.members, report: pulls.report, source, random }
    }

    pub(super) fn run(mut self) {
        let mut round = Vec::new();
        while self.report.pause_about(1000, &mut self.random) {
            if round.is_empty() {
                round.extend(STEPS);
                round.sort_by_cached_key(|_| self.random.next_u64());
            }
            let Some((name, step)) = round.pop() else { break };
            let voters = self.members.serving();
            let spared = LONG_LIFE.contains(&self.report.progress());
            let voter = self.random.one_of(&voters.iter().skip(spared.into()).collect::<Vec<_>>());
            self.report.say(format_args!("{:7} {name}", voter.name));
            self.report.count(name);
            let done = step(&mut self, voter).and_then(|()| self.members.wait_for_replicas());
            if let Err(error) = done.and_then(|()| self.remove_old_versions()) {
                // A further step could take a second member away.
                self.report.violation("failed step", format_args!("{name}: {error}"));
                return self.report.end_early();
            }
            self.check_removed();
        }
        self.pulls.pull_all();
    }

    /// Imports a new version of a model, and of each package.
    fn update(&mut self, member: &SoakNode) -> io::Result<()> {
        let model = self.random.one_of(&self.pulls.models.iter().collect::<Vec<_>>());
        self.source.import_next(model, member)?;
        self.source.import_next_packages(member)?;
        self.report.count("imports");
        Ok(())
    }

    /// Leaves one or two versions of each model and package. `rm` needs all members.
    fn remove_old_versions(&mut self) -> io::Result<()> {
        for model in self.pulls.models {
            let oldest = model.imported.load(SeqCst) - u32::from(self.random.one_in(2));
            for version in model.removed.load(SeqCst) + 1..oldest {
                model.removed.store(version, SeqCst);
                let name = format!("{}@{}", model.artifact(), commit(version));
                self.members.pick(&mut self.random).command(&["rm", &name])?;
                self.report.count("removals of a version");
            }
        }
        let versions = self.pulls.packages;
        let oldest = versions.imported.load(SeqCst) - u32::from(self.random.one_in(2));
        for version in versions.removed.load(SeqCst) + 1..oldest {
            versions.removed.store(version, SeqCst);
            let packages = packages::all(version);
            let mut words = vec!["rm"];
            words.extend(packages.iter().map(|package| package.artifact.as_str()));
            self.members.pick(&mut self.random).command(&words)?;
            self.report.count("removals of packages");
        }
        Ok(())
    }

    /// Checks that the other members serve everything and take a new version.
    fn do_without_one(&mut self) -> io::Result<()> {
        thread::sleep(FAILOVER);
        self.pulls.pull_all();
        let member = self.members.pick(&mut self.random);
        self.update(&member)
    }

    /// Checks that no replica has brought a removed version back.
    fn check_removed(&self) {
        for node in self.members.serving() {
            self.pulls.check_removed_packages(&node);
            for model in self.pulls.models {
                let [.., (file, _)] = model.files;
                let commit = commit(model.removed.load(SeqCst));
                let path = format!("{MIRROR}/{}/resolve/{commit}/{file}", model.name);
                let answer = Client::connect(node.data).and_then(|mut client| client.get(&path));
                if answer.is_ok_and(|answer| answer.status == 200) {
                    self.report.violation(
                        "removed version served",
                        format_args!("{path} at {}", node.name),
                    );
                }
            }
        }
    }

    /// Runs `cluster remove`, and frees the space of the member.
    fn remove(&mut self, node: &SoakNode, id: &str) -> io::Result<()> {
        self.members.pick(&mut self.random).command(&["cluster", "remove", id])?;
        node.kill();
        check_remains(node, self.report);
        node.disks().iter().try_for_each(|disk| node.delete_disk(disk))
    }
}

fn restart(operator: &mut Operator<'_>, voter: &Arc<SoakNode>) -> io::Result<()> {
    operator.members.take_down(voter, SoakNode::terminate)?;
    operator.do_without_one()?;
    operator.members.bring_up(voter)
}

/// Kills the voter right after it has answered an import.
fn kill(operator: &mut Operator<'_>, voter: &Arc<SoakNode>) -> io::Result<()> {
    operator.update(voter)?;
    operator.members.take_down(voter, SoakNode::kill);
    operator.do_without_one()?;
    operator.members.bring_up(voter)
}

fn lose_disk(operator: &mut Operator<'_>, voter: &Arc<SoakNode>) -> io::Result<()> {
    operator.members.take_down(voter, SoakNode::kill);
    voter.delete_disk(operator.random.one_of(voter.disks()))?;
    operator.members.bring_up(voter)
}

fn replace_running(operator: &mut Operator<'_>, voter: &Arc<SoakNode>) -> io::Result<()> {
    let members = operator.members;
    let id = id_of(voter)?;
    let successor = members.join("voter")?;
    operator.update(&successor)?;
    members.take_down(voter, |voter| operator.remove(voter, &id))
}

fn replace_dead(operator: &mut Operator<'_>, voter: &Arc<SoakNode>) -> io::Result<()> {
    let id = id_of(voter)?;
    operator.members.take_down(voter, SoakNode::kill);
    operator.do_without_one()?;
    operator.members.join("voter")?;
    operator.remove(voter, &id)
}

/// Switches a learner off, to check that a version imported through it remains available.
fn switch_learner_off(operator: &mut Operator<'_>, _: &Arc<SoakNode>) -> io::Result<()> {
    let learner = operator.members.join("learner")?;
    let id = id_of(&learner)?;
    operator.update(&learner)?;
    operator.members.take_down(&learner, SoakNode::kill);
    operator.do_without_one()?;
    operator.remove(&learner, &id)
}

fn id_of(member: &SoakNode) -> io::Result<String> {
    Ok(member.api("GET", "/api/cluster", None)?["node"].to_string())
}
