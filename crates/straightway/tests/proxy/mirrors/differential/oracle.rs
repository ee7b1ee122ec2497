//! In what the node's answer may differ from the service's: it may be older within its lifetime, and better in an outage.
use std::collections::HashSet;

use straightway_testing::random_bytes;

use super::FILE_BYTES;
use super::scenario::{Ask, Scenario, Wanted};
use crate::origins::service::Service;
use crate::process::Answer;

/// Both answers to one request.
pub(super) struct Outcome {
    /// As if the service were well.
    pub(super) direct: Answer,
    pub(super) through_node: Answer,
    /// How often the node has fetched bytes of a file for it.
    pub(super) downloads: usize,
    pub(super) is_outage: bool,
}

pub(super) struct Oracle<'a> {
    scenario: &'a Scenario,
    service: &'a Service,
    newest: usize,
    /// The newest release that went through the node.
    uploaded: usize,
    /// What has come whole through the node, and for whom.
    fetched: HashSet<(Wanted, Option<&'static str>)>,
    /// The files that the node has downloaded whole, and for whom. A file with and without a login may be two stored bodies.
    downloaded: HashSet<(Wanted, Option<&'static str>)>,
    /// The users whom the node has served.
    granted: HashSet<Option<&'static str>>,
}

impl<'a> Oracle<'a> {
    pub(super) fn new(scenario: &'a Scenario, service: &'a Service) -> Self {
        Self {
            scenario,
            service,
            newest: 0,
            uploaded: 0,
            fetched: HashSet::new(),
            downloaded: HashSet::new(),
            granted: HashSet::new(),
        }
    }

    /// Returns its number.
    pub(super) fn note_release(&mut self) -> usize {
        self.newest += 1;
        self.newest
    }

    /// The pointers need not outlast it.
    pub(super) fn note_upload(&mut self) {
        self.uploaded = self.newest;
        self.fetched.retain(|(wanted, _)| matches!(wanted, Wanted::File(_)));
    }

    /// The error says how the answers differ.
    pub(super) fn judge(&mut self, ask: Ask, outcome: &Outcome) -> Result<(), String> {
        let Outcome { direct, through_node: node, downloads, is_outage } = outcome;
        // That a user's content is public, the node learns in the background, and so not by a certain step.
        let who = ask.user;
        let was_public = self.fetched.contains(&(ask.wanted, None));
        let was_fetched = was_public || self.fetched.contains(&(ask.wanted, who));
        let demand = |holds: bool, what: &str| holds.then_some(()).ok_or_else(|| what.to_owned());
        if direct.status >= 400 {
            // The node cannot know of a loss of access that it has not seen.
            let is_unknown = *is_outage && self.granted.contains(&who) && direct.status == 401;
            let is_same = node.status == direct.status || *is_outage && node.status >= 400;
            return demand(is_same || is_unknown, "the service refuses it otherwise");
        }
        if node.status >= 400 {
            // A file may lie open on another server, but its link is in an index that a stranger may not read.
            let is_excused = *is_outage && !was_fetched || self.service.state().refuses(ask.user);
            return demand(is_excused, "the service gives it, or the node had it");
        }
        self.granted.insert(who);
        // A server may ignore a range.
        demand(node.status == direct.status || node.status == 200, "another status")?;
        if ask.method == "HEAD" {
            let is_file = matches!(ask.wanted, Wanted::File(_) | Wanted::Branch);
            let len = node.header("content-length").filter(|_| is_file);
            return demand(len.is_none_or(|len| len.parse() == Ok(FILE_BYTES)), "another length");
        }
        demand(self.is_right(ask.wanted, outcome), "other content")?;
        let is_miss = node.header("cache-status").is_some_and(|status| status.contains("miss"));
        let is_download = is_miss && *downloads > 0 && matches!(ask.wanted, Wanted::File(_));
        let is_repeated = is_download && self.downloaded.contains(&(ask.wanted, who));
        if node.status == 200 && ask.range.is_none() {
            self.fetched.insert((ask.wanted, who));
            self.downloaded.extend(is_download.then_some((ask.wanted, who)));
        }
        demand(!is_repeated, "the file was downloaded again")
    }

    fn is_right(&self, wanted: Wanted, outcome: &Outcome) -> bool {
        let Outcome { direct, through_node: node, is_outage, .. } = outcome;
        let oldest = match (is_outage, self.scenario.always_asks) {
            (true, _) => 0,
            (false, true) => self.newest,
            (false, false) => self.uploaded,
        };
        let is_file = |release: usize| node.body == random_bytes(release as u64, FILE_BYTES);
        match wanted {
            Wanted::File(release) => node.body == direct.body || is_file(release),
            Wanted::Branch => (oldest..=self.newest).any(is_file),
            // In an outage the node writes this document itself.
            Wanted::Index if *is_outage && self.scenario.kind.preset() == "huggingface" => {
                let text = String::from_utf8_lossy(&node.body);
                (oldest..=self.newest).any(|release| text.contains(&format!("{release:040}")))
            }
            // Each index names all releases before it too.
            Wanted::Index | Wanted::Missing => {
                String::from_utf8_lossy(&node.body).contains(&self.service.mention(oldest))
            }
        }
    }
}
