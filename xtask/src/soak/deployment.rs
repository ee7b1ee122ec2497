//! A single node or a cluster, in front of an origin and a hub of its own.
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use straightway_testing::Random;
use straightway_testing::http::Answer;
use straightway_testing::origin::{Origin, Reply};

use super::crowd_origin;
use super::excuses::{CONTROL_REQUESTS, Excuse, REQUESTS};
use super::hub::Hub;
use super::kept_origin::KeptOrigin;
use super::node::{SoakNode, holds_in_time};
use super::origin;
use super::report::Report;
use super::site::Site;

/// How long the other members may take to notice that a member is back.
const SETTLING: Duration = Duration::from_secs(3);
/// The reserved name that takes pushes.
pub(super) const OWN_IMAGE: &str = "soak/app";
/// The number of its builds that stay after a push.
pub(super) const KEEP_LAST: u64 = 3;

#[derive(Debug)]
pub(super) struct Deployment {
    pub(super) nodes: Vec<SoakNode>,
    pub(super) site: Arc<Site>,
    pub(super) origin: Origin,
    pub(super) hub: Hub,
    pub(super) kept: KeptOrigin,
    /// The origin of the mirror of images, which the nodes must never ask.
    pub(super) registry: Origin,
    crowd_origin: Origin,
}

impl Deployment {
    /// Starts a node for each name. The last one gets the memory limit.
    pub(super) fn start(
        names: &[&'static str],
        program: &Path,
        limit_bytes: Option<u64>,
        random: &mut Random,
    ) -> io::Result<Self> {
        let site = Arc::new(Site::new(random));
        let origin = origin::start(site.clone(), random);
        let hub = Hub::start(&site, random);
        let mut deployment = Self {
            nodes: Vec::new(),
            site,
            origin,
            hub,
            kept: KeptOrigin::start(),
            registry: Origin::answering(|_| Reply::status(404)),
            crowd_origin: crowd_origin::start(),
        };
        for name in names {
            let ticket = deployment.nodes.first().map(|first| {
                let ask = || first.api("POST", "/api/cluster/ticket", Some(&serde_json::json!({})));
                // A busy machine may miss the deadline of a change.
                ask().or_else(|_| ask())
            });
            let ticket = ticket.transpose()?;
            let mut flags = match &ticket {
                Some(answer) => vec!["--join", answer["ticket"].as_str().unwrap_or_default()],
                None if names.len() > 1 => vec!["--cluster"],
                None => Vec::new(),
            };
            let limit_bytes = limit_bytes.filter(|_| names.last() == Some(name));
            if names.last() != Some(name) {
                // Few frames, so that they turn over. The node that may be short of memory goes through the page cache.
                flags.push("--memory=24MiB");
            }
            let node = SoakNode::new(name, program, &flags, limit_bytes)?;
            node.write_settings(&deployment.settings(0))?;
            node.start()?;
            deployment.nodes.push(node);
        }
        if deployment.is_cluster()
            && !holds_in_time(|| deployment.nodes.iter().all(sees_only_voters))
        {
            return Err(io::Error::other("the members did not become voters"));
        }
        Ok(deployment)
    }

    /// The settings file. Each `edition` has other routes and limits, which do not change any response.
    pub(super) fn settings(&self, edition: u64) -> String {
        let route =
            |path: &str| format!("[[route]]\npath = {path:?}\norigin = {:?}\n", self.origin.url());
        let unused: String =
            (0..edition % 5).map(|n| route(&format!("/unused-{edition}-{n}/"))).collect();
        let idle = 120 + edition % 7;
        let ttl = 1 + edition % 9;
        let stall = origin::STALL_TIMEOUT.as_secs();
        let site = route("/site/");
        let mirror = self.hub.route();
        let kept = self.kept.route();
        let times = format!("stall_timeout = \"{stall}s\"\nttl = \"{ttl}m\"\n");
        let images = format!(
            "[[route]]\nmirror = \"docker\"\norigin = {:?}\nown_names = [{OWN_IMAGE:?}]\nkeep_last = {KEEP_LAST}\n",
            self.registry.url()
        );
        let crowd = crowd_origin::routes(&self.crowd_origin.url());
        let node = format!("idle_timeout = \"{idle}s\"\ntrust_proxy = [\"127.0.0.1\"]\n");
        format!("{node}{unused}{site}{times}{mirror}{times}{kept}{images}{crowd}")
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.nodes.len() > 1
    }

    /// The part of the run in which the first node is not restarted, so that a leak shows.
    pub(super) fn long_life(&self) -> Range<f64> {
        if self.is_cluster() { 0.0..1.0 } else { 0.25..0.9 }
    }

    pub(super) fn pick(&self, random: &mut Random) -> &SoakNode {
        let nodes: Vec<&SoakNode> = self.nodes.iter().collect();
        random.one_of(&nodes)
    }

    /// Whether any node was down or stopped.
    pub(super) fn was_troubled_since(&self, since: Instant) -> bool {
        let settling = if self.is_cluster() { SETTLING } else { Duration::ZERO };
        let since = since.checked_sub(settling).unwrap_or(since);
        self.nodes.iter().any(|node| node.was_troubled_since(since))
    }

    /// Judges the result of a purge or of a request for an own object. Returns the answer if it has one of the `expected` codes.
    pub(super) fn accept(
        &self,
        result: io::Result<Answer>,
        expected: &[u16],
        since: Instant,
        what: impl Display,
        report: &Report,
    ) -> Option<Answer> {
        report.count(REQUESTS);
        report.count(CONTROL_REQUESTS);
        match result {
            Ok(answer) if expected.contains(&answer.status) => return Some(answer),
            Err(error) if is_timeout(&error) => report.violation("hang", what),
            failed if self.was_troubled_since(since) => {
                report.excuse_trouble(failed.as_ref().err());
            }
            // On a busy machine, a majority may miss its deadline at any time. `aftermath` checks that the cluster recovers.
            Ok(answer) if answer.status == 503 && self.is_cluster() => {
                report.excuse(Excuse::NoMajority);
            }
            // Likewise a disk that all nodes share (docs/reference/node.md, "A disk that fails or does not answer").
            Ok(answer)
                if answer.status == 503
                    && String::from_utf8_lossy(&answer.body)
                        .contains("the disk does not answer") =>
            {
                report.excuse(Excuse::SlowDisk);
            }
            Ok(answer) => {
                let detail = String::from_utf8_lossy(&answer.body);
                report.violation(
                    "error without a cause",
                    format_args!("{what}: {} {detail}", answer.status),
                );
            }
            Err(error) => {
                report.violation("error without a cause", format_args!("{what}: {error}"));
            }
        }
        None
    }
}

/// Whether the error is a client's timeout.
pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

fn sees_only_voters(node: &SoakNode) -> bool {
    let status = node.api("GET", "/api/cluster", None).unwrap_or_default();
    let members = status["members"].as_array();
    members.is_some_and(|members| members.iter().all(|member| member["role"] != "learner"))
}
