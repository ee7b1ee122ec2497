//! The members of the offline cluster, which change during a run.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::{Random, holds_within};

use super::packages;
use crate::soak::aftermath::{has_no_panic, passes_fsck};
use crate::soak::node::{COPYING_TIMEOUT, SoakNode};
use crate::soak::report::{Report, lock};

const VOTERS: usize = 3;
/// The cache size of a member. It holds all models, even on one of two disks.
const CACHE_MIB: usize = 384;
/// How long the members may take to notice that a replica is missing.
const NOTICING: Duration = Duration::from_secs(3);
/// How long the others may take to notice that a member has gone, and to elect a leader.
pub(super) const FAILOVER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct OfflineCluster {
    program: PathBuf,
    /// The origin in the members' settings, which they must never ask.
    origin: Origin,
    /// The members to which clients send requests.
    serving: Mutex<Vec<Arc<SoakNode>>>,
    joined: AtomicUsize,
    last_departure: Mutex<Option<Instant>>,
}

impl OfflineCluster {
    pub(super) fn start(program: &Path) -> io::Result<Self> {
        let origin = Origin::answering(|_| Reply::status(503));
        let members = Self {
            program: program.to_owned(),
            origin,
            serving: Mutex::default(),
            joined: AtomicUsize::default(),
            last_departure: Mutex::default(),
        };
        for _ in 0..VOTERS {
            members.join("voter")?;
        }
        members.wait_for_replicas()?;
        Ok(members)
    }

    pub(super) fn serving(&self) -> Vec<Arc<SoakNode>> {
        lock(&self.serving).clone()
    }

    pub(super) fn pick(&self, random: &mut Random) -> Arc<SoakNode> {
        random.one_of(&self.serving().iter().collect::<Vec<_>>()).clone()
    }

    /// Starts a new member with a ticket for this role. Every second one has two disks.
    pub(super) fn join(&self, role: &str) -> io::Result<Arc<SoakNode>> {
        let how = match self.serving().first() {
            Some(member) => {
                let ask =
                    || member.api("POST", "/api/cluster/ticket", Some(&json!({ "role": role })));
                // A busy machine may miss the deadline of a change.
                format!(
                    "--join={}",
                    ask().or_else(|_| ask())?["ticket"].as_str().unwrap_or_default()
                )
            }
            None => "--cluster".to_owned(),
        };
        let before = self.joined.fetch_add(1, SeqCst);
        let name = format!("member{}", before + 1);
        let node = SoakNode::new(&name, &self.program, &[&how, "--memory=24MiB"], None)?;
        let node = Arc::new(node.with_disks(1 + before % 2, CACHE_MIB));
        let origin = self.origin.url();
        node.write_settings(&format!(
            "offline = true\n[[route]]\nmirror = \"huggingface\"\norigin = {origin:?}\n{}",
            packages::routes(&origin)
        ))?;
        self.bring_up(&node)?;
        Ok(node)
    }

    /// Starts a member. Clients ask it as soon as it is ready.
    pub(super) fn bring_up(&self, node: &Arc<SoakNode>) -> io::Result<()> {
        node.start()?;
        lock(&self.serving).push(node.clone());
        Ok(())
    }

    /// Sends the clients to the other members, and runs `stop`.
    pub(super) fn take_down<T>(&self, node: &SoakNode, stop: impl FnOnce(&SoakNode) -> T) -> T {
        lock(&self.serving).retain(|other| other.name != node.name);
        *lock(&self.last_departure) = Some(Instant::now());
        let result = node.troubled(|| stop(node));
        *lock(&self.last_departure) = Some(Instant::now());
        result
    }

    pub(super) fn had_failover_since(&self, since: Instant) -> bool {
        lock(&self.last_departure).is_some_and(|at| at + FAILOVER > since)
    }

    /// Waits until there are three voters and no member reports a missing replica, as an operator does before the next step.
    pub(super) fn wait_for_replicas(&self) -> io::Result<()> {
        let mut since = Instant::now();
        let mut last = Ok(());
        let is_whole = holds_within(COPYING_TIMEOUT, || {
            std::thread::sleep(NOTICING / 10);
            if let Err(error) = self.serving().iter().try_for_each(|node| misses_nothing(node)) {
                since = Instant::now();
                last = Err(error);
            }
            since.elapsed() > NOTICING
        });
        if is_whole { Ok(()) } else { last }
    }

    /// Stops all members, and checks what they leave.
    pub(super) fn end(&self, report: &Report) {
        for node in self.serving() {
            node.terminate().unwrap_or_else(|error| report.violation("exit", error));
            check_remains(&node, report);
        }
        for line in self.origin.lines() {
            report.violation("request to the origin", line);
        }
    }
}

/// Checks the log and the cache files of a member that has ended.
pub(super) fn check_remains(node: &SoakNode, report: &Report) {
    for (kind, result) in [("panic", has_no_panic(node)), ("fsck", passes_fsck(node))] {
        result
            .unwrap_or_else(|error| report.violation(kind, format_args!("{}: {error}", node.name)));
    }
}

fn misses_nothing(node: &SoakNode) -> io::Result<()> {
    let list = |path, field: &str| -> io::Result<Vec<Value>> {
        Ok(serde_json::from_value(node.api("GET", path, None)?[field].take())?)
    };
    let voters = list("/api/cluster", "members")?
        .iter()
        .filter(|member| member["role"] != "learner")
        .count();
    if voters != VOTERS {
        return Err(io::Error::other(format!("{} sees {voters} voters", node.name)));
    }
    match list("/api/keeps", "keeps")?.iter().find(|keep| !keep["shortage"].is_null()) {
        Some(keep) => Err(io::Error::other(format!("{} misses replicas: {keep}", node.name))),
        None => Ok(()),
    }
}
