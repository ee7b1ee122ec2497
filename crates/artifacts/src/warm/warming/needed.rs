//! Finds the repositories that the warmed models depend on, and either warns about them or adds them as targets.
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use straightway_mirrors::{ArtifactName, HubRequest};

use super::{TargetState, WarmItem, Warming};
use crate::needs::{
    MAX_CONFIGURATION_BYTES, MAX_DEPENDENCIES, ModelDependency, ModelNeeds, unreadable_warning,
};
use crate::warm::error::WarmError;
use crate::warm::requests::CacheOutcome;
use crate::warm::target::WarmTarget;

/// The result of reading the configurations of one model.
#[derive(Default)]
struct Reading {
    needs: Vec<ModelDependency>,
    /// Indices of the configuration files that the node had to fetch from upstream.
    fetched: Vec<usize>,
}

impl Warming<'_> {
    /// Adds the repositories that the targets depend on, transitively, and lists their files.
    pub(super) async fn list_dependencies(
        &mut self,
        mirrors: &HashMap<&'static str, String>,
    ) -> Result<(), WarmError> {
        let max_targets = self.targets.len() + MAX_DEPENDENCIES;
        let mut unread = 0..self.targets.len();
        while !unread.is_empty() {
            self.read_dependencies(unread.clone()).await?;
            for at in unread.clone() {
                for need in self.targets[at].needs.clone() {
                    if self.target_for(&need).is_none()
                        && let Some(name) = need.name
                    {
                        self.targets.push(TargetState {
                            is_named: false,
                            ..TargetState::new(WarmTarget::Model(name))
                        });
                    }
                }
                if self.targets.len() > max_targets {
                    let why = format!(
                        "leads to more than {MAX_DEPENDENCIES} other repositories; name those that you want, without --with-needed"
                    );
                    return Err(WarmError::unusable(&self.targets[at].target.to_string(), why));
                }
            }
            unread = unread.end..self.targets.len();
            self.list_targets(unread.clone(), mirrors).await?;
        }
        Ok(())
    }

    /// Warns about each model dependency that this run did not warm.
    pub(super) async fn warn_of_dependencies(&mut self) -> Result<(), WarmError> {
        if !self.options.with_needed {
            self.read_dependencies(0..self.targets.len()).await?;
        }
        for need in self.targets.iter().flat_map(|state| &state.needs) {
            let advice = match self.target_for(need) {
                None => "name it too, or add --with-needed",
                Some(at) if self.targets[at].has_failed.load(Relaxed) => "warming it has failed",
                Some(_) => continue,
            };
            self.observer.warn(&need.warning(advice));
        }
        Ok(())
    }

    /// Returns the indices of the targets that the target `first` depends on, directly or transitively.
    pub(super) fn dependencies_of(&self, first: usize) -> BTreeSet<usize> {
        let mut needed = BTreeSet::new();
        let mut pending = vec![first];
        while let Some(at) = pending.pop() {
            let next = self.targets[at].needs.iter().filter_map(|need| self.target_for(need));
            pending.extend(next.filter(|at| *at != first && needed.insert(*at)));
        }
        needed
    }

    /// Returns the index of the target that satisfies the dependency `need`. A target named by commit does not satisfy a dependency on a
    /// branch, because clients will request the branch.
    fn target_for(&self, need: &ModelDependency) -> Option<usize> {
        let needed = need.name.as_ref()?;
        let is_needed = |name: &ArtifactName| {
            name.kind == needed.kind
                && needed.selects(&name.repository)
                && revision(name) == revision(needed)
        };
        self.targets
            .iter()
            .position(|state| state.target.name().into_iter().chain(&state.version).any(is_needed))
    }

    async fn read_dependencies(&mut self, targets: Range<usize>) -> Result<(), WarmError> {
        let read = |at: usize| self.read_model(at).boxed();
        for (at, reading) in self.for_each(targets.collect(), |at| vec![at], read).await? {
            self.targets[at].needs = reading.needs;
            for item in reading.fetched {
                self.items[item].was_present = false;
            }
        }
        Ok(())
    }

    /// Reads a model's configuration files to find its dependencies. Without `--with-needed`, reads only cached files and never fails the
    /// target.
    async fn read_model(&self, target: usize) -> Result<Reading, WarmError> {
        let WarmTarget::Model(model) = &self.targets[target].target else {
            return Ok(Reading::default());
        };
        let is_required = self.options.with_needed;
        let mut needs = ModelNeeds::new(model);
        let mut fetched = Vec::new();
        for (at, item) in self.items.iter().enumerate() {
            let Some(file) = &item.wanted.configuration else { continue };
            if !(item.targets.contains(&target) && (is_required || item.is_stored)) {
                continue;
            }
            match self.retries.run(|| self.read_configuration(item)).await {
                Ok(Some((bytes, outcome))) => {
                    needs.read(file, &bytes);
                    fetched.extend((outcome != CacheOutcome::Present).then_some(at));
                }
                Err(error) if is_required || error.is_fatal() => return Err(error),
                Ok(None) | Err(_) => self.observer.warn(&unreadable_warning(model, file)),
            }
        }
        Ok(Reading { needs: needs.finish(), fetched })
    }

    /// Fetches a configuration file, and returns its content and whether it was a cache hit. Returns `None` if the file is too large.
    async fn read_configuration(
        &self,
        item: &WarmItem,
    ) -> Result<Option<(Vec<u8>, CacheOutcome)>, WarmError> {
        if item.wanted.len.is_some_and(|len| len > MAX_CONFIGURATION_BYTES) {
            return Ok(None);
        }
        let request = &item.wanted.request;
        let mut bytes = Vec::new();
        let keep = |chunk: &[u8]| {
            if (bytes.len() + chunk.len()) as u64 > MAX_CONFIGURATION_BYTES {
                return Err(WarmError::unusable(&request.path, "is too long for a configuration"));
            }
            bytes.extend_from_slice(chunk);
            Ok(())
        };
        let (receipt, _) = self.requests.open(request).await?.read(keep).await?;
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
