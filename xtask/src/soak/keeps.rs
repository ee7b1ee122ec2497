//! Keeps one file after the other, has its origin withdraw it, and checks that it outlasts the other traffic and the trouble.
use std::io;
use std::time::Instant;

use serde_json::{Value, json};
use straightway_testing::http::{Answer, Client};
use straightway_testing::{DescribedBody, Random};

use super::deployment::{Deployment, OWN_IMAGE};
use super::kept_origin::FOLDER;
use super::node::{SoakNode, holds_in_time};
use super::report::Report;
use super::site::{MIB, SLICE};

/// Pauses of about a second for which a file is not asked for. The other clients turn the cache over meanwhile.
const IDLE_PAUSES: usize = 4;

/// The test of one kept file, from storing it to removing it.
struct Round<'a> {
    deployment: &'a Deployment,
    report: &'a Report,
    path: String,
    body: Vec<u8>,
    began: Instant,
}

pub(super) fn run(deployment: &Deployment, report: &Report, mut random: Random) {
    for number in 0.. {
        let len = random.one_of(&[1000, 300_000, 3 * MIB, SLICE + MIB]);
        let path = format!("{FOLDER}{number}");
        let len = usize::try_from(len).unwrap_or_default();
        deployment.kept.publish(&path, len);
        let body = DescribedBody::new(&path, 1).part(0, len);
        let round = Round { deployment, report, path, body, began: Instant::now() };
        let is_stored = round.store(deployment.pick(&mut random)).unwrap_or(false);
        if !report.pause_about(500, &mut random) {
            return;
        }
        // A node that ends while it stores the file has promised nothing.
        if is_stored && !deployment.was_troubled_since(round.began) {
            round.check(&mut random);
        }
        round.end(&mut random);
    }
}

impl Round<'_> {
    /// Keeps and fetches the file, as `warm` does.
    fn store(&self, node: &SoakNode) -> io::Result<bool> {
        let files = json!([{ "path": self.path, "bytes": self.body.len() }]);
        let keeps = json!({ "keeps": [{ "name": self.path, "forever": true, "files": files }] });
        node.api("POST", "/api/keeps", Some(&keeps))?;
        self.get(node, &[])?;
        node.api("POST", "/api/keeps", Some(&keeps))?;
        let stored = [("cache-control", "only-if-cached, max-stale=600")];
        let has_it = |node| self.get(node, &stored).is_ok_and(|answer| answer.body == self.body);
        Ok(self.deployment.nodes.iter().all(has_it))
    }

    fn check(&self, random: &mut Random) {
        let origin = &self.deployment.kept;
        let downloads = origin.downloads();
        // Members may fetch a file again while they miss the heartbeats of its owner, so a cluster must do without the origin at once.
        for is_withdrawn in [self.deployment.is_cluster(), true] {
            if is_withdrawn {
                origin.withdraw();
            }
            for _ in 0..IDLE_PAUSES {
                self.report.pause_about(1000, random);
            }
            let node = self.deployment.pick(random);
            let is_served = || self.get(node, &[]).is_ok_and(|answer| answer.body == self.body);
            if !holds_in_time(|| is_served() || self.may_be_purged()) {
                return self
                    .report
                    .violation("kept file lost", format_args!("{} at {}", self.path, node.name));
            }
        }
        if !self.deployment.is_cluster() && origin.downloads() > downloads && !self.may_be_purged()
        {
            self.report.violation("kept file fetched twice", &self.path);
        }
        self.report.count("kept files that outlasted a withdrawal");
    }

    /// Purges or releases the file. Neither it nor its keep may come back.
    fn end(&self, random: &mut Random) {
        let node = self.deployment.pick(random);
        let is_purge = random.one_in(2);
        self.deployment.kept.withdraw();
        let key = json!({ "key": self.deployment.kept.url() + &self.path });
        let release = format!("/api/keeps?name={}", self.path);
        let end = || {
            if is_purge {
                node.api("POST", "/api/purge", Some(&key))
            } else {
                node.api("DELETE", &release, None)
            }
        };
        let is_unlisted = |node: &SoakNode| {
            node.api("GET", "/api/keeps", None).is_ok_and(|list| {
                let is_image = |keep: &Value| keep["name"].to_string().contains(OWN_IMAGE);
                list["keeps"].as_array().is_some_and(|keeps| keeps.iter().all(is_image))
            })
        };
        // Each attempt ends it again, because a request for the keep that has got no answer may take effect late.
        if !holds_in_time(|| end().is_ok() && self.deployment.nodes.iter().all(is_unlisted)) {
            self.report.violation("keep stays", &self.path);
        }
        let other = self.deployment.pick(random);
        if is_purge && self.get(other, &[]).is_ok_and(|answer| answer.status == 200) {
            self.report
                .violation("purged kept file", format_args!("{} at {}", self.path, other.name));
        }
    }

    fn get(&self, node: &SoakNode, fields: &[(&str, &str)]) -> io::Result<Answer> {
        Client::connect(node.data)?.request("GET", &self.path, fields, None)
    }

    fn may_be_purged(&self) -> bool {
        self.deployment.kept.may_be_purged_since(self.began)
    }
}
