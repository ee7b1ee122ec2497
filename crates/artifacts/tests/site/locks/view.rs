//! [`View`]: what a package manager gets from one member.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use crate::node::commands::CommandResult;
use crate::node::routes::NODE_HOST;
use crate::node::start::Node;
use crate::world::catalog::sha256;
use crate::world::packages::{LockKind, Package};

#[derive(Debug)]
pub(super) struct View {
    /// With whether each is yanked.
    pub(super) listed: BTreeMap<Package, bool>,
    /// The versions of which it gets all files.
    pub(super) served: BTreeSet<Package>,
    /// The versions of which it gets any file.
    pub(super) partly_served: BTreeSet<Package>,
    /// The Go modules of which it gets the `go.mod`, and no other file.
    pub(super) only_mod_served: BTreeSet<Package>,
    /// Whether the other document that the client needs agrees with the index.
    pub(super) has_companion: bool,
}

impl View {
    /// Reads the index, and the files of the `wanted` versions. Fails for a wrong row or wrong bytes.
    pub(super) async fn of(
        node: Arc<Node>,
        kind: LockKind,
        wanted: BTreeSet<Package>,
    ) -> CommandResult<Self> {
        // apt begins with the Release, and the node serves the lists that its stored one names.
        if kind == LockKind::Apt {
            download(&node, kind, "dists/stable/Release").await;
        }
        let index = match kind.index_path() {
            Some(path) => download(&node, kind, path).await,
            None => None,
        };
        let listed =
            index.as_ref().map(|index| listed_in(kind, index)).transpose()?.unwrap_or_default();
        let highest = listed.keys().next_back().copied();
        let has_companion = has_companion(&node, kind, &index.unwrap_or_default(), highest).await;
        let mut view = Self {
            listed,
            served: wanted.clone(),
            partly_served: BTreeSet::new(),
            only_mod_served: BTreeSet::new(),
            has_companion,
        };
        for package in wanted {
            let mut served_paths = Vec::new();
            for (path, bytes) in package.files() {
                match download(&node, kind, &path).await {
                    Some(body) if body == bytes => served_paths.push(path),
                    Some(_) => return Err(format!("{path} is wrong").into()),
                    None => drop(view.served.remove(&package)),
                }
            }
            if !served_paths.is_empty() {
                view.partly_served.insert(package);
            }
            if matches!(&served_paths[..], [path] if path.rsplit('.').next() == Some("mod")) {
                view.only_mod_served.insert(package);
            }
        }
        Ok(view)
    }
}

/// The versions in an index, with whether each is yanked. Fails for a wrong row.
pub(super) fn listed_in(kind: LockKind, index: &[u8]) -> CommandResult<BTreeMap<Package, bool>> {
    let mut listed = BTreeMap::new();
    for mut row in kind.rows_in(str::from_utf8(index)?) {
        let is_yanked = take_yank(&mut row);
        let package = kind.packages().find(|package| package.row() == row);
        let package = package.ok_or_else(|| format!("the row {row} is wrong"))?;
        if listed.insert(package, is_yanked).is_some() {
            return Err(format!("{package:?} is listed twice").into());
        }
    }
    Ok(listed)
}

/// Undoes the changes with which a connected node marks a withdrawn crate. Returns whether it was marked.
fn take_yank(row: &mut Value) -> bool {
    let Some(fields) = row.as_object_mut() else { return false };
    fields.remove("yank_message");
    fields.get_mut("yanked").is_some_and(|yanked| std::mem::replace(yanked, false.into()) == true)
}

async fn has_companion(
    node: &Node,
    kind: LockKind,
    index: &[u8],
    highest: Option<Package>,
) -> bool {
    let text = async |path| {
        let body = download(node, kind, path).await.unwrap_or_default();
        String::from_utf8_lossy(&body).into_owned()
    };
    match kind {
        LockKind::Cargo => {
            text("config.json").await.contains(&format!("\"http://{NODE_HOST}/crates/-/crates\""))
        }
        // Clients ask for the subdir of their platform too.
        LockKind::Conda => text("shop/linux-64/repodata.json").await.contains("\"packages\""),
        LockKind::Apt => text("dists/stable/Release").await.contains(&sha256(index)),
        LockKind::Go => {
            let latest = text("shop.test/%21lib/@latest").await;
            highest.is_some_and(|package| package.files()[0].1 == latest)
        }
        LockKind::Maven => text("test/shop/lib/maven-metadata.xml.sha256").await == sha256(index),
        LockKind::GitHub => true,
    }
}

async fn download(node: &Node, kind: LockKind, path: &str) -> Option<Vec<u8>> {
    node.download_at(&format!("{}{path}", kind.root())).await.ok()
}
