//! [`NodeHoldings`]: the kept versions and records as one inventory scan sees them.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_ledger::ItemId;
use straightway_mirrors::ArtifactName;
use straightway_proxy::RepositoryRecords;
use straightway_proxy::transfer::BundleOperator;

use crate::fault::KeepFault;
use crate::keep::{ClientTrials, KeepStatus, KeptVersions, KeptView, TrialFailure, versions_of};
use crate::stored::caches::block_on_task;
use crate::stored::{Artifact, Holdings, KeptVersion};

pub(super) struct NodeHoldings {
    view: Arc<KeptView>,
    /// The kept versions, used to detect lost files. `None` for a scan that does not report losses, which avoids the cost of building this
    /// view.
    kept_versions: Option<KeptVersions>,
    /// The names of the keeps that health reports.
    reported_names: BTreeSet<String>,
    trials: RefCell<ClientTrials>,
    /// The results of the trials, because an image is listed once for each tag.
    faults: RefCell<BTreeMap<ItemId, Option<KeepFault>>>,
}

impl NodeHoldings {
    pub(super) fn new(view: Arc<KeptView>, status: &KeepStatus, reports_losses: bool) -> Self {
        let losses = if reports_losses { status.losses() } else { Vec::new() };
        Self {
            kept_versions: reports_losses.then(|| status.versions()),
            reported_names: losses.into_iter().map(|loss| loss.name).collect(),
            view,
            trials: RefCell::default(),
            faults: RefCell::default(),
        }
    }
}

impl Holdings for NodeHoldings {
    fn keeps(&self, name: &ArtifactName) -> Vec<KeptVersion> {
        self.kept_versions.as_ref().map_or_default(|kept| kept.candidates_for(name))
    }

    fn recorded(&self, name: &ArtifactName) -> Vec<String> {
        let ledger = self.view.ledger.read();
        let recorded_versions = versions_of(&ledger, name)
            .take_while(|_| self.kept_versions.is_some())
            .filter(|(_, item)| item.is_recorded());
        let repositories: BTreeSet<_> =
            recorded_versions.filter_map(|(id, _)| Some(&id.repository()?.name)).collect();
        repositories.into_iter().map(ToString::to_string).collect()
    }

    fn records(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>> {
        self.view.records.read_uncached(name)
    }

    fn is_reported(&self, artifact: &Artifact) -> bool {
        let kept_versions = self.kept_versions.iter().filter(|_| !self.reported_names.is_empty());
        kept_versions
            .flat_map(|kept| kept.keeps_of(artifact))
            .any(|(_, name)| self.reported_names.contains(&*name))
    }

    fn fault_of(&self, artifact: &Artifact, absent_keys: &[String]) -> Option<KeepFault> {
        let run = |id: &ItemId| {
            let id = id.clone();
            let view = self.view.clone();
            let absent_keys = absent_keys.to_vec();
            let mut trials = self.trials.take();
            let (result, trials) =
                block_on_task(async move { (trials.run(&view, &id, &absent_keys).await, trials) })?;
            self.trials.replace(trials);
            match result {
                Err(TrialFailure::Fault(fault)) => Some(fault),
                Ok(()) | Err(TrialFailure::Unknown) => None,
            }
        };
        let mut keeps = self.kept_versions.as_ref()?.keeps_of(artifact).into_iter();
        keeps.find_map(|(id, _)| self.faults.borrow_mut().entry(id).or_insert_with_key(run).clone())
    }

    fn anonymous_keys(&self, artifact: &Artifact, path: &str, link: Option<&str>) -> Vec<String> {
        let route = Some(artifact.route.name().to_string());
        let operator = BundleOperator { route, ..BundleOperator::default() };
        let kind = artifact.name.kind.record_kind();
        let mirror =
            kind.and_then(|kind| self.view.proxy.get()?.select_mirror(&operator, kind, None).ok());
        let requests = mirror.iter().flat_map(|mirror| mirror.anonymous_requests(path, link));
        requests.map(|request| request.key().to_owned()).collect()
    }
}
