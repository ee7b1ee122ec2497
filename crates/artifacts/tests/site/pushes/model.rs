//! [`Model`]: what the acknowledged pushes and removals have left.
use std::collections::{BTreeMap, BTreeSet};

use super::client::Push;
use crate::world::builds::{Artifact, BUILDS};

/// The `keep_last` of [`Setting::Retention`](crate::scenario::setting::Setting::Retention).
const KEEP_LAST: usize = 2;

#[derive(Debug, Clone)]
pub(super) struct Model {
    has_retention: bool,
    builds: BTreeSet<u8>,
    /// Each tag that a build has got and that still exists, by the number of that push.
    taggings: BTreeMap<usize, (&'static str, u8)>,
    push_count: usize,
    /// Each tag that was ever pushed, with its build.
    tags: BTreeMap<&'static str, Option<u8>>,
    attachments: BTreeSet<Artifact>,
    /// The signature that the tag of cosign names, for each build.
    newest_signatures: BTreeMap<u8, Artifact>,
}

impl Model {
    pub(super) fn new(has_retention: bool) -> Self {
        Self {
            has_retention,
            builds: BTreeSet::new(),
            taggings: BTreeMap::new(),
            push_count: 0,
            tags: BTreeMap::new(),
            attachments: BTreeSet::new(),
            newest_signatures: BTreeMap::new(),
        }
    }

    pub(super) fn all_artifacts() -> impl Iterator<Item = Artifact> {
        (0..BUILDS).flat_map(|number| {
            let signatures = [0, 1].map(|edition| Artifact::Signature(number, edition));
            [Artifact::Build(number), Artifact::Sbom(number)].into_iter().chain(signatures)
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.builds.is_empty()
    }

    pub(super) fn has(&self, artifact: Artifact) -> bool {
        match artifact {
            Artifact::Build(number) => self.builds.contains(&number),
            attachment => self.attachments.contains(&attachment),
        }
    }

    /// Whether it is a signature whose tag has moved. It stays with its image, but travels in no bundle.
    pub(super) fn is_replaced(&self, artifact: Artifact) -> bool {
        matches!(artifact, Artifact::Signature(..))
            && self.newest_signatures.get(&artifact.build()) != Some(&artifact)
    }

    pub(super) fn add(&mut self, Push { artifact, tag, .. }: Push) {
        match artifact {
            Artifact::Build(number) => {
                self.builds.insert(number);
                self.push_count += 1;
                self.taggings.insert(self.push_count, (tag, number));
                self.tags.insert(tag, Some(number));
                if self.has_retention {
                    self.retain(KEEP_LAST);
                }
            }
            Artifact::Signature(number, _) => {
                self.newest_signatures.insert(number, artifact);
                self.attachments.insert(artifact);
            }
            Artifact::Sbom(_) => drop(self.attachments.insert(artifact)),
        }
    }

    pub(super) fn remove(&mut self, artifact: Artifact) {
        self.attachments.remove(&artifact);
        if let Artifact::Build(number) = artifact
            && self.has(artifact)
        {
            self.builds.remove(&number);
            self.attachments.retain(|attachment| attachment.build() != number);
            for target in self.tags.values_mut() {
                target.take_if(|target| *target == number);
            }
            self.forget_removed();
        }
    }

    fn forget_removed(&mut self) {
        self.taggings
            .retain(|_, (tag, build)| self.tags[tag].is_some() && self.builds.contains(build));
    }

    /// Leaves the newest `count` builds, beside the one that `keep_tags` spares, and those that are too young to count without a tag.
    pub(super) fn retain(&mut self, count: usize) {
        let release = self.tags.get("v1").copied().flatten();
        let mut seen = BTreeSet::new();
        let mut builds: Vec<_> = self.taggings.values().rev().map(|(_, number)| *number).collect();
        builds.retain(|number| seen.insert(*number));
        builds.retain(|number| !self.has_retention || Some(*number) != release);
        for number in builds.into_iter().skip(count) {
            self.remove(Artifact::Build(number));
        }
    }

    /// After two things at once, takes from the site what their order decides: whether the builds of `pushes` were removed in between,
    /// with their other tags and their attachments.
    pub(super) fn without_doubts(
        &self,
        before: &Self,
        pushes: [Push; 2],
        is_served: impl Fn(&str) -> bool,
    ) -> Self {
        let mut model = self.clone();
        let is_in_doubt = |number| pushes.iter().any(|push| push.artifact.build() == number);
        for attachment in Self::all_artifacts().filter(|it| !matches!(it, Artifact::Build(_))) {
            if is_in_doubt(attachment.build()) {
                model.attachments.remove(&attachment);
                model.attachments.extend(is_served(&attachment.digest()).then_some(attachment));
            }
        }
        for (tag, target) in &mut model.tags {
            let is_pushed = pushes
                .iter()
                .any(|push| push.tag == *tag && matches!(push.artifact, Artifact::Build(_)));
            let former_build = before.tags.get(tag).copied().flatten();
            *target = target.or(former_build
                .filter(|number| is_in_doubt(*number) && self.has(Artifact::Build(*number))));
            target.take_if(|number| is_in_doubt(*number) && !is_pushed && !is_served(tag));
        }
        // A tag that has outlasted the race has its history too.
        model
            .taggings
            .extend(before.taggings.iter().filter(|(_, (tag, _))| self.tags[tag].is_none()));
        model.forget_removed();
        model
    }

    /// Each tag and digest, with what it must lead to.
    pub(super) fn expectations(&self) -> Vec<(String, Option<Artifact>)> {
        let tags =
            self.tags.iter().map(|(tag, build)| ((*tag).to_owned(), build.map(Artifact::Build)));
        let digests = Self::all_artifacts().map(|it| (it.digest(), self.has(it).then_some(it)));
        let signatures = self.newest_signatures.values().filter(|it| self.has(**it));
        let signatures = signatures.filter_map(|it| Some((it.signature_tag()?, Some(*it))));
        tags.chain(digests).chain(signatures).collect()
    }
}
