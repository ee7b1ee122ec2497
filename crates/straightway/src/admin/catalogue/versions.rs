//! `/api/catalogue/versions?name=`: all versions of one name, beginning with the one that a client gets.
use straightway_artifacts::catalogue::rank_versions;
use straightway_mirrors::ArtifactName;

use super::selection::VersionSelection;
use crate::admin::viewer::Viewer;
use crate::artifacts::lookup::with_inventory_of;
use crate::artifacts::row::{ArtifactList, ArtifactRow};
use crate::http::problem::Problem;

const MAX_ROWS: usize = 5000;

/// A version in the name is ignored.
pub(in crate::admin) async fn answer(
    viewer: &Viewer,
    query: &str,
) -> Result<ArtifactList, Problem> {
    let name = ArtifactName { version: None, ..VersionSelection::parse(viewer, query)?.name };
    let kept_versions = viewer.node().artifacts.keeps.status.versions();
    let finder = viewer.names();
    let listing = with_inventory_of(&finder, move |inventory| {
        let mut versions = Vec::new();
        inventory.for_each_artifact(&name, |mut artifact| {
            inventory.find_withdrawals(&mut artifact);
            versions.push(artifact);
        })?;
        let total = versions.len();
        let rows = rank_versions(versions).into_iter().take(MAX_ROWS).map(|mut artifact| {
            inventory.try_as_client(&mut artifact);
            let mut row = ArtifactRow::from_artifact(artifact, false, &kept_versions);
            row.pulls.hide_clients();
            row
        });
        Ok(ArtifactList { artifacts: rows.collect(), total, ..ArtifactList::default() })
    });
    let (list, missing_members) = listing.await?;
    Ok(ArtifactList { missing_members, ..list })
}
