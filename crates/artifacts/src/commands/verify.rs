//! `verify`: checks each replica of the selected artifacts, repairs damage where possible, and checks the repairs. It does not change the
//! ledger.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use straightway_ledger::File;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::RecordKind;
use straightway_proxy::keep::{Completeness, KeepablePath};
use straightway_proxy::key::ResponseKey;

use super::verify_report::{
    CheckState, LedgerFinding, StemHistory, VerifiedArtifact, VerifiedFile, VerifyReport,
};
use crate::error::KeepError;
use crate::fault::KeepFault;
use crate::keep::{KeepStatus, Keeps, KeptVersions, MemberCaches, Refetcher, ReplicaChecker};
use crate::ledger::{LEDGER_STEM, SiteLedger};
use crate::proxy_slot::ProxySlot;
use crate::search::{Finder, no_match_text};
use crate::stored::{Artifact, ArtifactFile, MissingMember, MissingReason};

/// Maximum number of files that a single node verifies concurrently. Each takes about 5 MiB of buffers.
const MAX_CONCURRENT_CHECKS: usize = 16;
/// The number of versions that are requested as by a client within the timeout of one inventory scan.
const TRIALS_PER_SCAN: usize = 1000;

/// The progress of `verify` in bytes, counting each file once regardless of its replicas. The total grows if files have to be checked
/// again.
#[derive(Debug, Default)]
pub struct VerifyProgress {
    /// The bytes that have been checked.
    pub done_bytes: AtomicU64,
    /// The bytes to check in total.
    pub total_bytes: AtomicU64,
}

/// A `verify` command that has selected its artifacts and is ready to run.
#[derive(Debug)]
pub struct Verification {
    verifier: Arc<Verifier>,
    names: Vec<String>,
    kept_versions: KeptVersions,
    /// The versions to verify, as they were before the checks.
    selected_versions: Versions,
    histories: HashMap<String, StemHistory>,
}

/// Artifacts, keyed by `(versioned name, mirror name)`.
type Versions = BTreeMap<(String, Arc<str>), Artifact>;

/// Runs `verify`.
#[derive(Debug)]
pub struct Verifier {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    members: Arc<MemberCaches>,
    status: Arc<KeepStatus>,
    checker: Arc<ReplicaChecker>,
    refetcher: Arc<Refetcher>,
    finder: Arc<Finder>,
}

impl Verifier {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            members: keeps.members.clone(),
            status: keeps.status.clone(),
            checker: keeps.checker.clone(),
            refetcher: keeps.refetcher.clone(),
            finder: finder.clone(),
        }
    }

    /// Prepares the verification of all stored versions that match these names or name prefixes.
    ///
    /// # Errors
    /// A name is malformed or matches nothing, or this member is not in touch with a majority.
    #[inline(never)]
    pub fn prepare_verification(
        self: &Arc<Self>,
        names: Vec<String>,
    ) -> BoxFuture<'_, Result<Verification, KeepError>> {
        Box::pin(async move {
            if names.is_empty() {
                return Err(KeepError::Invalid("names is empty; give at least one".to_owned()));
            }
            self.ledger.require_current().await?;
            self.members.detect_unreachable().await;
            self.members.wait_for_writes().await;
            let mut selected_versions = Versions::new();
            for input in &names {
                let name = self.finder.parse_required_name(input, true)?;
                let (matches, missing_members) = self.finder.select(input, |_| true).await?;
                if matches.is_empty() && !name.repository.is_empty() {
                    return Err(match missing_members.first() {
                        Some(MissingMember { id, .. }) => KeepError::MemberUnreachable(format!(
                            "no member that answers has {name}; try again when member {id} is back"
                        )),
                        None => KeepError::NotFound(no_match_text(&name)),
                    });
                }
                add_versions(&mut selected_versions, matches);
            }
            Ok(Verification {
                verifier: self.clone(),
                names,
                kept_versions: self.status.versions(),
                selected_versions,
                histories: HashMap::new(),
            })
        })
    }
}

impl Verification {
    /// Verifies and repairs the selected artifacts. Takes as long as it takes to read and hash all replicas.
    ///
    /// # Errors
    /// The caches cannot be listed after the checks.
    ///
    /// # Cancel safety
    /// If the future is dropped, background repair restores the kept files that were already discarded as damaged.
    #[inline(never)]
    pub fn run(
        mut self,
        progress: &VerifyProgress,
    ) -> BoxFuture<'_, Result<VerifyReport, KeepError>> {
        Box::pin(async move {
            let ledger_check = Box::pin(self.verifier.checker.read_back_now(LEDGER_STEM)).await;
            let ledger = LedgerFinding::of(&ledger_check, self.verifier.ledger.is_lost());
            self.check(self.due_stems(&self.selected_versions), progress).await;
            Box::pin(self.repair()).await;
            // List the versions again, because a repaired file list may reveal more files to check.
            let (mut current_versions, mut missing_members) = self.list().await?;
            let due_stems = self.due_stems(&current_versions);
            if !due_stems.is_empty() {
                self.check(due_stems, progress).await;
                (current_versions, missing_members) = self.list().await?;
            }
            let current_versions = self.try_as_client(current_versions).await?;
            let judge = |(id, before)| {
                self.artifact_report(before, current_versions.get(id), !missing_members.is_empty())
            };
            let mut artifacts: Vec<_> = self.selected_versions.iter().map(judge).collect();
            self.report_unrouted(&mut artifacts);
            let is_sound = artifacts.iter().all(|artifact| artifact.state.is_intact())
                && ledger.as_ref().is_none_or(|ledger| ledger.state.is_intact());
            Ok(VerifyReport { sound: is_sound, artifacts, missing_members, ledger })
        })
    }

    /// Lists the selected versions again to get their current state. Also returns the members that did not respond.
    async fn list(&self) -> Result<(Versions, Vec<MissingMember>), KeepError> {
        let mut current_versions = Versions::new();
        let mut missing_members = BTreeMap::new();
        for input in &self.names {
            let (matches, missing) = self.verifier.finder.select(input, |_| true).await?;
            add_versions(&mut current_versions, matches);
            missing_members.extend(missing.into_iter().map(|member| (member.id, member)));
        }
        current_versions.retain(|id, _| self.selected_versions.contains_key(id));
        Ok((current_versions, missing_members.into_values().collect()))
    }

    async fn try_as_client(&self, versions: Versions) -> Result<Versions, KeepError> {
        let mut untried = versions.into_iter().peekable();
        let mut tried = Versions::new();
        while untried.peek().is_some() {
            let mut batch: Vec<_> = untried.by_ref().take(TRIALS_PER_SCAN).collect();
            let trials = self.verifier.finder.with_inventory(move |inventory| {
                for (_, artifact) in &mut batch {
                    inventory.try_as_client(artifact);
                }
                Ok(batch)
            });
            tried.extend(trials.await?.0);
        }
        // A member that is cut off finds no fault.
        self.verifier.ledger.require_current().await?;
        Ok(tried)
    }

    /// Names the cause for the kept versions whose route is gone, and adds those below the given prefixes that no mirror lists.
    fn report_unrouted(&self, reports: &mut Vec<VerifiedArtifact>) {
        let losses = self.verifier.status.losses().into_iter();
        let mut names: BTreeSet<_> =
            losses.filter(|loss| loss.is_unrouted).map(|loss| loss.name).collect();
        let advice = || Some(KeepFault::Unrouted.to_string());
        for report in &mut *reports {
            if names.remove(&report.name) && report.state == CheckState::Missing {
                report.advice = advice();
            }
        }
        names.retain(|name| {
            let mut prefixes = self.names.iter().filter(|input| input.ends_with([':', '/', '-']));
            prefixes.any(|prefix| name.starts_with(prefix))
        });
        reports.extend(names.into_iter().map(|name| VerifiedArtifact {
            name,
            state: CheckState::Missing,
            advice: advice(),
            files: Vec::new(),
        }));
    }

    /// Returns the stems (key prefixes) in `versions` that have not passed a check yet, each with its size in bytes.
    fn due_stems(&self, versions: &Versions) -> BTreeMap<String, u64> {
        let stems = versions.values().flat_map(|artifact| self.stems_of(artifact));
        stems.filter(|(stem, _)| !self.is_clean(stem)).collect()
    }

    fn is_clean(&self, stem: &str) -> bool {
        self.histories.get(stem).is_some_and(|history| history.last.is_clean())
    }

    /// Returns the stems (key prefixes) to verify for a version, each with its size in bytes. Includes kept files that were stored once and
    /// are now missing.
    fn stems_of(&self, artifact: &Artifact) -> BTreeMap<String, u64> {
        let mut stems = BTreeMap::new();
        for File { key, blob, stored, .. } in
            self.kept_versions.files(artifact).into_iter().flat_map(|(_, files)| files)
        {
            let file_stems =
                [blob.filter(|_| stored.blob), (stored.name || stored.body).then_some(key)];
            stems.extend(file_stems.into_iter().flatten().map(|stem| (stem.to_string(), 0)));
        }
        for (key, bytes) in artifact.objects() {
            let max_bytes =
                stems.entry(ResponseKey::parse(key).kept_stem().to_owned()).or_default();
            *max_bytes = bytes.max(*max_bytes);
        }
        stems
    }

    async fn check(&mut self, stems: BTreeMap<String, u64>, progress: &VerifyProgress) {
        let checker = &self.verifier.checker;
        progress.total_bytes.fetch_add(stems.values().sum(), Ordering::Relaxed);
        let checks = stream::iter(stems).map(|(stem, len)| async move {
            let counted_bytes = AtomicU64::new(0);
            let report_progress = |bytes: u64| {
                let previous_bytes = counted_bytes.fetch_max(bytes.min(len), Ordering::Relaxed);
                progress
                    .done_bytes
                    .fetch_add(bytes.min(len).saturating_sub(previous_bytes), Ordering::Relaxed);
            };
            let check = Box::pin(checker.verify(&stem, len, &report_progress)).await;
            report_progress(len);
            (stem, check)
        });
        let concurrency = if self.verifier.ledger.cluster().is_some() {
            ReplicaChecker::CLUSTER_CONCURRENT_CHECKS
        } else {
            // With more files than cores, a batch is ready whenever a core has hashed the previous one.
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            (cores + 3).min(MAX_CONCURRENT_CHECKS)
        };
        let mut checks = checks.buffer_unordered(concurrency);
        while let Some((stem, last)) = checks.next().await {
            let first =
                self.histories.remove(&stem).map_or_else(|| last.clone(), |history| history.first);
            self.histories.insert(stem, StemHistory { first, last });
        }
    }

    async fn repair(&self) {
        let mut files_by_keep = BTreeMap::<_, Vec<_>>::new();
        let mut needs_repair = false;
        for artifact in self.selected_versions.values() {
            if !self.stems_of(artifact).keys().all(|stem| self.is_clean(stem)) {
                needs_repair = true;
                self.refetch_unkept(artifact).await;
                for (name, files) in self.kept_versions.files(artifact) {
                    files_by_keep.entry(name).or_default().extend(files);
                }
            }
        }
        if needs_repair {
            self.verifier.refetcher.repair(&files_by_keep).await;
        }
    }

    /// Downloads the artifact's damaged files again. Files that are protected from eviction are skipped, because they are repaired
    /// separately. Missing files are skipped too, because clients may never have requested them.
    async fn refetch_unkept(&self, artifact: &Artifact) {
        let Some(proxy) = self.verifier.proxy.get() else { return };
        let files = artifact.files.iter().filter_map(|file| Some((file.stem()?, &file.path)));
        let documents = artifact
            .documents
            .iter()
            .map(|document| (ResponseKey::parse(&document.key).kept_stem(), &document.path));
        for (stem, path) in documents.chain(files).collect::<Vec<_>>() {
            if !self.verifier.ledger.responses.is_kept_anywhere(stem)
                && self
                    .histories
                    .get(stem)
                    .is_some_and(|history| !history.first.damaged_members.is_empty())
                && let Some(keepable_path) = KeepablePath::relative_to(&artifact.route, path)
                && let Err(error) = keepable_path.refetch(proxy, Completeness::Body, None).await
            {
                tracing::debug!(%error, "a damaged file cannot be fetched again");
            }
        }
    }

    fn history_of(&self, file: &ArtifactFile) -> Option<&StemHistory> {
        self.histories.get(file.stem()?)
    }

    /// Whether `verify` must report a failure if files of this version are missing after the checks. True if the version was complete
    /// before, is protected from eviction, or is recorded in the ledger. Also true if the user gave its full repository name. Other
    /// versions may lack files, because clients often pull only some.
    fn must_be_complete(&self, artifact: &Artifact) -> bool {
        let mut exact_names =
            self.names.iter().filter_map(|input| input.parse::<ArtifactName>().ok());
        artifact.is_complete()
            || !artifact.records.is_empty()
            || self.kept_versions.until_ms(artifact).is_some()
            || exact_names.any(|name| {
                name.kind == artifact.name.kind && name.selects(&artifact.name.repository)
            })
    }

    /// Builds the report for one version from its state `before` and `after` the checks. `after` is `None` if nothing of the version is
    /// left. `lacks_member` says that a cluster member did not respond.
    fn artifact_report(
        &self,
        before: &Artifact,
        after: Option<&Artifact>,
        lacks_member: bool,
    ) -> VerifiedArtifact {
        let stems: BTreeMap<_, _> = after
            .into_iter()
            .chain([before])
            .flat_map(|artifact| self.stems_of(artifact))
            .collect();
        let histories = || stems.keys().filter_map(|stem| self.histories.get(stem));
        let files = self.file_reports(before, after);
        let presence = if self.must_be_complete(before) {
            CheckState::from_presence(
                before.is_complete(),
                after.is_some_and(Artifact::is_complete),
            )
        } else {
            CheckState::Sound
        };
        let states = histories().map(StemHistory::state).chain(files.iter().map(|file| file.state));
        let state = states.fold(presence, Ord::max);
        let name = before.versioned_name().to_string();
        let failure = histories().find_map(|history| history.last.failures.first_key_value());
        let fault = after.and_then(|after| after.fault.as_ref());
        let needs_import = before.route.settings.offline || before.is_own();
        let has_lost_files = after.is_some_and(|after| after.lost_file_count() > 0);
        let remedy = if needs_import && has_lost_files && state == CheckState::Missing {
            "import it again with --repair".to_owned()
        } else if needs_import {
            "import it again".to_owned()
        } else {
            format!("run straightway warm {}", RecordKind::warm_argument(&name))
        };
        let member_advice =
            if lacks_member { "bring all members back and repeat the command, or " } else { "" };
        let advice = match (state, failure) {
            (CheckState::Sound | CheckState::Mended, _) => None,
            (CheckState::Unchecked, Some((0, reason))) => {
                Some(format!("the check has failed: {reason}"))
            }
            (CheckState::Unchecked, Some((id, reason))) => {
                Some(format!("the check has failed on member {id}: {reason}"))
            }
            (CheckState::Unchecked, None) => {
                Some("it has changed meanwhile; repeat the command".to_owned())
            }
            (CheckState::Degraded, _) => {
                Some(format!("a replica could not be made again; check the disks, and {remedy}"))
            }
            (CheckState::Damaged, _) => Some(format!(
                "a file has wrong bytes; {member_advice}remove it with rm and {remedy}"
            )),
            (CheckState::Missing, _) if fault.is_some() => fault.map(ToString::to_string),
            (CheckState::Missing, _) => {
                Some(format!("a part of it is missing; {member_advice}{remedy}"))
            }
        };
        VerifiedArtifact { name, state, advice, files }
    }

    fn file_reports(&self, before: &Artifact, after: Option<&Artifact>) -> Vec<VerifiedFile> {
        let earlier: HashMap<_, _> = before.files.iter().map(|file| (&file.name, file)).collect();
        let current_files = after.map_or_default(|after| &after.files[..]);
        let listed_names: HashSet<_> = current_files.iter().map(|file| &file.name).collect();
        // Include the files that are no longer listed. If a package is not kept, a dropped file vanishes from its listing instead of
        // showing as missing.
        let vanished_files = before.files.iter().filter(|file| !listed_names.contains(&file.name));
        let must_be_complete = self.must_be_complete(before);
        let was_stored = |file: &ArtifactFile| {
            earlier.get(&file.name).is_some_and(|file| file.missing.is_none())
        };
        let reported_files = current_files.iter().chain(vanished_files).filter(|file| {
            was_stored(file) || must_be_complete && file.missing != Some(MissingReason::NotChosen)
        });
        let judge = |file: &ArtifactFile| {
            let earlier = earlier.get(&file.name).copied().unwrap_or(file);
            let is_complete = file.missing.is_none() && listed_names.contains(&file.name);
            let history = self.history_of(file).or(self.history_of(earlier));
            let default_state =
                if file.stored_bytes == 0 { CheckState::Sound } else { CheckState::Unchecked };
            VerifiedFile {
                name: file.name.clone(),
                bytes: file.len,
                digest: file.digest.as_ref().or(earlier.digest.as_ref()).map(ToString::to_string),
                state: CheckState::from_presence(earlier.missing.is_none(), is_complete)
                    .max(history.map_or(default_state, StemHistory::state)),
                damaged_on: history.map_or_default(|history| {
                    &history.first.damaged_members | &history.last.damaged_members
                }),
            }
        };
        reported_files.map(judge).collect()
    }
}

/// Adds `artifacts` to `versions`, with one entry per version. An image version appears in `artifacts` once for each of its tags. Among
/// such duplicates, an incomplete entry replaces a complete one.
fn add_versions(versions: &mut Versions, artifacts: Vec<Artifact>) {
    for artifact in artifacts {
        let id = (artifact.versioned_name().to_string(), artifact.route.name().clone());
        if versions.get(&id).is_none_or(Artifact::is_complete) {
            versions.insert(id, artifact);
        }
    }
}
