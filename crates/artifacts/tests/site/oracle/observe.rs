//! [`Observation`]: what clients and an operator see of a site.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;

use crate::node::blobs::blobs_in;
use crate::node::start::Node;
use crate::node::views::{KeepHealth, ListedVersion};
use crate::site::{Site, TASK_LIMIT};
use crate::world::catalog::{Repository, Tag, Version, integrity, sha256};
use crate::world::service::{GUEST_LOGIN, NAMESAKE_BYTES, OPERATOR_LOGIN};
use crate::world::wall_clock::now_ms;

#[derive(Debug)]
pub(crate) struct Observation {
    pub(super) began_ms: u64,
    pub(super) ended_ms: u64,
    pub(super) is_offline: bool,
    /// The numbers of the machines that are down or cut off.
    pub(super) absent: Vec<usize>,
    /// By the number of each running machine.
    pub(super) clients: BTreeMap<usize, ClientView>,
    pub(super) operator: OperatorView,
    pub(super) own_name_requests: usize,
}

/// What clients ask for.
#[derive(Debug, Clone)]
pub(crate) struct Wanted {
    pub(crate) versions: BTreeSet<Version>,
    pub(crate) has_stable_tags: bool,
    /// Whether they ask for the lists of models, or take them for granted.
    pub(crate) has_lists: bool,
}

/// What the clients of one member get.
#[derive(Debug, Default)]
pub(crate) struct ClientView {
    /// The answer for each file of each version.
    pub(super) downloads: BTreeMap<Version, Vec<Download>>,
    /// The version to which the default tag of each repository leads.
    pub(super) tags: BTreeMap<Repository, Version>,
    /// The same for the stable tag, if the scenario uses it.
    stable_tags: BTreeMap<Repository, Version>,
    /// The packages that their page lists with the right digest, and the served models that have their lists of files.
    listed: BTreeSet<Version>,
    /// Whether the striped file is cut off if it is asked for by its branch. Without a name there, it is read from the caches alone.
    pub(super) cuts_striped_file: bool,
    /// Whether the own name leads to the hub's files.
    pub(super) serves_namesake: bool,
    /// The versions of the gated model that the guest can read.
    pub(super) guest_reads: Vec<Version>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Download {
    Whole,
    /// With the status, or 0 for a body that is cut off.
    Failed(u16),
    WrongBytes,
}

/// What the commands show at one member.
#[derive(Debug, Default)]
pub(super) struct OperatorView {
    /// `None`: `ls` has failed.
    pub(super) rows: Option<BTreeMap<Version, ListedVersion>>,
    /// The outcome of the export of one version that `ls` shows as kept.
    pub(super) export: Option<(Version, Result<(), String>)>,
    /// Whether a blob of that export contradicts its digest.
    pub(super) exports_wrong_bytes: bool,
    pub(super) health: KeepHealth,
}

impl Observation {
    /// `turn` chooses the member that the operator asks. `None`: a request does not end.
    pub(crate) fn of(site: &Site, wanted: &Wanted, turn: usize) -> Option<Self> {
        let began_ms = now_ms();
        let asked = &site.machines[site.pick_present(turn)];
        let running = site.machines.iter().filter(|machine| machine.node().is_some());
        let mut clients: Vec<_> = running
            .map(|machine| {
                // Lists are slow, so the members take turns.
                let wanted = Wanted {
                    has_lists: wanted.has_lists && machine.number == asked.number,
                    ..wanted.clone()
                };
                (machine.number, machine.spawn(|node| client_view(node, wanted)))
            })
            .collect();
        site.timeline
            .run_until(TASK_LIMIT, || clients.iter_mut().all(|(_, task)| task.has_ended()));
        let clients = clients.into_iter().map(|(number, task)| Some((number, task.output()?)));
        let clients = clients.collect::<Option<_>>()?;
        // After the downloads, because damage counts once it has been read.
        let operator =
            site.finish(asked.spawn(|node| operator_view(node, wanted.versions.clone(), turn)))?;
        Some(Self {
            began_ms,
            ended_ms: now_ms(),
            is_offline: site.setup.is_offline,
            absent: site.absent(),
            clients,
            operator,
            own_name_requests: std::mem::take(&mut site.service.state().own_name_requests),
        })
    }

    /// The views of the members of the majority.
    pub(super) fn present(&self) -> impl Iterator<Item = (usize, &ClientView)> {
        let views = self.clients.iter().map(|(number, view)| (*number, view));
        views.filter(|(number, _)| !self.absent.contains(number))
    }

    /// Whether only commands move the tags of a repository, and not the service.
    pub(crate) fn has_local_tags(&self, repository: Repository) -> bool {
        self.is_offline || repository == Repository::Own
    }

    /// Whether every member of the majority serves all files of a version.
    pub(crate) fn serves(&self, version: Version) -> bool {
        self.present().all(|(_, view)| view.serves(version))
    }

    /// The same, and also the list or page that leads to them.
    pub(super) fn installs(&self, version: Version) -> bool {
        self.present().all(|(_, view)| view.installs(version))
    }

    /// Whether `ls` shows a version as kept, and health finds no replica of it missing.
    pub(crate) fn has_all_replicas(&self, version: Version) -> bool {
        let row = self.operator.rows.as_ref().and_then(|rows| rows.get(&version));
        row.is_some_and(|row| row.is_kept) && !self.operator.health.shortages.contains_key(&version)
    }
}

impl ClientView {
    pub(super) fn tagged(&self, repository: Repository, tag: Tag) -> Option<Version> {
        let tags = if tag == Tag::Default { &self.tags } else { &self.stable_tags };
        tags.get(&repository).copied()
    }

    /// Whether a client gets a version without knowing its files beforehand.
    pub(super) fn installs(&self, version: Version) -> bool {
        self.serves(version)
            && (version.repository == Repository::Image || self.listed.contains(&version))
    }

    pub(super) fn serves(&self, version: Version) -> bool {
        let downloads = self.downloads.get(&version);
        downloads.is_some_and(|files| files.iter().all(|download| *download == Download::Whole))
    }
}

fn repositories(versions: &BTreeSet<Version>) -> BTreeSet<Repository> {
    versions.iter().map(|version| version.repository).collect()
}

pub(crate) async fn client_view(node: Arc<Node>, wanted: Wanted) -> ClientView {
    let Wanted { versions, has_stable_tags, has_lists } = wanted;
    let node = &node;
    let login = |repository| (repository == Repository::Gated).then_some(OPERATOR_LOGIN);
    let downloads = versions.iter().map(|version| async move {
        (*version, download(node, *version, login(version.repository)).await)
    });
    let tags = repositories(&versions).into_iter().map(|repository| async move {
        (repository, node.download(repository, &repository.tag_path(), login(repository)).await)
    });
    let gated = versions.iter().filter(|version| version.repository == Repository::Gated);
    let guest_reads = gated.map(|version| async move {
        download(node, *version, Some(GUEST_LOGIN))
            .await
            .contains(&Download::Whole)
            .then_some(*version)
    });
    // First, because the other downloads may bring the slices that this member lacks.
    let by_branch = format!("/{}/resolve/main/weights", Repository::Large.path());
    let cuts_striped_file = repositories(&versions).contains(&Repository::Large)
        && node.download(Repository::Large, &by_branch, None).await == Err(0);
    let (downloads, tags, guest_reads) =
        tokio::join!(join_all(downloads), join_all(tags), join_all(guest_reads));
    let tagged = |(repository, body): &(Repository, Result<Vec<u8>, u16>)| {
        Some((*repository, repository.tagged_by(body.as_ref().ok()?)?))
    };
    let mut stable_tags = BTreeMap::new();
    if has_stable_tags {
        for repository in repositories(&versions) {
            let body = node
                .download(repository, &repository.path_of(Tag::Stable), login(repository))
                .await;
            stable_tags.extend(tagged(&(repository, body)));
        }
    }
    let page = tags.iter().find(|(repository, _)| *repository == Repository::Package);
    let page = page.and_then(|(_, body)| body.as_deref().ok());
    let mut listed = page.map_or_default(listed_in);
    for (version, files) in &downloads {
        if version.repository.kind() == "huggingface"
            && files.iter().all(|download| *download == Download::Whole)
            && (!has_lists || node.lists_files(*version, login(version.repository)).await)
        {
            listed.insert(*version);
        }
    }
    ClientView {
        stable_tags,
        listed,
        downloads: downloads.into_iter().collect(),
        tags: tags.iter().filter_map(tagged).collect(),
        cuts_striped_file,
        serves_namesake: tags.iter().any(|(_, body)| body.as_deref() == Ok(NAMESAKE_BYTES)),
        guest_reads: guest_reads.into_iter().flatten().collect(),
    }
}

/// The view of a client that names a version exactly, and so makes the node fetch no other one.
pub(crate) async fn pinned_view(node: Arc<Node>, version: Version) -> ClientView {
    let repository = version.repository;
    let login = (repository == Repository::Gated).then_some(OPERATOR_LOGIN);
    let mut view = ClientView::default();
    if repository == Repository::Package {
        let page = node.download(repository, &repository.tag_path(), login).await;
        view.listed = listed_in(&page.unwrap_or_default());
    } else if repository != Repository::Image && node.lists_files(version, login).await {
        view.listed.insert(version);
    }
    view.downloads.insert(version, download(&node, version, login).await);
    view
}

pub(crate) fn listed_in(page: &[u8]) -> BTreeSet<Version> {
    let page: serde_json::Value = serde_json::from_slice(page).unwrap_or_default();
    let is_listed = |version: &Version| {
        page["versions"][version.revision()]["dist"]["integrity"] == integrity(&version.files()[0])
    };
    Repository::Package.versions().filter(is_listed).collect()
}

async fn download(node: &Node, version: Version, login: Option<&str>) -> Vec<Download> {
    let files = version.files().iter().map(|file| async {
        match node.download(version.repository, &file.path, login).await {
            Ok(body) if body == file.bytes => Download::Whole,
            Ok(_) => Download::WrongBytes,
            Err(status) => Download::Failed(status),
        }
    });
    join_all(files).await
}

async fn operator_view(node: Arc<Node>, versions: BTreeSet<Version>, turn: usize) -> OperatorView {
    let lists =
        join_all(repositories(&versions).into_iter().map(|repository| node.list(repository)));
    let lists: Result<Vec<_>, _> = lists.await.into_iter().collect();
    let rows: Option<BTreeMap<_, _>> =
        lists.ok().map(|lists| lists.into_iter().flatten().collect());
    let kept: Vec<_> = rows.iter().flatten().filter(|(_, row)| row.is_kept).collect();
    let mut export = None;
    let mut exports_wrong_bytes = false;
    if let Some((version, _)) = kept.get(turn % kept.len().max(1)) {
        let bundle = node.export(version.name(), BTreeSet::new()).await;
        exports_wrong_bytes = bundle
            .iter()
            .flat_map(|bundle| blobs_in(&bundle.bytes))
            .any(|(digest, bytes)| sha256(&bytes) != digest);
        export = Some((**version, bundle.map(drop).map_err(|error| error.to_string())));
    }
    OperatorView { rows, export, exports_wrong_bytes, health: node.health() }
}
