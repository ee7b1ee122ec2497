//! Publishes the node's statistics in the feed once a second, while it has subscribers.
use std::sync::Arc;
use std::time::Duration;

use straightway_buffer::PoolStats;
use straightway_cluster::timer::next_check;
use straightway_codec::event::Stats;
use tokio::sync::watch;

use super::table::StatsSnapshot;
use crate::counters::latency_quantile_us;
use crate::state::NodeState;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically publishes the node's statistics to the event feed, until `stop` is signalled.
pub(super) async fn run(node: Arc<NodeState>, mut stop: watch::Receiver<bool>) {
    let mut ticks = tokio::time::interval_at(next_check(PUBLISH_INTERVAL), PUBLISH_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = stop.changed() => return,
        }
        if node.feed.has_subscribers() {
            node.feed.publish_stats(&stats(&node, &StatsSnapshot::capture(&node)));
        }
    }
}

/// The node's statistics in the form that the feed publishes.
pub(super) fn stats(node: &NodeState, snapshot: &StatsSnapshot) -> Stats {
    let StatsSnapshot { cache, zero_copy, pools, http, feed, .. } = snapshot;
    let sum = |read: fn(&PoolStats) -> u64| pools.iter().map(|(_, pool)| read(pool)).sum();
    Stats {
        node: node.feed.node().to_owned(),
        epoch: node.feed.epoch(),
        uptime_ms: u64::try_from(node.uptime().as_millis()).unwrap_or(u64::MAX),
        objects: cache.objects,
        bytes: cache.bytes,
        capacity: cache.capacity,
        hits: cache.hits,
        misses: cache.misses,
        stores: cache.stores,
        evictions: cache.evictions,
        purged: cache.purged,
        requests: http.requests_total(),
        sent_bytes: http.sent_bytes,
        received_bytes: http.received_bytes,
        bytes_served: zero_copy.bytes_served,
        bytes_copied: zero_copy.bytes_copied,
        writev_bytes: zero_copy.writev_bytes,
        sendfile_bytes: zero_copy.sendfile_bytes,
        pread_bytes: zero_copy.pread_bytes,
        cold_reads: zero_copy.cold_reads,
        pins_held: zero_copy.pins_held,
        connections: http.connections_open(),
        subscribers: feed.subscribers,
        latency_p50_us: latency_quantile_us(&http.latency, 500),
        latency_p99_us: latency_quantile_us(&http.latency, 990),
        pool_hits: sum(|pool| pool.hits),
        pool_misses: sum(|pool| pool.misses),
        checksum_failures: cache.checksum_failures,
    }
}
