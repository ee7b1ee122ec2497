//! `/api/artifacts`: the stored versions of models, images and packages.
//!
//! `GET ?name=&search=&limit=&files=` lists them. `DELETE ?name=&beginning=&soft=&dry_run=` removes them.
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use http::Response;
use straightway_artifacts::Requester;
use straightway_artifacts::commands::KeptNames;
use straightway_artifacts::stored::Artifact;
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::usage::{
    RouteUsage, UsageAmount, UsageKind, UsageLabel, UsageReport, UsageRow,
};

use super::messages::{AdminBody, json_response};
use super::query::{parameters, parse_bool, parse_number, unknown_parameter};
use super::viewer::Viewer;
use crate::artifacts::lookup::{with_inventory, with_inventory_of};
use crate::artifacts::row::{ArtifactList, ArtifactRow, PullRow, UnstoredRow};
use crate::http::problem::Problem;
use crate::http::purge::preview_document;
use crate::objects::MissingMember;
use crate::state::NodeState;

/// Number of rows in a response if the request has no `limit`.
const DEFAULT_LIMIT: usize = 1000;
/// Maximum number of rows in a response. A row takes about 500 bytes.
pub(crate) const MAX_LIMIT: usize = 100_000;

pub(super) async fn list(viewer: &Viewer, query: &str) -> Result<ArtifactList, Problem> {
    let node = viewer.node();
    let finder = viewer.names();
    let shows_clients = viewer.is_admin();
    let mut raw_name = String::new();
    let mut search = String::new();
    let mut limit = DEFAULT_LIMIT;
    let mut includes_files = false;
    for parameter in parameters(query) {
        match parameter? {
            ("name", value) => raw_name = value,
            ("search", value) => search = value.trim().to_lowercase(),
            (name @ "limit", value) => limit = parse_number(name, &value)?.min(MAX_LIMIT),
            (name @ "files", value) => includes_files = parse_bool(name, &value)?,
            (name @ "clients", value) if parse_bool(name, &value)? && !shows_clients => {
                return Err(Problem::unauthorized());
            }
            ("clients", _) => {}
            (name, _) => {
                return Err(unknown_parameter(name, "name, search, limit, files and clients"));
            }
        }
    }
    let name = (includes_files || !raw_name.is_empty())
        .then(|| finder.parse_required_name(&raw_name, !includes_files))
        .transpose()?;
    if node.proxy().is_none() {
        return Ok(ArtifactList::default());
    }
    let name = match name {
        // Expand an abbreviated revision, except for model hubs, where the list may show every commit with that prefix.
        Some(name) if name.kind.family() != Family::Hub => {
            Some(finder.expand_revision(&name).await?)
        }
        other => other,
    };
    let kept_versions = node.artifacts.keeps.status.versions();
    let listing = with_inventory_of(&finder, move |inventory| {
        let mut list = ArtifactList::default();
        let all_names = || inventory.kinds().into_iter().map(ArtifactName::all).collect();
        for name in name.map_or_else(all_names, |name| vec![name]) {
            inventory.for_each_artifact(&name, |mut artifact| {
                if search.is_empty() || matches_search(&artifact, &search) {
                    list.total += 1;
                    if list.total <= limit {
                        inventory.try_as_client(&mut artifact);
                        inventory.find_withdrawals(&mut artifact);
                        list.artifacts.push(ArtifactRow::from_artifact(
                            artifact,
                            includes_files,
                            &kept_versions,
                        ));
                    }
                }
            })?;
            if includes_files && list.total == 0 {
                let pulled = inventory.pulls_of(&name)?.into_iter().take(limit);
                list.not_stored.extend(pulled.map(|(name, pulls)| UnstoredRow {
                    versioned_name: name.to_string(),
                    pulls: PullRow::new(pulls, true),
                }));
            }
        }
        Ok(list)
    });
    let (mut list, missing_members) = listing.await?;
    if !shows_clients {
        list.artifacts.iter_mut().for_each(|row| row.pulls.hide_clients());
        list.not_stored.iter_mut().for_each(|row| row.pulls.hide_clients());
    }
    let files = list.artifacts.iter_mut().flat_map(|row| row.files.iter_mut().flatten());
    let (stems, stored_files): (Vec<_>, Vec<_>) =
        files.filter_map(|file| Some((file.stem.take()?, file))).unzip();
    let check_times = node.artifacts.keeps.checker.last_checks(&stems).await;
    for (file, checked_ms) in stored_files.into_iter().zip(check_times) {
        file.checked_ms = checked_ms;
    }
    Ok(ArtifactList { missing_members, ..list })
}

fn matches_search(artifact: &Artifact, search: &str) -> bool {
    artifact.name.to_string().to_lowercase().contains(search)
        || artifact.versioned_name().to_string().to_lowercase() == search
}

pub(super) async fn delete(
    node: &Arc<NodeState>,
    query: &str,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let mut raw_name = String::new();
    let mut is_beginning = false;
    let mut soft = false;
    let mut is_dry_run = false;
    for parameter in parameters(query) {
        match parameter? {
            ("name", value) => raw_name = value,
            (name @ "beginning", value) => is_beginning = parse_bool(name, &value)?,
            (name @ "soft", value) => soft = parse_bool(name, &value)?,
            (name @ "dry_run", value) => is_dry_run = parse_bool(name, &value)?,
            (name, _) => return Err(unknown_parameter(name, "name, beginning, soft and dry_run")),
        }
    }
    let name = node.artifacts.finder.parse_required_name(&raw_name, is_beginning)?;
    if is_dry_run {
        let kept_names = if soft {
            KeptNames::default()
        } else {
            node.artifacts.remover.preview_removal(&name).await?
        };
        return json_response(&preview_document(&kept_names));
    }
    let token = requester.token.as_deref();
    let client = requester.client.map(tracing::field::display);
    tracing::info!(%name, is_beginning, soft, token, client, "purge");
    json_response(&node.artifacts.remover.remove(&name, soft, requester).await?)
}

/// Computes the `/api/du` report for an artifact name, with one row per repository. A blob that several repositories share is counted only
/// for the first.
pub(super) async fn usage(
    node: &NodeState,
    name: ArtifactName,
    limit: usize,
) -> Result<(UsageReport, Vec<MissingMember>), Problem> {
    with_inventory(node, move |inventory| {
        let mut counted_keys = HashSet::new();
        let mut usage_by_repository = BTreeMap::<_, UsageAmount>::new();
        inventory.for_each_artifact(&name, |artifact| {
            let repository = ArtifactName { version: None, ..artifact.name.clone() }.to_string();
            let sum = usage_by_repository
                .entry((artifact.route.name().to_string(), repository))
                .or_default();
            for (key, bytes) in artifact.objects() {
                if counted_keys.insert(key.to_owned()) {
                    *sum += UsageAmount { bytes, objects: 1 };
                }
            }
        })?;
        let mut report = UsageReport::default();
        let mut routes = BTreeMap::<_, UsageAmount>::new();
        for ((route, prefix), amount) in usage_by_repository {
            report.total += amount;
            *routes.entry(route.clone()).or_default() += amount;
            let label = UsageLabel {
                path: Some(prefix.clone()),
                prefix,
                route: Some(route),
                kind: UsageKind::Route,
            };
            report.rows.push(UsageRow { label, amount });
        }
        report.rows.sort_by_key(|row| std::cmp::Reverse(row.amount.bytes));
        for row in report.rows.split_off(limit.min(report.rows.len())) {
            *report.rest.get_or_insert_default() += row.amount;
        }
        let route =
            |(route, amount)| RouteUsage { route: Some(route), kind: UsageKind::Route, amount };
        Ok(UsageReport { routes: routes.into_iter().map(route).collect(), ..report })
    })
    .await
}
