//! Finds the repositories that the warmed models depend on, and either warns about them or adds them as targets.
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use straightway_mirrors::{ArtifactName, HubRequest};

use super::{TargetState, WarmItem, WarmRun};
use crate::client::error::WarmError;
use crate::client::requests::CacheOutcome;
use crate::client::target::WarmTarget;
use crate::hub::needs::{
    DependencyCollector, MAX_CONFIGURATION_BYTES, MAX_DEPENDENCIES, ModelDependency,
    unreadable_warning,
};

/// The result of reading the configurations of one model.
#[derive(Default)]
struct DependencyScan {
    dependencies: Vec<ModelDependency>,
    /// Indices of the configuration files that the node had to fetch from upstream.
    fetched_items: Vec<usize>,
}

impl WarmRun<'_> {
    /// Adds the repositories that the targets depend on, transitively, and lists their files.
    pub(super) async fn list_dependencies(
        &mut self,
        mirror_paths: &HashMap<&'static str, String>,
    ) -> Result<(), WarmError> {
        let max_targets = self.targets.len() + MAX_DEPENDENCIES;
        let mut unread_targets = 0..self.targets.len();
        while !unread_targets.is_empty() {
            self.read_dependencies(unread_targets.clone()).await?;
            for index in unread_targets.clone() {
                for dependency in self.targets[index].dependencies.clone() {
                    if self.target_for(&dependency).is_none()
                        && let Some(name) = dependency.name
                    {
                        self.targets.push(TargetState {
                            is_explicit: false,
                            ..TargetState::new(WarmTarget::Model(name))
                        });
                    }
                }
                if self.targets.len() > max_targets {
                    let reason = format!(
                        "leads to more than {MAX_DEPENDENCIES} other repositories; name those that you want, without --with-needed"
                    );
                    return Err(WarmError::unusable(
                        &self.targets[index].target.to_string(),
                        reason,
                    ));
                }
            }
            unread_targets = unread_targets.end..self.targets.len();
            self.list_targets(unread_targets.clone(), mirror_paths).await?;
        }
        Ok(())
    }

    /// Warns about each model dependency that this run did not warm.
    pub(super) async fn warn_of_dependencies(&mut self) -> Result<(), WarmError> {
        if !self.options.with_needed {
            self.read_dependencies(0..self.targets.len()).await?;
        }
        for dependency in self.targets.iter().flat_map(|state| &state.dependencies) {
            let advice = match self.target_for(dependency) {
                None => "name it too, or add --with-needed",
                Some(index) if self.targets[index].has_failed.load(Relaxed) => {
                    "warming it has failed"
                }
                Some(_) => continue,
            };
            self.observer.warn(&dependency.warning(advice));
        }
        Ok(())
    }

    /// Returns the indices of the targets that the target `root` depends on, directly or transitively.
    pub(super) fn dependencies_of(&self, root: usize) -> BTreeSet<usize> {
        let mut dependencies = BTreeSet::new();
        let mut pending = vec![root];
        while let Some(index) = pending.pop() {
            let children = self.targets[index]
                .dependencies
                .iter()
                .filter_map(|dependency| self.target_for(dependency));
            pending.extend(children.filter(|index| *index != root && dependencies.insert(*index)));
        }
        dependencies
    }

    /// Returns the index of the `warm` target that satisfies `dependency`. A target named by commit does not satisfy a dependency on a
    /// branch, because clients will request the branch.
    fn target_for(&self, dependency: &ModelDependency) -> Option<usize> {
        let dependency_name = dependency.name.as_ref()?;
        let is_needed = |name: &ArtifactName| {
            name.kind == dependency_name.kind
                && dependency_name.selects(&name.repository)
                && revision(name) == revision(dependency_name)
        };
        self.targets.iter().position(|state| {
            state.target.name().into_iter().chain(&state.resolved_name).any(is_needed)
        })
    }

    async fn read_dependencies(&mut self, targets: Range<usize>) -> Result<(), WarmError> {
        let read = |index: usize| self.read_model(index).boxed();
        for (index, reading) in self.for_each(targets.collect(), |index| vec![index], read).await? {
            self.targets[index].dependencies = reading.dependencies;
            for item in reading.fetched_items {
                self.items[item].was_present = false;
            }
        }
        Ok(())
    }

    /// Reads a model's configuration files to find its dependencies. Without `--with-needed`, reads only cached files and never fails the
    /// target.
    async fn read_model(&self, target: usize) -> Result<DependencyScan, WarmError> {
        let WarmTarget::Model(model) = &self.targets[target].target else {
            return Ok(DependencyScan::default());
        };
        let is_required = self.options.with_needed;
        let mut dependencies = DependencyCollector::new(model);
        let mut fetched_items = Vec::new();
        for (index, item) in self.items.iter().enumerate() {
            let Some(file) = &item.response.config_file_name else { continue };
            if !(item.targets.contains(&target) && (is_required || item.is_stored)) {
                continue;
            }
            match self.retries.run(|| self.read_configuration(item)).await {
                Ok(Some((bytes, outcome))) => {
                    dependencies.read(file, &bytes);
                    fetched_items.extend((outcome != CacheOutcome::Present).then_some(index));
                }
                Err(error) if is_required || error.is_fatal() => return Err(error),
                Ok(None) | Err(_) => self.observer.warn(&unreadable_warning(model, file)),
            }
        }
        Ok(DependencyScan { dependencies: dependencies.finish(), fetched_items })
    }

    /// Fetches a configuration file, and returns its content and whether it was a cache hit. Returns `None` if the file is too large.
    async fn read_configuration(
        &self,
        item: &WarmItem,
    ) -> Result<Option<(Vec<u8>, CacheOutcome)>, WarmError> {
        if item.response.len.is_some_and(|len| len > MAX_CONFIGURATION_BYTES) {
            return Ok(None);
        }
        let request = &item.response.request;
        let mut bytes = Vec::new();
        let append_chunk = |chunk: &[u8]| {
            if (bytes.len() + chunk.len()) as u64 > MAX_CONFIGURATION_BYTES {
                return Err(WarmError::unusable(&request.path, "is too long for a configuration"));
            }
            bytes.extend_from_slice(chunk);
            Ok(())
        };
        let (receipt, _) = self.requests.open(request).await?.read(append_chunk).await?;
        Ok(Some((bytes, receipt.outcome)))
    }
}

/// Returns the label under which a model's dependencies are protected from eviction: `needed by MODEL@REVISION`. Each label has its own
/// expiry time, so protecting an adapter for a short time cannot shorten the existing protection of its base model. The format is
/// persisted, so it must not change.
pub(super) fn dependency_owner(target: &WarmTarget) -> Option<String> {
    let WarmTarget::Model(model) = target else { return None };
    Some(format!("needed by {}@{}", model.repository.to_ascii_lowercase(), revision(model)))
}

fn revision(name: &ArtifactName) -> &str {
    name.version.as_deref().unwrap_or(HubRequest::MAIN)
}
