//! Evaluates the node's health as one status with a list of reasons, for `/api/stats`, `/metrics`, `stat` and the dashboard.
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use straightway_artifacts::keep::messages::{KeepLoss, ReplicaShortage};
use straightway_artifacts::{DAMAGED_LEDGER, KeepFault, UnexpectedLedger};
use straightway_cache::{CacheStats, DiskReport};
use straightway_cluster::Metrics;
use straightway_mirrors::record::RecordKind;
use straightway_proxy::{OriginFault, OriginStats, Outage};

use super::cache_watch::{STALLED_MESSAGE, loss_message};
use super::data_folder;
use super::publishing::PublishingRoom;
use crate::config::units::human_duration;
use crate::shown::count_with_noun;
use crate::state::CacheProblemCounts;

/// Maximum number of keeps (sets of files protected from eviction) whose lost files are reported individually.
const MAX_LISTED_LOSSES: usize = 100;
/// Maximum number of keeps (sets of files protected from eviction) listed in one message about missing replicas.
const MAX_LISTED_SHORTAGES: usize = 10;

/// A node's overall health. The discriminants are the values of the health metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HealthStatus {
    Ok = 0,
    /// Clients are served, but something needs attention.
    Degraded = 1,
    /// Requests fail, or the node is not ready.
    Failing = 2,
}

/// The part of the node that a health reason is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReasonKind {
    Draining,
    Disk,
    Leader,
    Lease,
    Origin,
    Member,
    Index,
    Keep,
    Replicas,
    Quota,
    Credentials,
    Ledger,
    Room,
    Spool,
    Rules,
}

/// One reason why a node is degraded or failing.
#[derive(Debug)]
pub(crate) struct HealthReason {
    status: HealthStatus,
    pub(crate) kind: ReasonKind,
    /// The affected origin address, member ID, path, or name of a keep (a set of files protected from eviction). Empty if the whole node is
    /// affected.
    subject: String,
    /// A message for the operator that describes the problem and its remedy.
    text: String,
}

/// A node's health, as a list of problems. The list is empty for a healthy node.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The node's problems, the most severe first.
    pub(crate) reasons: Vec<HealthReason>,
}

/// The inputs from which a node's health is judged.
#[derive(Debug, Clone, Copy)]
pub(super) struct HealthInputs<'a> {
    pub(super) is_draining: bool,
    pub(super) unexpected_ledger: Option<UnexpectedLedger>,
    pub(super) disks: &'a [DiskReport],
    /// The path of a member's data folder, if it is full or nearly so.
    pub(super) full_data_folder: Option<&'a Path>,
    pub(super) publishing: &'a PublishingRoom,
    pub(super) error_counts: CacheProblemCounts,
    /// Whether the node may have missed purges. If so, its cached responses or its list of artifacts protected from eviction may still
    /// include purged content.
    pub(super) is_in_doubt: bool,
    pub(super) losses: &'a [KeepLoss],
    pub(super) shortages: &'a [(String, ReplicaShortage)],
    pub(super) origins: &'a [OriginStats],
    /// A variable such as `HTTPS_PROXY` that is set, although no route has an outgoing proxy.
    pub(super) ignored_proxy_variable: Option<&'static str>,
    /// What keeps the rules of a route from working, after the name of that route.
    pub(super) rule_gaps: &'a [(String, String)],
    pub(super) cluster: Option<&'a ClusterHealthInputs>,
}

/// The cluster state, as seen by this member, that the health check uses.
#[derive(Debug)]
pub(super) struct ClusterHealthInputs {
    has_leader: bool,
    has_lease: bool,
    /// The IDs of the members that do not respond.
    unresponsive_members: Vec<u64>,
}

impl From<&Metrics> for ClusterHealthInputs {
    fn from(metrics: &Metrics) -> Self {
        let unresponsive_members =
            metrics.peers.iter().filter(|peer| !peer.healthy).map(|peer| peer.id).collect();
        Self { has_leader: metrics.has_leader, has_lease: metrics.lease_held, unresponsive_members }
    }
}

impl HealthStatus {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }
}

impl ReasonKind {
    /// All kinds, with their names.
    pub(crate) const ALL: [(Self, &str); 15] = [
        (Self::Draining, "draining"),
        (Self::Disk, "disk"),
        (Self::Leader, "leader"),
        (Self::Lease, "lease"),
        (Self::Origin, "origin"),
        (Self::Member, "member"),
        (Self::Index, "index"),
        (Self::Keep, "keep"),
        (Self::Replicas, "replicas"),
        (Self::Quota, "quota"),
        (Self::Credentials, "credentials"),
        (Self::Ledger, "ledger"),
        (Self::Room, "room"),
        (Self::Spool, "spool"),
        (Self::Rules, "rules"),
    ];
}

impl Health {
    /// Evaluates a node's health from `signs`.
    pub(super) fn evaluate(signs: HealthInputs<'_>) -> Self {
        let mut health = Self::default();
        if signs.is_draining {
            let text = "the node is shutting down, and takes no new connections; send clients to another one";
            health.add(HealthStatus::Failing, ReasonKind::Draining, "", text);
        }
        if let Some(finding) = signs.unexpected_ledger {
            health.add(HealthStatus::Degraded, ReasonKind::Ledger, "", &finding.to_string());
        }
        health.check_cache(signs);
        if let Some(folder) = signs.full_data_folder {
            let path = folder.to_string_lossy();
            health.add(HealthStatus::Degraded, ReasonKind::Disk, &path, data_folder::FULL_MESSAGE);
        }
        health.check_keeps(signs.losses);
        let PublishingRoom { keeps, spool } = signs.publishing;
        for (kind, warning) in [(ReasonKind::Room, keeps), (ReasonKind::Spool, spool)] {
            // Even a full node serves all its clients, so it must not look as if it should be replaced.
            if let Some(warning) = warning {
                health.add(HealthStatus::Degraded, kind, "", &warning.text);
            }
        }
        if let Some(cluster) = signs.cluster {
            health.check_cluster(cluster);
            if signs.is_in_doubt {
                let text = "this member may have missed purges, and serves no stored response until it has read the cluster's ledger; \
                            if that lasts, start the other members";
                health.add(HealthStatus::Degraded, ReasonKind::Lease, "", text);
            }
        }
        health.check_replicas(signs.shortages);
        for stats in signs.origins {
            health.check_account(stats);
            if let Some(outage) = stats.outage {
                let status =
                    if outage.stops_route { HealthStatus::Failing } else { HealthStatus::Degraded };
                health.add(
                    status,
                    ReasonKind::Origin,
                    &stats.origin,
                    &describe_outage(&stats.origin, outage, signs.ignored_proxy_variable),
                );
            }
        }
        for (route, text) in signs.rule_gaps {
            health.add(HealthStatus::Degraded, ReasonKind::Rules, route, text);
        }
        health.reasons.sort_by_key(|reason| std::cmp::Reverse(reason.status));
        health
    }

    /// Adds that the `members` have other rules for `route` than this one. Only asking them shows that.
    pub(super) fn add_other_rules(&mut self, route: &str, members: &[u64]) {
        let noun = if members.len() == 1 { "member" } else { "members" };
        let ids = members.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let text = format!(
            "the rules for {route} differ at {noun} {ids}, so what a client gets depends on whom it asks; give all members the same \
             rules and deny_file, and reload each"
        );
        self.add(HealthStatus::Degraded, ReasonKind::Rules, route, &text);
    }

    /// Returns the overall status, which is determined by the most severe problem.
    pub(crate) fn status(&self) -> HealthStatus {
        self.reasons.first().map_or(HealthStatus::Ok, |reason| reason.status)
    }

    /// Builds the `health` section of `/api/stats`.
    pub(super) fn to_json(&self) -> Value {
        let reasons = self.reasons.iter().map(|HealthReason { status, kind, subject, text }| {
            let kind =
                ReasonKind::ALL.iter().find(|(listed, _)| listed == kind).map(|(_, name)| name);
            json!({ "status": status.name(), "kind": kind, "subject": subject, "text": text })
        });
        json!({ "status": self.status().name(), "reasons": reasons.collect::<Value>() })
    }

    fn add(&mut self, status: HealthStatus, kind: ReasonKind, subject: &str, text: &str) {
        self.reasons.push(HealthReason {
            status,
            kind,
            subject: subject.into(),
            text: text.into(),
        });
    }

    fn check_cache(&mut self, signs: HealthInputs<'_>) {
        // Losing one of several disks only degrades the node, because the objects on the other disks remain available.
        let loss_status =
            if signs.disks.len() > 1 { HealthStatus::Degraded } else { HealthStatus::Failing };
        for disk in signs.disks {
            let path = &disk.path.to_string_lossy();
            if disk.is_stalled {
                self.add(HealthStatus::Failing, ReasonKind::Disk, path, STALLED_MESSAGE);
            }
            if let Some(text) = loss_message(disk.presence) {
                self.add(loss_status, ReasonKind::Disk, path, text);
            }
            if let Some(fault) = &disk.fault {
                let text = format!(
                    "the node goes on without the disk {path} and its objects ({fault}); repair or replace it and restart \
                     the node, or leave it out of --cache"
                );
                self.add(loss_status, ReasonKind::Disk, path, &text);
            }
        }
        // `signs.error_counts` sums the counters of all disks, so each health reason names the disk with the highest count.
        let worst_disk = |count: fn(&CacheStats) -> u64| {
            let worst_disk =
                signs.disks.iter().max_by_key(|disk| (count(&disk.stats), disk.fault.is_some()));
            worst_disk.map_or_default(|disk| disk.path.to_string_lossy())
        };
        let CacheProblemCounts { io_errors, checksum_failures: damaged, index_evictions } =
            signs.error_counts;
        let advice = "check the device and the kernel's log";
        if io_errors > 0 {
            let failed_operations = if io_errors == 1 {
                "1 read or write".to_owned()
            } else {
                format!("{io_errors} reads or writes")
            };
            let text = format!("{failed_operations} of the cache file failed recently; {advice}");
            self.add(
                HealthStatus::Degraded,
                ReasonKind::Disk,
                &worst_disk(|stats| stats.io_errors),
                &text,
            );
        }
        if damaged > 0 {
            let objects = count_with_noun(damaged, "damaged object");
            let text = format!("the node recently dropped {objects} from the cache file; {advice}");
            self.add(
                HealthStatus::Degraded,
                ReasonKind::Disk,
                &worst_disk(|stats| stats.checksum_failures),
                &text,
            );
        }
        if index_evictions > 0 {
            let text = format!(
                "the index is full, so the node recently evicted {} regardless of free space; raise --index-memory, or add a \
                 further cache file",
                count_with_noun(index_evictions, "object")
            );
            self.add(
                HealthStatus::Degraded,
                ReasonKind::Index,
                &worst_disk(|stats| stats.index_evictions),
                &text,
            );
        }
    }

    fn check_account(&mut self, stats: &OriginStats) {
        let origin = &stats.origin;
        if stats.quota_wait_secs > 0 {
            let wait = human_duration(Duration::from_secs(stats.quota_wait_secs));
            let text = format!(
                "a quota at the origin {origin} is used up, or its rest is left to clients, so warm and repairs wait for {wait}; \
                 if that recurs, use a login with a larger quota"
            );
            self.add(HealthStatus::Degraded, ReasonKind::Quota, origin, &text);
        }
        if stats.refuses_credentials {
            let text = format!(
                "the origin {origin} refuses the credentials_file of its route; put a valid login into the file, and reload"
            );
            self.add(HealthStatus::Degraded, ReasonKind::Credentials, origin, &text);
        }
    }

    fn check_keeps(&mut self, losses: &[KeepLoss]) {
        for KeepLoss { name, files, is_unrouted, fault, .. } in
            losses.iter().take(MAX_LISTED_LOSSES)
        {
            let text = if name == DAMAGED_LEDGER {
                straightway_artifacts::LOST_LEDGER_ADVICE.to_owned()
            } else if let Some(fault) = fault {
                format!("{name} is kept, but {fault}")
            } else if *is_unrouted {
                format!("{name} is kept, but {}", KeepFault::Unrouted)
            } else {
                let files = count_with_noun(files, "kept file");
                let has_bundles =
                    name.split_once(':').is_some_and(|(kind, _)| RecordKind::of(kind).is_some());
                let repair = if has_bundles {
                    "run straightway import --repair with its bundle or folder, "
                } else {
                    ""
                };
                format!(
                    "{name} has lost {files}; bring back a disk or member that is away, {repair}or warm it again"
                )
            };
            self.add(HealthStatus::Degraded, ReasonKind::Keep, name, &text);
        }
        if let Some(omitted_count @ 1..) = losses.len().checked_sub(MAX_LISTED_LOSSES) {
            let text = format!(
                "clients do not get {} either; straightway ls KIND: shows them",
                count_with_noun(omitted_count, "further keep")
            );
            self.add(HealthStatus::Degraded, ReasonKind::Keep, "", &text);
        }
    }

    /// Reports keeps (sets of files protected from eviction) that have too few replicas. One absent member affects nearly all keeps, so
    /// they are grouped into at most two reports: one for lack of space, and one for other causes.
    fn check_replicas(&mut self, shortages: &[(String, ReplicaShortage)]) {
        for lacks_room in [true, false] {
            let mut affected_keeps: Vec<_> = shortages
                .iter()
                .filter(|(_, shortage)| shortage.lacks_room == lacks_room)
                .collect();
            affected_keeps.sort_by_key(|(_, shortage)| shortage.replicas);
            let Some((subject, worst_shortage)) = affected_keeps.first() else { continue };
            let listed_keeps = affected_keeps.iter().take(MAX_LISTED_SHORTAGES);
            let mut parts: Vec<_> =
                listed_keeps.map(|(name, shortage)| format!("{name} has {shortage}")).collect();
            if let omitted_count @ 1.. = affected_keeps.len() - parts.len() {
                parts.push(format!(
                    "and replicas of {} are missing",
                    count_with_noun(omitted_count, "further keep")
                ));
            }
            let text =
                format!("the keep {}, because {}", parts.join(", "), worst_shortage.advice());
            self.add(HealthStatus::Degraded, ReasonKind::Replicas, subject, &text);
        }
    }

    fn check_cluster(&mut self, cluster: &ClusterHealthInputs) {
        if !cluster.has_leader {
            let text = "this member knows of no leader, so stores and purges fail; start a majority of the voters, and check the \
                        network between them";
            self.add(HealthStatus::Failing, ReasonKind::Leader, "", text);
        }
        if !cluster.has_lease {
            let text = "this member holds no serve lease, so it must ask a majority for each request; check its connection to the \
                        leader with straightway cluster status";
            self.add(HealthStatus::Failing, ReasonKind::Lease, "", text);
        }
        for id in &cluster.unresponsive_members {
            let text = format!(
                "member {id} does not answer; start it or check the network, or give it up with straightway cluster remove {id}"
            );
            self.add(HealthStatus::Degraded, ReasonKind::Member, &id.to_string(), &text);
        }
    }
}

fn describe_outage(
    origin: &str,
    Outage { fault, requests, age, is_mirrored, .. }: Outage,
    ignored_proxy_variable: Option<&str>,
) -> String {
    let is_folder = origin.starts_with('/');
    let (problem, advice) = match fault {
        _ if is_folder => ("cannot be read", "check that the folder is mounted and readable"),
        OriginFault::Unreachable => {
            ("cannot be reached", "check that it runs, and its address and certificate")
        }
        OriginFault::TimedOut => {
            ("does not answer in time", "check its load, or raise the route's timeouts")
        }
        OriginFault::Broken => ("sends broken responses", "check its log, and the network to it"),
        OriginFault::Status => ("answers with 5xx", "check its log"),
    };
    let may_be_blocked =
        !is_folder && matches!(fault, OriginFault::Unreachable | OriginFault::TimedOut);
    let advice = match ignored_proxy_variable {
        Some(variable) if may_be_blocked => format!(
            "the node ignores {variable}, so if that is the way to the origin, put its value into the setting proxy; otherwise {advice}"
        ),
        _ if is_mirrored => {
            format!("its mirror serves what is stored, so if the service is yours, {advice}")
        }
        _ => advice.to_owned(),
    };
    let failed_requests =
        if requests == 1 { "request".to_owned() } else { format!("{requests} requests") };
    let age = human_duration(Duration::from_secs(age.as_secs().max(1)));
    format!(
        "the origin {origin} {problem} (the last {failed_requests} failed, {age} ago); {advice}"
    )
}

#[cfg(test)]
mod tests {
    use straightway_cache::Presence;

    use super::*;

    fn disk(path: &str, change: fn(&mut DiskReport)) -> DiskReport {
        let mut disk = DiskReport {
            path: path.into(),
            fault: None,
            presence: Presence::InPlace,
            is_stalled: false,
            stats: CacheStats::default(),
        };
        change(&mut disk);
        disk
    }

    fn origin(stops_route: bool) -> [OriginStats; 2] {
        let outage = Some(Outage {
            fault: OriginFault::Status,
            requests: 3,
            age: Duration::from_secs(9),
            stops_route,
            is_mirrored: false,
        });
        let failing =
            OriginStats { origin: "http://a:80".into(), outage, ..OriginStats::default() };
        [OriginStats::default(), failing]
    }

    #[test]
    fn each_sign_has_its_reason_and_the_worst_one_decides() {
        let none = CacheProblemCounts::default();
        let sound = [disk("file", |_| {})];
        let stalled = [disk("file", |report| report.is_stalled = true)];
        let missing = [disk("file", |report| report.presence = Presence::Missing)];
        let several =
            [missing[0].clone(), disk("other", |report| report.fault = Some("gone".into()))];
        let well = HealthInputs {
            is_draining: false,
            unexpected_ledger: None,
            disks: &sound,
            full_data_folder: None,
            publishing: &PublishingRoom::default(),
            error_counts: none,
            losses: &[],
            shortages: &[],
            is_in_doubt: false,
            origins: &[],
            ignored_proxy_variable: None,
            rule_gaps: &[],
            cluster: None,
        };
        let cluster = |has_leader, has_lease, silent| ClusterHealthInputs {
            has_leader,
            has_lease,
            unresponsive_members: silent,
        };
        let whole = cluster(true, true, vec![]);
        let short = cluster(true, true, vec![3]);
        let alone = cluster(false, false, vec![2]);
        let behind = cluster(true, false, vec![]);
        let spared = origin(false);
        let needed = origin(true);
        let index = CacheProblemCounts { index_evictions: 5, ..none };
        let shortages =
            [("a", 2, false), ("b", 1, false), ("c", 2, true)].map(|(name, count, is_full)| {
                let shortage = json!({ "replicas": count, "wanted": 3, "lacks_room": is_full });
                (name.to_owned(), serde_json::from_value(shortage).expect("a shortage"))
            });
        for (signs, expected) in [
            (well, "ok"),
            (HealthInputs { full_data_folder: Some(Path::new("d")), ..well }, "degraded disk=d"),
            (HealthInputs { shortages: &shortages, ..well }, "degraded replicas=c replicas=b"),
            (HealthInputs { cluster: Some(&whole), ..well }, "ok"),
            (HealthInputs { is_draining: true, ..well }, "failing draining="),
            (HealthInputs { disks: &stalled, ..well }, "failing disk=file"),
            (HealthInputs { disks: &missing, ..well }, "failing disk=file"),
            (HealthInputs { disks: &several, ..well }, "degraded disk=file disk=other"),
            (
                HealthInputs { error_counts: CacheProblemCounts { io_errors: 1, ..none }, ..well },
                "degraded disk=file",
            ),
            (
                HealthInputs {
                    error_counts: CacheProblemCounts { checksum_failures: 1, ..none },
                    ..well
                },
                "degraded disk=file",
            ),
            (HealthInputs { origins: &spared, ..well }, "degraded origin=http://a:80"),
            (
                HealthInputs { origins: &needed, error_counts: index, ..well },
                "failing origin=http://a:80 index=file",
            ),
            (HealthInputs { cluster: Some(&short), ..well }, "degraded member=3"),
            (HealthInputs { cluster: Some(&behind), ..well }, "failing lease="),
            (HealthInputs { cluster: Some(&alone), ..well }, "failing leader= lease= member=2"),
        ] {
            let health = Health::evaluate(signs).to_json();
            let text = |value: &Value| value.as_str().expect("a text").to_owned();
            let mut found = vec![text(&health["status"])];
            for reason in health["reasons"].as_array().expect("a list") {
                found.push(format!("{}={}", text(&reason["kind"]), text(&reason["subject"])));
                assert!(text(&reason["text"]).contains("; "), "no advice: {reason}");
            }
            assert_eq!(found.join(" "), expected);
        }
    }
}
