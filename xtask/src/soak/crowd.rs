//! Asks the long-lived node for ever new packages, models and URLs in the names of ever new clients, to fill its bounded tables.
//!
//! A table that is still filling looks like a leak. The load stays the same once they are full, so that a table without a bound shows.
use std::net::Ipv6Addr;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{io, thread};

use serde_json::Value;
use straightway_testing::Random;
use straightway_testing::http::{Answer, Client};

use super::crowd_origin::{self, MODELS, PACKAGES, PLAIN};
use super::deployment::{Deployment, is_timeout};
use super::node::SoakNode;
use super::report::Report;

/// The table of pulls holds 32,768 versions and 400,000 clients, and each round has two new versions. The 64 MiB for the tables of package
/// indexes last no longer.
const ROUNDS_TO_FILL: u32 = 16 * 1024;
/// At this pace they are full after eight minutes, which is within the warm-up of a [`LONG_RUN`].
const ROUND: Duration = Duration::from_millis(28);
/// One connection would fall behind that pace, because a member's misses wait for the other members.
const CONNECTIONS: usize = 8;
const LONG_RUN: Duration = Duration::from_hours(1);
/// A shorter run would take the filling for a leak, so it only tries a few names. It may have a debug program, so it does that slowly.
const SHORT_RUN_ROUNDS: u32 = 120;
const SHORT_RUN_ROUND: Duration = Duration::from_millis(500);
const CLIENTS_PER_VERSION: usize = 13;
/// The network for documentation (RFC 3849). Its addresses appear only in a header.
const CLIENT_NETWORK: u128 = 0x2001_0db8 << 96;

/// If a run of this `duration` fills the tables, the MiB of memory that the manual advises for a mirror (docs/reference/node.md, "Memory").
pub(super) fn mirror_memory_mib(duration: Duration) -> Option<u64> {
    (duration >= LONG_RUN).then_some(512)
}

/// A reverse proxy's connection to the node.
struct Crowd<'a> {
    node: &'a SoakNode,
    report: &'a Report,
    connection: Option<Client>,
    opened: Instant,
    random: Random,
}

pub(super) fn run(deployment: &Deployment, report: &Report, mut random: Random) {
    let node = &deployment.nodes[0];
    let (rounds, round) = if report.duration < LONG_RUN {
        (SHORT_RUN_ROUNDS, SHORT_RUN_ROUND)
    } else {
        (u32::MAX, ROUND)
    };
    let began = Instant::now();
    let next_round = AtomicU32::new(0);
    let served_in_long_life = AtomicU32::new(0);
    let ask = |mut crowd: Crowd<'_>| loop {
        let number = next_round.fetch_add(1, Relaxed);
        // Each round has its time, so that the crowd catches up after a freeze.
        if number >= rounds || !report.pause((round * number).saturating_sub(began.elapsed())) {
            return;
        }
        if crowd.ask_for(&format!("name{number}")).is_none() {
            continue;
        }
        report.count("rounds of new names");
        if deployment.long_life().contains(&report.progress())
            && served_in_long_life.fetch_add(1, Relaxed) == ROUNDS_TO_FILL
        {
            report.say(format_args!("{:7} has had enough names to fill its tables", node.name));
        }
    };
    thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            let random = Random::new(random.next_u64());
            let crowd = Crowd { node, report, connection: None, opened: began, random };
            scope.spawn(|| ask(crowd));
        }
    });
    if report.duration >= LONG_RUN && served_in_long_life.into_inner() <= ROUNDS_TO_FILL {
        report.violation("too few names to fill the tables", &node.name);
    }
}

impl Crowd<'_> {
    /// Fetches the package, the model and the plain file of this name. Returns `None` after the first failure.
    fn ask_for(&mut self, name: &str) -> Option<()> {
        let tarball = crowd_origin::tarball_path(name, crowd_origin::VERSION);
        self.get(&format!("{PACKAGES}{name}"), |body| {
            let page: Value = serde_json::from_slice(body).unwrap_or_default();
            let dist = &page["versions"][crowd_origin::VERSION]["dist"];
            dist["tarball"].as_str().is_some_and(|link| link.ends_with(&tarball))
                && dist["integrity"] == crowd_origin::integrity(&tarball)
        })?;
        let weights = format!("{MODELS}soak/{name}/resolve/main/weights");
        let plain = format!("{PLAIN}{name}");
        // The later requests are hits, which fill the tables of recent answers.
        for (path, clients) in
            [(tarball, CLIENTS_PER_VERSION), (weights, CLIENTS_PER_VERSION), (plain, 3)]
        {
            let expected = crowd_origin::body(&path);
            (0..clients).try_for_each(|_| self.get(&path, |body| body == expected))?;
        }
        Some(())
    }

    fn get(&mut self, path: &str, is_right: impl Fn(&[u8]) -> bool) -> Option<()> {
        let address = Ipv6Addr::from(CLIENT_NETWORK | u128::from(self.random.next_u64()) << 32);
        let connection = self.connection.take().map(Ok).unwrap_or_else(|| {
            self.opened = Instant::now();
            Client::connect(self.node.data)
        });
        let result = connection.and_then(|mut client| {
            let headers = [("x-forwarded-for", &*address.to_string())];
            let answer = client.request("GET", path, &headers, None)?;
            self.connection = (answer.status == 200).then_some(client);
            Ok(answer)
        });
        let what = format!("{path} at {}", self.node.name);
        // Trouble of another member is no cause, because the node can ask the origin itself.
        let is_troubled = self.node.was_troubled_since(self.opened);
        // A connection that has outlasted a freeze would otherwise be excused for good.
        if is_troubled {
            self.connection = None;
        }
        let answer = require_served(result, is_troubled, &what, self.report)?;
        if !is_right(&answer.body) {
            self.report.violation("wrong body of a new name", what);
            return None;
        }
        Some(())
    }
}

/// Judges the result of a `GET` of something that exists. Returns the answer if it is 200. Not even trouble excuses a 404.
fn require_served(
    result: io::Result<Answer>,
    is_troubled: bool,
    what: &str,
    report: &Report,
) -> Option<Answer> {
    match result {
        Ok(answer) if answer.status == 200 => return Some(answer),
        Ok(answer) if answer.status == 404 => report.violation("not found", what),
        Err(error) if is_timeout(&error) => report.violation("hang", what),
        failed if is_troubled => report.excuse_trouble(failed.as_ref().err()),
        Ok(Answer { status, body, .. }) => {
            let detail = String::from_utf8_lossy(&body);
            report.violation("error without a cause", format_args!("{what}: {status} {detail}"));
        }
        Err(error) => report.violation("error without a cause", format_args!("{what}: {error}")),
    }
    None
}
