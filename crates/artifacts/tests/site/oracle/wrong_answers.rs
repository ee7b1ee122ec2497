//! Judges what clients get while the service answers with something else than the kept content.
use super::judge::{Invariant, Violation};
use super::observe::ClientView;
use crate::world::catalog::{Repository, Tag, Version};

pub(crate) fn judge_republished(view: &ClientView, kept: Version) -> Result<(), Violation> {
    Invariant::KeptIsServed.demand(
        view.installs(kept),
        format_args!("the service has republished {kept:?}, and a client gets {view:?}"),
    )
}

/// Both views have only kept versions. As the manual says, a maintenance page may answer for the tag of an image.
pub(crate) fn judge_disguised_outage(
    in_outage: &ClientView,
    view: &ClientView,
) -> Result<(), Violation> {
    for &version in view.downloads.keys() {
        let repository = version.repository;
        let has_tags = [Tag::Default, Tag::Stable].into_iter().all(|tag| {
            in_outage.tagged(repository, tag) != Some(version)
                || view.tagged(repository, tag) == Some(version)
        });
        let is_served = view.installs(version) && (has_tags || repository == Repository::Image);
        Invariant::KeptIsServed.demand(
            is_served,
            format_args!("the service's answer hides {version:?}, and a client gets {view:?}"),
        )?;
    }
    Ok(())
}
