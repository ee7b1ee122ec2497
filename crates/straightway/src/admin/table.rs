//! The table of all statistics: name, unit, kind, meaning, and the source of the value.
//!
//! `/metrics`, `/api/stats` and the table in the documentation are generated from it, so they always agree.
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use straightway_buffer::{CopyStats, PoolStats};
use straightway_cache::{CacheInfo, CacheStats, DiskReport, MemoryStats, Presence, ZeroCopyStats};
use straightway_cluster::{Cluster, Metrics, PeerMetrics};
use straightway_codec::optimizer::Plan;
use straightway_codec::{SerializationOptimizer, TypeStats};
use straightway_proxy::members_with_other_rules;

use self::cache::KeepStats;
use super::cache_watch::first_lost_presence;
use super::data_folder;
use super::health::{ClusterHealthInputs, Health, HealthInputs};
use super::publishing::PublishingRoom;
use crate::certificate::ServedCertificate;
use crate::counters::HttpStats;
use crate::feed::FeedStats;
use crate::state::NodeState;

macro_rules! stats {
    ($($kind:ident $name:ident $unit:literal $help:literal $read:expr;)*) => {
        &[$(Stat { name: stringify!($name), unit: $unit, kind: Kind::$kind, help: $help, read: $read }),*]
    };
}

pub(super) mod by_route;
mod cache;
pub(super) mod health;
pub(super) mod routes;
mod stat;

pub use cache::{CACHE, CACHE_FILE, EVICTED, ZERO_COPY};
pub(super) use cache::{KEEP_STATS, MEMORY_STATS, evictions_by_reason};
use routes::RoutingStats;
pub use stat::{Kind, Stat};
use stat::{counts_json, group_json, write_labelled_rows, write_rows};

/// Statistics of one buffer pool, under `pools.NAME` in `/api/stats`. `hit_rate` is added separately.
pub const POOL: &[Stat<PoolStats>] = stats! {
    Counter hits "" "Buffers taken from the pool." |stats| stats.hits;
    Counter misses "" "Buffers that had to be allocated." |stats| stats.misses;
    Counter returns "" "Buffers given back and kept." |stats| stats.returns;
    Counter drops "" "Buffers given back and freed: the pool was full, or they were oversize." |stats| stats.drops;
    Counter allocations "" "Allocations from the heap." |stats| stats.allocations;
    Counter oversize "" "Buffers larger than the largest class." |stats| stats.oversize;
    Gauge outstanding "" "Buffers in use." |stats| stats.outstanding;
    Gauge bytes_held "bytes" "Memory kept for reuse." |stats| stats.bytes_held;
    Gauge high_water_bytes "bytes" "Most memory that existed at once, used or kept." |stats| stats.high_water_bytes;
};

/// Bytes copied in user space, by reason, under `copies` in `/api/stats`.
pub const COPIES: &[Stat<CopyStats>] = stats! {
    Counter ingest "bytes" "Bodies copied into the aligned buffers that go to the device." |stats| stats.ingest;
    Counter small_read "bytes" "Objects copied out of the file." |stats| stats.small_read;
    Counter checksums "bytes" "Checksums copied behind a body." |stats| stats.checksums;
    Counter relocate "bytes" "Objects copied to another place on the device." |stats| stats.relocate;
    Counter encrypt "bytes" "Objects copied into memory that encryption may read." |stats| stats.encrypt;
    Counter cursor "bytes" "Bytes copied into and out of buffers through cursors." |stats| stats.cursor;
    Counter gather "bytes" "Short feed events copied into one buffer, once for all subscribers." |stats| stats.gather;
};

/// Statistics of the data listeners, under `http` in `/api/stats`. The requests by method and status and the latency histogram are added
/// separately.
pub const HTTP: &[Stat<HttpStats>] = stats! {
    Gauge connections_open "" "Connections that are open." HttpStats::connections_open;
    Counter connections_accepted "" "Connections accepted." |stats| stats.connections_accepted;
    Counter cut_idle "" "Connections closed because no request came." |stats| stats.cut_idle;
    Counter cut_header "" "Connections closed because the headers of a request took too long." |stats| stats.cut_header;
    Counter cut_stalled "" "Connections closed because a transfer made no progress." |stats| stats.cut_stalled;
    Counter cut_revoked "" "Connections closed because the cache needed the space of the object, or its bytes were damaged." |stats| stats.cut_revoked;
    Counter aborted_responses "" "Answers that ended before their last byte." |stats| stats.aborted_responses;
    Counter received_bytes "bytes" "Body bytes taken in by PUT." |stats| stats.received_bytes;
    Counter sent_bytes "bytes" "Bytes handed to sockets, headers included." |stats| stats.sent_bytes;
    Counter flattened_bytes "bytes" "Mapped body bytes that were copied behind the headers; must stay 0." |stats| stats.flattened_bytes;
    Counter mapped_bytes_refused "bytes" "Mapped bytes that reached TLS and were refused; must stay 0." |stats| stats.mapped_bytes_refused;
    Counter tls_failures "" "TLS handshakes that failed." |stats| stats.tls_failures;
};

/// Statistics of the data listeners' certificate, under `tls` in `/api/stats`. Absent without a certificate.
pub(super) const TLS_STATS: &[Stat<u64>] = stats! {
    Gauge certificate_expiration_timestamp_seconds "seconds" "Unix time of the earliest expiry in the served certificate chain. Absent without TLS." |expires_s| *expires_s;
};

/// Statistics of the live feed, under `feed` in `/api/stats`.
pub const FEED: &[Stat<FeedStats>] = stats! {
    Gauge subscribers "" "Subscribers." |stats| stats.subscribers;
    Gauge streams "" "Streams of server-sent events." |stats| stats.streams;
    Gauge head "" "The offset that the next event gets." |stats| stats.head;
    Counter events "" "Events published." |stats| stats.events;
    Gauge history_events "" "Events kept for subscribers that resume." |stats| stats.history_events;
    Gauge history_bytes "bytes" "Bytes of those." |stats| stats.history_bytes;
    Counter accepted "" "Subscribers accepted." |stats| stats.accepted;
    Counter refused "" "Subscribers refused because a limit was reached." |stats| stats.refused;
    Counter deliveries "" "Events handed to sockets." |stats| stats.deliveries;
    Counter sent_bytes "bytes" "Bytes of delivered events, frames included." |stats| stats.sent_bytes;
    Counter writes "" "Socket writes that delivered events." |stats| stats.writes;
    Counter gaps "" "Gaps reported to subscribers." |stats| stats.gaps;
    Counter expired "" "Events not sent because their lifetime had ended." |stats| stats.expired;
    Counter overtaken "" "Urgent events that went ahead of others." |stats| stats.overtaken;
    Counter lagging_closed "" "Subscribers disconnected because they fell behind." |stats| stats.lagging_closed;
    Counter violations "" "Subscribers disconnected because they broke the protocol or a limit." |stats| stats.violations;
    Counter silent "" "Subscribers disconnected because they did not answer pings." |stats| stats.silent;
    Counter json_encoded "" "Events encoded as JSON, once for all subscribers." |stats| stats.json_encoded;
    Counter deflated "" "JSON texts compressed for connections with permessage-deflate, once for all subscribers." |stats| stats.deflated;
    Counter zstd_encoded "" "Events compressed with Zstandard, once for all subscribers." |stats| stats.zstd_encoded;
    Counter fallbacks "" "Times that JSON was used in place of rkyv." |stats| stats.fallbacks;
    Counter fallbacks_recovered "" "Peers that went back to rkyv." |stats| stats.fallbacks_recovered;
    Gauge request_watchers "" "Clients that watch requests. The other numbers of the feed leave them out." |stats| stats.request_watchers;
    Counter request_events "" "Requests published for them." |stats| stats.request_events;
};

/// The serialization statistics for one feed message type, and the encoding settings that the optimizer chose for it.
pub type Encoded = (TypeStats, Plan);

/// Encoding statistics of one message type, under `encoding.TYPE` in `/api/stats`.
pub const ENCODING: &[Stat<Encoded>] = stats! {
    Counter count "" "Messages written." |(stats, _)| stats.serialization_count;
    Gauge average_size "bytes" "Mean size of the sampled messages." |(stats, _)| stats.total_size / stats.measured.max(1);
    Gauge average_ns "nanoseconds" "Mean time to write a message." |(stats, _)| u64::try_from(stats.average_time.as_nanos()).unwrap_or(u64::MAX);
    Counter compressed_from "bytes" "Bytes that were compressed." |(stats, _)| stats.compressed_from;
    Counter compressed_to "bytes" "Bytes after compression." |(stats, _)| stats.compressed_to;
    Counter reused "" "Messages whose cached encoding was reused." |(stats, _)| stats.reused;
    Gauge plan_reserve "bytes" "Buffer space reserved for each message; 0: the default." |(_, p)| u64::from(p.reserve);
    Gauge plan_pool "" "Whether buffers come from the pool." |(_, p)| u64::from(p.pool);
    Gauge plan_compress_from "bytes" "Size from which messages are compressed; 0: never." |(_, p)| u64::from(p.compress_from);
    Gauge plan_cache_ms "milliseconds" "How long encoded forms are kept; 0: not at all." |(_, p)| u64::from(p.cache_ms);
};

/// Statistics of this cluster member, under `cluster` in `/api/stats`. Absent if the node is not in a cluster.
pub const CLUSTER: &[Stat<Metrics>] = stats! {
    Gauge is_leader "" "Whether this member leads." |stats| u64::from(stats.is_leader);
    Gauge has_leader "" "Whether this member knows of a leader." |stats| u64::from(stats.has_leader);
    Gauge term "" "Raft's term." |stats| stats.term;
    Gauge commit_index "" "The last entry that is known here to be committed." |stats| stats.commit_index;
    Gauge applied_index "" "The last entry applied here." |stats| stats.applied_index;
    Gauge durable_index "" "The last entry whose effects are in the catalogue's file." |stats| stats.durable_index;
    Gauge objects "" "Objects in the catalogue." |stats| stats.objects;
    Gauge objects_short "" "Objects with too few copies. In a cluster with fewer members than `--copies`, these are all objects." |stats| stats.objects_short;
    Gauge members "" "Members." |stats| stats.members;
    Gauge voters "" "Members that vote." |stats| stats.voters;
    Gauge lease_held "" "Whether hits are served without asking a majority." |stats| u64::from(stats.lease_held);
    Gauge lease_remaining_ms "milliseconds" "How long the serve lease still holds." |stats| stats.lease_remaining_ms;
    Counter log_batches "" "Batches written to the log." |stats| stats.log.batches;
    Counter log_syncs "" "Flushes of the log." |stats| stats.log.syncs;
    Counter log_entries "" "Entries written to the log." |stats| stats.log.entries;
    Counter log_payload_bytes "bytes" "Bytes of those entries." |stats| stats.log.payload_bytes;
    Counter log_file_bytes "bytes" "Bytes written to the log, including its metadata." |stats| stats.log.file_bytes;
    Gauge log_segments "" "Segments of the log with entries." |stats| stats.log.segments;
    Gauge log_poisoned "" "Whether writing the log failed: the node then stops." |stats| u64::from(stats.log.poisoned);
    Counter transfers_stored "" "Objects that other members sent here and that were stored." |stats| stats.transfers.stored;
    Counter transfers_sent "" "Objects that other members fetched from here." |stats| stats.transfers.sent;
    Counter transfers_parts "" "Parts of objects that other members fetched from here for their readers." |stats| stats.transfers.parts;
    Counter transfers_snapshots "" "Snapshots that other members fetched from here." |stats| stats.transfers.snapshots;
    Counter transfers_bytes_in "bytes" "Bytes received in transfers that other members began." |stats| stats.transfers.bytes_in;
    Counter transfers_bytes_out "bytes" "Bytes sent in transfers that other members began." |stats| stats.transfers.bytes_out;
    Counter transfers_failed "" "Transfers with other members that failed." |stats| stats.transfers.failed;
    Counter repaired "" "Copies that this member restored." |stats| stats.repaired;
    Counter repairs_failed "" "Copies that this member could not restore." |stats| stats.repairs_failed;
    Counter mesh_sent "" "Datagrams that the mesh sent." |stats| stats.mesh.sent;
    Counter mesh_received "" "Datagrams that came to the mesh." |stats| stats.mesh.received;
    Counter mesh_unsent "" "Datagrams of the mesh that could not be sent." |stats| stats.mesh.unsent;
    Counter mesh_failures "" "Times that the mesh's socket failed." |stats| stats.mesh.failures;
    Counter wire_sent_direct "" "Messages sent on the lanes in one frame each." |stats| stats.wire.sent.direct;
    Counter wire_sent_streamed "" "Messages sent on the lanes in chunks: those of more than 64 KiB." |stats| stats.wire.sent.streamed;
    Counter wire_received_direct "" "Messages that came on the lanes in one frame each." |stats| stats.wire.received.direct;
    Counter wire_received_streamed "" "Messages that came on the lanes in chunks." |stats| stats.wire.received.streamed;
    Counter wire_frames "" "Frames read from the lanes, chunks among them." |stats| stats.wire.frames;
    Counter wire_allocations_avoided "" "Payloads used as slices of the receive buffer, which saves an allocation and a copy for each." |stats| stats.wire.allocations_avoided;
    Counter wire_gathered "" "Payloads and chunks that had to be copied together on arrival." |stats| stats.wire.gathered;
    Counter wire_gathered_bytes "bytes" "Bytes that were copied to join payloads and chunks on arrival." |stats| stats.wire.gathered_bytes;
    Counter wire_dropped "" "Messages to other members that were dropped: the queue was full, or the member away." |stats| stats.wire.dropped;
    Counter wire_refused "" "Messages from other members that were refused because they are invalid." |stats| stats.wire.refused;
};

/// A member's statistics for one peer, under `cluster.peers.ID` in `/api/stats`. Message counts are summed over the two connections
/// ("lanes") to the peer: control and Raft log append.
pub const CLUSTER_PEER: &[Stat<PeerMetrics>] = stats! {
    Gauge healthy "" "Whether the member answers." |p| u64::from(p.healthy);
    Gauge rtt_us "microseconds" "Round-trip time to it, as the mesh measures it; 0: not known." |p| p.rtt_us;
    Gauge loss_permille "" "Heartbeats of the last 64 that it did not answer, in thousandths." |p| p.loss_permille;
    Gauge lanes_connected "" "Lanes to it that are connected, of two. Two learners need only one." |p| p.both(|lane| u64::from(lane.connected));
    Gauge control_rtt_us "microseconds" "Round-trip time of the last ping on the control lane, including the time that the member took to answer; 0: none on this connection." |p| p.control.rtt_us();
    Gauge append_rtt_us "microseconds" "Round-trip time of the last ping on the append lane; 0: none on this connection." |p| p.append.rtt_us();
    Gauge queued_bytes "bytes" "Bytes that wait to be sent to it." |p| p.both(|lane| lane.queued_bytes as u64);
    Counter sent "" "Messages sent to it." |p| p.both(|lane| lane.sent);
    Counter sent_bytes "bytes" "Bytes of those." |p| p.both(|lane| lane.sent_bytes);
    Counter received "" "Messages received from it." |p| p.both(|lane| lane.received);
    Counter received_bytes "bytes" "Bytes of those." |p| p.both(|lane| lane.received_bytes);
    Counter dropped "" "Messages to it that were dropped: its queue was full, or it was away." |p| p.both(|lane| lane.dropped);
    Counter replaced "" "Heartbeats to it that were replaced by a newer one." |p| p.both(|lane| lane.replaced);
    Counter connections "" "Connections made to it: all but two are reconnections." |p| p.both(|lane| lane.connections);
};

/// Counts of rejected connections, frames, messages and join tickets, under `cluster.STATISTIC.REASON` in `/api/stats`.
pub const CLUSTER_REFUSED: &[Stat<u64>] = stats! {
    Counter refused "" "Connections, frames, messages and tickets that were refused, by reason." |count| *count;
};

/// Counts of rejected UDP datagrams on the cluster's heartbeat socket, under `cluster.mesh_rejected.REASON` in `/api/stats`.
pub const CLUSTER_REJECTED: &[Stat<u64>] = stats! {
    Counter mesh_rejected "" "Datagrams that the mesh refused, by reason." |count| *count;
};

/// All statistics of a node at one moment.
#[derive(Debug)]
pub(crate) struct StatsSnapshot {
    pub(crate) cache: CacheStats,
    pub(crate) cache_file: Presence,
    disks: Vec<DiskReport>,
    pub(super) keeps: KeepStats,
    pub(crate) memory: MemoryStats,
    pub(crate) zero_copy: ZeroCopyStats,
    pub(crate) pools: Vec<(String, PoolStats)>,
    pub(crate) copies: CopyStats,
    pub(crate) info: CacheInfo,
    /// The URL of the data listener.
    pub(crate) url: String,
    pub(crate) http: HttpStats,
    pub(super) certificate_expires_s: Option<u64>,
    pub(super) routes: RoutingStats,
    pub(crate) feed: FeedStats,
    pub(crate) encoding: Vec<(String, Encoded)>,
    /// The statistics of the cluster member. `None` if the node is in no cluster.
    pub(crate) cluster: Option<Metrics>,
    pub(crate) uptime_s: f64,
    pub(super) health: Health,
}

impl StatsSnapshot {
    pub(crate) fn capture(node: &NodeState) -> Self {
        let disks = node.storage.disk_reports();
        let mut pools = node.storage.pools();
        pools.insert(1, ("feed".to_owned(), node.feed.encoder().encoder.pool_stats()));
        let shortages = node.artifacts.keeps.status.shortages();
        let keep_room = node.artifacts.keeps.status.room();
        let mut snapshot = Self {
            cache: node.storage.stats(),
            cache_file: first_lost_presence(&disks),
            disks,
            keeps: KeepStats {
                keep_space: node.storage.keep_usage(),
                free_bytes: keep_room.bytes.free,
                publishing: PublishingRoom::of(node, keep_room),
                losses: node.artifacts.keeps.status.losses(),
                short_keeps: shortages.len(),
                oldest_check_age: node.artifacts.keeps.status.oldest_check_age(),
            },
            memory: node.storage.memory_stats(),
            zero_copy: node.storage.zero_copy_stats(),
            pools,
            copies: straightway_buffer::copied(),
            info: node.storage.info(),
            url: node.url.clone(),
            http: node.http_stats(),
            certificate_expires_s: node.certificate.as_ref().and_then(ServedCertificate::expires_s),
            routes: RoutingStats::capture(node),
            feed: node.feed.stats(),
            encoding: encoding_stats(node.feed.encoder().encoder.optimizer()),
            cluster: node.cluster().map(Cluster::metrics),
            uptime_s: node.uptime().as_secs_f64(),
            health: Health::default(),
        };
        snapshot.health = Health::evaluate(HealthInputs {
            is_draining: node.is_draining(),
            unexpected_ledger: node.artifacts.confirmer.unexpected_ledger(),
            disks: &snapshot.disks,
            full_data_folder: data_folder::is_full(node).then(|| node.storage.data_dir()),
            publishing: &snapshot.keeps.publishing,
            is_in_doubt: node.storage.responses().missed_purge_count().is_some()
                || node.artifacts.keeps.status.is_behind(),
            losses: &snapshot.keeps.losses,
            shortages: &shortages,
            error_counts: node.recent_errors.sample(&snapshot.cache, node.uptime()),
            origins: &snapshot.routes.served.origins,
            ignored_proxy_variable: health::ignored_proxy_variable(node),
            rule_gaps: &health::rule_gaps(node),
            cluster: snapshot.cluster.as_ref().map(ClusterHealthInputs::from).as_ref(),
        });
        snapshot
    }

    /// Like [`Self::capture`], but first asks the other members for their rules.
    pub(crate) async fn capture_with_members(node: &NodeState) -> Self {
        let differences = match node.proxy() {
            Some(proxy) => members_with_other_rules(proxy).await,
            None => BTreeMap::new(),
        };
        let mut snapshot = Self::capture(node);
        for (route, members) in differences {
            snapshot.health.add_other_rules(&route, &members);
        }
        snapshot
    }

    /// The document that `/api/stats` answers with.
    pub(crate) fn to_json(&self) -> Value {
        let pools = self.pools.iter().map(|(name, stats)| {
            let mut pool = group_json(POOL, stats);
            pool.insert("hit_rate".into(), stats.hit_rate().into());
            (name.clone(), Value::Object(pool))
        });
        let mut http = group_json(HTTP, &self.http);
        http.insert("requests".into(), self.http.requests_total().into());
        let mut document = Map::new();
        let mut cache = group_json(CACHE, &self.cache);
        cache.extend(group_json(CACHE_FILE, &self.cache_file));
        cache.extend(group_json(KEEP_STATS, &self.keeps));
        cache.insert("evicted".into(), counts_json(&evictions_by_reason(&self.cache)));
        document.insert("cache".into(), Value::Object(cache));
        if self.disks.len() > 1 {
            document.insert("disks".into(), self.disks.iter().map(disk_json).collect());
        }
        document.insert("memory".into(), Value::Object(group_json(MEMORY_STATS, &self.memory)));
        document.insert("zero_copy".into(), Value::Object(group_json(ZERO_COPY, &self.zero_copy)));
        document.insert("pools".into(), Value::Object(pools.collect()));
        document.insert("copies".into(), Value::Object(group_json(COPIES, &self.copies)));
        document.insert("info".into(), info_json(&self.info, &self.url));
        document.insert("http".into(), Value::Object(http));
        if let Some(expires_s) = &self.certificate_expires_s {
            document.insert("tls".into(), Value::Object(group_json(TLS_STATS, expires_s)));
        }
        document.insert("routes".into(), self.routes.to_json());
        document.insert("feed".into(), Value::Object(group_json(FEED, &self.feed)));
        let encoding = self
            .encoding
            .iter()
            .map(|(name, type_stats)| (name.clone(), group_json(ENCODING, type_stats).into()));
        document.insert("encoding".into(), Value::Object(encoding.collect()));
        if let Some(metrics) = &self.cluster {
            document.insert("cluster".into(), cluster_json(metrics));
        }
        document.insert("health".into(), self.health.to_json());
        document.insert("uptime_s".into(), self.uptime_s.into());
        Value::Object(document)
    }
}

fn disk_json(DiskReport { path, fault, stats, .. }: &DiskReport) -> Value {
    let mut document = group_json(CACHE, stats);
    document.insert("path".into(), path.to_string_lossy().into());
    document.insert("in_use".into(), fault.is_none().into());
    Value::Object(document)
}

fn encoding_stats(optimizer: &SerializationOptimizer) -> Vec<(String, Encoded)> {
    let report = optimizer.report().into_iter();
    report.map(|(name, stats, plan)| (name.to_owned(), (stats, plan))).collect()
}

fn cluster_json(metrics: &Metrics) -> Value {
    let peers = metrics.peers.iter();
    let peers = peers.map(|peer| (peer.id.to_string(), group_json(CLUSTER_PEER, peer).into()));
    let mut document = group_json(CLUSTER, metrics);
    document.insert("refused".into(), counts_json(&metrics.refused));
    document.insert("mesh_rejected".into(), counts_json(&metrics.mesh_rejected));
    document.insert("peers".into(), Value::Object(peers.collect()));
    Value::Object(document)
}

/// Builds the `info` section of `/api/stats`: the node's URL and the cache's properties.
fn info_json(info: &CacheInfo, url: &str) -> Value {
    json!({
        "url": url,
        "engine": info.engine,
        "direct": info.direct,
        "mapped": info.mapped,
        "sendfile": info.sendfile,
        "region_size": info.region_size,
        "regions": info.regions,
        "index_slots": info.index_slots,
        "index_bytes": info.index_bytes,
        "max_object": info.max_object,
        "recovered_objects": info.recovered_objects,
        "recovery_us": info.recovery_us,
    })
}

/// The statistics as a Markdown table, for the documentation.
///
/// ```
/// let table = straightway::admin::table::markdown();
/// assert!(table.contains("| `straightway_cache_hits_total` | `cache.hits` |"));
/// ```
pub fn markdown() -> String {
    let mut out =
        String::from("| metric | `/api/stats` | kind | unit | meaning |\n|---|---|---|---|---|\n");
    health::write_doc_rows(&mut out);
    write_rows(&mut out, "cache", "cache", CACHE);
    write_labelled_rows(&mut out, "cache", "cache", "REASON", EVICTED);
    write_rows(&mut out, "cache", "cache", CACHE_FILE);
    write_rows(&mut out, "cache", "cache", KEEP_STATS);
    write_rows(&mut out, "memory", "memory", MEMORY_STATS);
    write_rows(&mut out, "zero_copy", "zero_copy", ZERO_COPY);
    write_rows(&mut out, "pool", "pools.NAME", POOL);
    write_rows(&mut out, "copies", "copies", COPIES);
    write_rows(&mut out, "http", "http", HTTP);
    write_rows(&mut out, "tls", "tls", TLS_STATS);
    routes::write_doc_rows(&mut out);
    write_rows(&mut out, "feed", "feed", FEED);
    write_rows(&mut out, "encoding", "encoding.TYPE", ENCODING);
    write_rows(&mut out, "cluster", "cluster", CLUSTER);
    write_labelled_rows(&mut out, "cluster", "cluster", "REASON", CLUSTER_REFUSED);
    write_labelled_rows(&mut out, "cluster", "cluster", "REASON", CLUSTER_REJECTED);
    write_rows(&mut out, "cluster_peer", "cluster.peers.ID", CLUSTER_PEER);
    out
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_lane_has_its_round_trip() {
        let mut peer = PeerMetrics::default();
        peer.append.round_trip = Some(Duration::from_micros(1500));
        let shown = group_json(CLUSTER_PEER, &peer);
        assert_eq!((&shown["control_rtt_us"], &shown["append_rtt_us"]), (&0.into(), &1500.into()));
    }
}
