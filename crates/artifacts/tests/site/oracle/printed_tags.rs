//! Compares the tags that a command has printed with those that clients get before and after it, without I/O.
use straightway_artifacts::TagChanges;

use super::judge::{Invariant, Violation};
use super::model::Model;
use super::observe::Observation;
use crate::world::catalog::{Repository, Tag, Version};

/// The tags that lead to kept models and images, and that only a command can move.
pub(crate) fn kept_tags(models: &[Model], seen: &Observation) -> Vec<(Tag, Version)> {
    let repositories = Repository::ALL.into_iter().filter(|repository| {
        *repository != Repository::Package && seen.has_local_tags(*repository)
    });
    let versions =
        repositories.flat_map(Repository::versions).filter(|version| seen.serves(*version));
    let pairs = versions.flat_map(|version| [(Tag::Default, version), (Tag::Stable, version)]);
    let is_certain = |&(tag, version): &(Tag, Version)| {
        models.iter().all(|model| {
            model.is_kept(version, seen.ended_ms)
                && model.tagged(version.repository, tag) == Some(version)
        })
    };
    pairs.filter(is_certain).collect()
}

/// `before` has the [`kept_tags`] at the command's start.
pub(crate) fn judge_printed_tags(
    before: &[(Tag, Version)],
    printed: &TagChanges,
    seen: &Observation,
) -> Result<(), Violation> {
    for &(tag, from) in before {
        let repository = from.repository;
        let change = printed.listed.iter().find(|change| {
            change.name == repository.name()
                && change.tag == repository.tag_name(tag)
                && change.from == from.revision()
        });
        let stated = change.map_or(Some(from), |change| {
            repository.versions().find(|version| change.to.as_deref() == Some(version.revision()))
        });
        for (machine, view) in seen.present() {
            let found = view.tagged(repository, tag);
            Invariant::TagsArePrinted.demand(
                found == stated,
                format_args!("at machine {machine}, the tag {tag:?} went from {from:?} to {found:?}, but the command printed {:?}", printed.lines(false)),
            )?;
        }
    }
    Ok(())
}
