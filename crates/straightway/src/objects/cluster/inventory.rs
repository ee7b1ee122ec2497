//! [`MemberCaches`]: the caches of all members, for the inventory.
use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use straightway_artifacts::inventory::Caches;
use straightway_cluster::Cluster;
use straightway_proxy::probe::{CacheAnswer, CacheQuestion, InventoryError};
use tokio::runtime::Handle;

use super::long_answers::ask_at_length;
use super::questions::{MissingMember, Question};

/// How long a member may take for each part of its answer.
const PATIENCE: Duration = Duration::from_secs(15);

/// Asks the members from a thread that may block. One that has failed is not asked again.
pub(crate) struct MemberCaches {
    cluster: Cluster,
    runtime: Handle,
    missing: RefCell<Vec<MissingMember>>,
}

impl MemberCaches {
    pub(crate) fn new(cluster: Cluster, runtime: Handle) -> Self {
        Self { cluster, runtime, missing: RefCell::default() }
    }
}

impl Caches for MemberCaches {
    fn missing(&self) -> Vec<MissingMember> {
        self.missing.borrow().clone()
    }

    fn ask(&self, question: &CacheQuestion) -> Result<Vec<CacheAnswer>, InventoryError> {
        let (question, mut missing) =
            (Question::Inventory(question.clone()), self.missing.borrow_mut());
        let mut members = self.cluster.catalogue().members();
        members.retain(|member| missing.iter().all(|other| other.id != member.id));
        let asked =
            members.iter().map(|member| ask_at_length(&self.cluster, member, &question, PATIENCE));
        let mut answers = Vec::new();
        for answer in self.runtime.block_on(join_all(asked)) {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(member) => missing.push(member),
            }
        }
        match missing.last().filter(|_| answers.is_empty()) {
            Some(member) => {
                Err(InventoryError::Refused(format!("no member answers: {}", member.reason)))
            }
            None => Ok(answers),
        }
    }
}
