//! Locates the indexes of the locks before any package is looked up.
use std::collections::{BTreeMap, HashMap};

use super::WarmRun;
use crate::client::error::WarmError;
use crate::client::indexes::IndexPlan;
use crate::client::target::WarmTarget;

impl WarmRun<'_> {
    /// Turns the addresses of a list into paths, unless they are at a mirror of their kind whose members can all keep its versions.
    pub(super) async fn settle_addresses(&mut self) -> Result<(), WarmError> {
        let mut are_versions = HashMap::new();
        for state in &mut self.targets {
            let (WarmTarget::Locked(package), Some(path)) =
                (&state.target, state.target.address_at(self.requests.0))
            else {
                continue;
            };
            let Some(index) = package.indexes.first() else { continue };
            if !are_versions.contains_key(index) {
                let location = self.requests.locate_index(package.name.kind, &path, index).await?;
                let is_version = location.is_some_and(|it| it.is_mirror && it.takes_records);
                are_versions.insert(index.clone(), is_version);
            }
            if are_versions.get(index) == Some(&false) {
                state.target = WarmTarget::Path(path);
            }
        }
        Ok(())
    }

    /// Makes the run's [`IndexPlan`]. Fails the packages that may be looked up nowhere, with one error for each unknown index.
    pub(super) async fn plan_indexes(
        &mut self,
        mirror_paths: &HashMap<&'static str, String>,
    ) -> Result<(), WarmError> {
        let mut positions = Vec::new();
        let mut packages = Vec::new();
        for (position, state) in self.targets.iter().enumerate() {
            if let WarmTarget::Locked(package) = &state.target {
                positions.push(position);
                packages.push(&**package);
            }
        }
        let plan =
            IndexPlan::ask(self.requests, &packages, &self.options.indexes, mirror_paths).await?;
        let mut refused = BTreeMap::new();
        for (position, package) in positions.into_iter().zip(packages) {
            let kind = package.name.kind;
            let mirror_path = mirror_paths.get(kind.about().name).map_or("/", String::as_str);
            let choice = plan.choose(kind, mirror_path, Some(package));
            if let Some(url) = choice.ends_at.filter(|_| choice.candidates.is_empty()) {
                let entry = refused.entry((url, mirror_path));
                entry.or_insert_with(|| (&package.name, Vec::new())).1.push(position);
            }
        }
        for ((url, mirror_path), (name, targets)) in refused {
            self.fail(&targets, &plan.refusal(url, name, targets.len(), mirror_path), true);
        }
        self.indexes = plan;
        Ok(())
    }
}
