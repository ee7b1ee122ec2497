//! `/metrics`: the statistics in the OpenMetrics text format, or in the older one of Prometheus for clients that take only `text/plain`.
//!
//! Metrics are named `straightway_GROUP_NAME`, counters end in `_total`, and `admin::table` lists them all. This module adds
//! `straightway_http_requests_total{method,status}`, `straightway_uptime_seconds` and two latency histograms.
//! `straightway_http_latency_seconds` measures from the complete request headers until the last response byte is handed to the kernel.
//! `straightway_origin_latency_seconds` measures the response time of each origin.
use std::fmt;
use std::sync::Arc;

use http::HeaderMap;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use straightway_cluster::Metrics;
use straightway_wire::{LATENCY_BOUNDS_US, SIZE_BOUNDS, WireSnapshot};

use super::table::by_route::{self, NamedRouteStats, ROUTE_METRICS, RouteMetric};
use super::table::health::{HEALTH_STATS, REASONS_STAT, count_reasons};
use super::table::routes::{
    ORIGIN_ERROR_STATS, ORIGIN_STATS, REASON_STATS, RESULT_STATS, ROUTING_STATS, RoutingStats,
    errors_by_kind,
};
use super::table::{
    CACHE, CACHE_FILE, CLUSTER, CLUSTER_PEER, CLUSTER_REFUSED, CLUSTER_REJECTED, COPIES, ENCODING,
    EVICTED, FEED, HTTP, KEEP_STATS, Kind, MEMORY_STATS, POOL, Stat, StatsSnapshot, TLS_STATS,
    ZERO_COPY, evictions_by_reason,
};
use crate::counters::{
    HttpStats, LATENCY_BOUNDS, METHODS, ORIGIN_LATENCY_BOUNDS_US, ORIGIN_STATUSES, STATUSES,
    ServedStats,
};
use crate::http::accept::allows;

/// The content type of OpenMetrics.
const OPEN_METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The content type of the Prometheus text format, which predates OpenMetrics.
const PROMETHEUS_TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders a snapshot in the metrics format that the request accepts. Also returns the content type.
pub(crate) fn render(
    snapshot: StatsSnapshot,
    headers: &HeaderMap,
) -> Result<(&'static str, String), fmt::Error> {
    let text = render_open_metrics(snapshot)?;
    // Prefer OpenMetrics if the scraper accepts both formats. Some metric names differ between the formats, and such scrapers expect the
    // OpenMetrics names.
    if allows(headers, "text/plain") && !allows(headers, "application/openmetrics-text") {
        return Ok((PROMETHEUS_TEXT_TYPE, to_prometheus_text(&text)));
    }
    Ok((OPEN_METRICS_TYPE, text))
}

fn render_open_metrics(snapshot: StatsSnapshot) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("straightway");
    registry.register_collector(Box::new(SnapshotCollector(Arc::new(snapshot))));
    let mut text = String::with_capacity(16 * 1024);
    encode(&mut text, &registry)?;
    Ok(text)
}

/// Converts OpenMetrics to the Prometheus text format. In that format, a counter's metadata lines include the `_total` suffix. Times are
/// converted to seconds, as `promtool check metrics` requires.
fn to_prometheus_text(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut help = None;
    for line in text.lines() {
        let Some(metadata) = line.strip_prefix("# ") else {
            append_sample(&mut output, line);
            continue;
        };
        let mut words = metadata.splitn(3, ' ');
        match (words.next(), words.next(), words.next()) {
            (Some("HELP"), Some(_), Some(text)) => help = Some(text),
            (Some("TYPE"), Some(name), Some(kind)) => {
                let suffix = if kind == "counter" { "_total" } else { "" };
                let (name, unit, _) = seconds_conversion(name);
                if let Some(text) = help.take() {
                    output.extend(["# HELP ", name, unit, suffix, " ", text, "\n"]);
                }
                output.extend(["# TYPE ", name, unit, suffix, " ", kind, "\n"]);
            }
            _ => {}
        }
    }
    output
}

/// Appends the metric sample `line` to `output`, converting milliseconds and nanoseconds to seconds.
fn append_sample(output: &mut String, line: &str) {
    let (name, rest) = line.split_at(line.find(['{', ' ']).unwrap_or(line.len()));
    let (name, unit, divisor) = seconds_conversion(name);
    output.extend([name, unit]);
    match rest.rsplit_once(' ').map(|(labels, value)| (labels, value.parse::<f64>())) {
        Some((labels, Ok(value))) if divisor > 1.0 => {
            output.extend([labels, " ", &(value / divisor).to_string()]);
        }
        _ => output.push_str(rest),
    }
    output.push('\n');
}

/// Returns `(base name, new suffix, divisor)` for converting a metric to seconds: `"wait_ms"` gives `("wait", "_seconds", 1e3)`. A name
/// without `_ms` or `_ns` gives `(name, "", 1.0)`.
fn seconds_conversion(name: &str) -> (&str, &str, f64) {
    let parts = [("_ms", 1e3), ("_ns", 1e9)];
    let conversion =
        parts.into_iter().find_map(|(unit, parts)| Some((name.strip_suffix(unit)?, parts)));
    conversion.map_or((name, "", 1.0), |(name, parts)| (name, "_seconds", parts))
}

#[derive(Debug)]
struct SnapshotCollector(Arc<StatsSnapshot>);

impl Collector for SnapshotCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let snapshot = &self.0;
        encode_group(&mut encoder, "health", HEALTH_STATS, &snapshot.health)?;
        encode_labelled(
            &mut encoder,
            ("health", "kind"),
            &REASONS_STAT,
            &count_reasons(&snapshot.health),
        )?;
        encode_group(&mut encoder, "cache", CACHE, &snapshot.cache)?;
        for stat in EVICTED {
            encode_labelled(
                &mut encoder,
                ("cache", "reason"),
                stat,
                &to_owned_labels(&evictions_by_reason(&snapshot.cache)),
            )?;
        }
        encode_group(&mut encoder, "cache", CACHE_FILE, &snapshot.cache_file)?;
        encode_group(&mut encoder, "cache", KEEP_STATS, &snapshot.keeps)?;
        encode_group(&mut encoder, "memory", MEMORY_STATS, &snapshot.memory)?;
        encode_group(&mut encoder, "zero_copy", ZERO_COPY, &snapshot.zero_copy)?;
        for stat in POOL {
            encode_labelled(&mut encoder, ("pool", "pool"), stat, &snapshot.pools)?;
        }
        encode_group(&mut encoder, "copies", COPIES, &snapshot.copies)?;
        encode_group(&mut encoder, "http", HTTP, &snapshot.http)?;
        if let Some(expires_s) = &snapshot.certificate_expires_s {
            encode_group(&mut encoder, "tls", TLS_STATS, expires_s)?;
        }
        encode_group(&mut encoder, "feed", FEED, &snapshot.feed)?;
        for stat in ENCODING {
            encode_labelled(&mut encoder, ("encoding", "type"), stat, &snapshot.encoding)?;
        }
        encode_routes(&mut encoder, &snapshot.routes)?;
        if let Some(metrics) = &snapshot.cluster {
            encode_cluster(&mut encoder, metrics)?;
        }
        encode_requests(&mut encoder, &snapshot.http, &snapshot.routes.served)?;
        encode_latency(&mut encoder, &snapshot.http)?;
        let uptime = ConstGauge::new(snapshot.uptime_s);
        let metric = encoder.encode_descriptor(
            "uptime",
            "Time since the node started.",
            Some(&Unit::Seconds),
            uptime.metric_type(),
        )?;
        uptime.encode(metric)
    }
}

fn to_owned_labels(counts: &[(&'static str, u64)]) -> Vec<(String, u64)> {
    counts.iter().map(|(label, count)| ((*label).to_owned(), *count)).collect()
}

fn encode_cluster(encoder: &mut DescriptorEncoder, metrics: &Metrics) -> fmt::Result {
    encode_group(encoder, "cluster", CLUSTER, metrics)?;
    for stat in CLUSTER_REFUSED {
        encode_labelled(encoder, ("cluster", "reason"), stat, &to_owned_labels(&metrics.refused))?;
    }
    for stat in CLUSTER_REJECTED {
        encode_labelled(
            encoder,
            ("cluster", "reason"),
            stat,
            &to_owned_labels(&metrics.mesh_rejected),
        )?;
    }
    let peers: Vec<_> = metrics.peers.iter().map(|peer| (peer.id.to_string(), *peer)).collect();
    for stat in CLUSTER_PEER {
        encode_labelled(encoder, ("cluster_peer", "peer"), stat, &peers)?;
    }
    encode_wire(encoder, &metrics.wire)
}

/// Encodes the size and dispatch latency histograms for messages between cluster members.
fn encode_wire(encoder: &mut DescriptorEncoder, wire: &WireSnapshot) -> fmt::Result {
    let help = "Messages on the lanes between members, by the length of their payload.";
    let name = "cluster_wire_message";
    let kind = MetricType::Histogram;
    let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Bytes), kind)?;
    for (direction, traffic) in [("sent", &wire.sent), ("received", &wire.received)] {
        let bounds = SIZE_BOUNDS.into_iter().map(|bytes| bytes as f64).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(traffic.sizes).collect();
        family.encode_family(&[("direction", direction)])?.encode_histogram::<NoLabelSet>(
            traffic.bytes as f64,
            traffic.messages(),
            &buckets,
            None,
        )?;
    }
    let help = "Time from a complete message of another member to its being handed on.";
    let name = "cluster_wire_latency";
    let mut metric = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), kind)?;
    let bounds = LATENCY_BOUNDS_US.into_iter().map(|us| us as f64 / 1e6).chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(wire.latency).collect();
    let sum_s = wire.latency_us as f64 / 1e6;
    metric.encode_histogram::<NoLabelSet>(sum_s, wire.latency.iter().sum(), &buckets, None)
}

fn encode_group<S>(
    encoder: &mut DescriptorEncoder,
    prefix: &str,
    table: &[Stat<S>],
    stats: &S,
) -> fmt::Result {
    for stat in table {
        let name = format!("{prefix}_{}", stat.name);
        let value = (stat.read)(stats);
        match stat.kind {
            Kind::Counter => {
                let counter = ConstCounter::new(value);
                counter.encode(encoder.encode_descriptor(
                    &name,
                    stat.help,
                    None,
                    counter.metric_type(),
                )?)?;
            }
            Kind::Gauge => {
                let gauge = ConstGauge::new(value);
                gauge.encode(encoder.encode_descriptor(
                    &name,
                    stat.help,
                    None,
                    gauge.metric_type(),
                )?)?;
            }
        }
    }
    Ok(())
}

/// Encodes `stat` as a metric family with one series per entry of `series`. Each entry pairs a value for `label` with the statistics to
/// read from.
fn encode_labelled<S>(
    encoder: &mut DescriptorEncoder,
    (prefix, label): (&str, &str),
    stat: &Stat<S>,
    series: &[(String, S)],
) -> fmt::Result {
    let kind = match stat.kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
    };
    let name = format!("{prefix}_{}", stat.name);
    let mut family = encoder.encode_descriptor(&name, stat.help, None, kind)?;
    for (label_value, stats) in series {
        let labels = [(label, label_value.as_str())];
        let metric = family.encode_family(&labels)?;
        match stat.kind {
            Kind::Counter => ConstCounter::new((stat.read)(stats)).encode(metric)?,
            Kind::Gauge => ConstGauge::new((stat.read)(stats)).encode(metric)?,
        }
    }
    Ok(())
}

fn encode_requests(
    encoder: &mut DescriptorEncoder,
    http: &HttpStats,
    route_stats: &ServedStats,
) -> fmt::Result {
    let help =
        "Requests answered, by method and status; what is not listed by name is 'other' or 0.";
    let mut family = encoder.encode_descriptor("http_requests", help, None, MetricType::Counter)?;
    for ((method, counts), origin_counts) in
        METHODS.into_iter().zip(&http.requests).zip(&route_stats.statuses)
    {
        let counted_separately = |status| if status == 0 { origin_counts.iter().sum() } else { 0 };
        let counts = STATUSES.into_iter().zip(counts);
        let counts = counts
            .map(|(status, count)| (status, count.saturating_sub(counted_separately(status))));
        let origin_counts = ORIGIN_STATUSES.into_iter().zip(origin_counts.iter().copied());
        for (status, count) in counts.chain(origin_counts).filter(|(_, count)| *count > 0) {
            let status = status.to_string();
            let labels = [("method", method), ("status", status.as_str())];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn encode_latency(encoder: &mut DescriptorEncoder, http: &HttpStats) -> fmt::Result {
    let help =
        "Time from a complete request head to the last byte of the answer handed to the kernel.";
    let name = "http_latency";
    let kind = MetricType::Histogram;
    let metric = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), kind)?;
    encode_latency_histogram(metric, &LATENCY_BOUNDS, &http.latency, http.latency_sum_ns)
}

fn encode_latency_histogram(
    mut metric: MetricEncoder,
    bounds_s: &[f64],
    latency: &[u64],
    sum_ns: u64,
) -> fmt::Result {
    let bounds = bounds_s.iter().copied().chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(latency.iter().copied()).collect();
    let sum_s = sum_ns as f64 / 1e9;
    metric.encode_histogram::<NoLabelSet>(sum_s, latency.iter().sum(), &buckets, None)
}

/// Encodes the metrics of the routes and their origins.
fn encode_routes(encoder: &mut DescriptorEncoder, routing_stats: &RoutingStats) -> fmt::Result {
    encode_group(encoder, "route", ROUTING_STATS, routing_stats)?;
    for stat in RESULT_STATS {
        encode_labelled(encoder, ("route", "result"), stat, &routing_stats.results())?;
    }
    for stat in REASON_STATS {
        let counts = to_owned_labels(&by_route::counts_by_reason(&routing_stats.served.total));
        encode_labelled(encoder, ("route", "reason"), stat, &counts)?;
    }
    encode_each_route(encoder, &routing_stats.by_route)?;
    let origins = &routing_stats.served.origins;
    let labelled_origins: Vec<_> =
        origins.iter().map(|stats| (stats.origin.clone(), stats.clone())).collect();
    for stat in ORIGIN_STATS {
        encode_labelled(encoder, ("origin", "origin"), stat, &labelled_origins)?;
    }
    for stat in ORIGIN_ERROR_STATS {
        let name = format!("origin_{}", stat.name);
        let mut family = encoder.encode_descriptor(&name, stat.help, None, MetricType::Counter)?;
        for stats in origins {
            for (kind, count) in errors_by_kind(stats) {
                let labels = [("origin", stats.origin.as_str()), ("kind", kind)];
                ConstCounter::new((stat.read)(&count)).encode(family.encode_family(&labels)?)?;
            }
        }
    }
    let bounds_s = ORIGIN_LATENCY_BOUNDS_US.map(|us| us as f64 / 1e6);
    let help = "Time from a request to the origin until the head of its response.";
    let name = "origin_latency";
    let kind = MetricType::Histogram;
    let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), kind)?;
    for stats in origins {
        let labels = [("origin", stats.origin.as_str())];
        let metric = family.encode_family(&labels)?;
        encode_latency_histogram(metric, &bounds_s, &stats.latency, stats.latency_sum_ns)?;
    }
    Ok(())
}

fn encode_each_route(encoder: &mut DescriptorEncoder, routes: &[NamedRouteStats]) -> fmt::Result {
    for RouteMetric { stats, label, read } in ROUTE_METRICS {
        for stat in stats {
            let name = format!("by_route_{}", stat.name);
            let mut family =
                encoder.encode_descriptor(&name, stat.help, None, MetricType::Counter)?;
            for route in routes {
                for (value, count) in read(&route.counts) {
                    let labels = [("route", &*route.name), (label, value)];
                    ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::StatusCode;

    use super::*;
    use crate::config::settings::RouteSettings;
    use crate::counters::ThreadCounters;
    use crate::served::{ProxyCacheOutcome, RouteOutcome};
    use straightway_proxy::{OriginCounters, OriginFault, Reason, RouteId, Routes};

    #[derive(Debug)]
    struct Only(RoutingStats);

    impl Collector for Only {
        fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
            encode_requests(&mut encoder, &HttpStats::default(), &self.0.served)?;
            encode_routes(&mut encoder, &self.0)
        }
    }

    #[test]
    fn the_older_format_describes_samples_by_their_names() {
        let text = "# HELP a Words.\n# TYPE a counter\na_total{x=\"# y\"} 1\n# HELP b_seconds More.\n\
                    # TYPE b_seconds gauge\n# UNIT b_seconds seconds\nb_seconds 2\n\
                    # TYPE c_ms gauge\nc_ms{x=\"1 2\"} 1500\nc_ms 0\n# EOF\n";
        let expected = "# HELP a_total Words.\n# TYPE a_total counter\na_total{x=\"# y\"} 1\n\
                        # HELP b_seconds More.\n# TYPE b_seconds gauge\nb_seconds 2\n\
                        # TYPE c_seconds gauge\nc_seconds{x=\"1 2\"} 1.5\nc_seconds 0\n";
        assert_eq!(to_prometheus_text(text), expected);
    }

    #[test]
    fn results_and_origins_are_labels() {
        let shard = ThreadCounters::default();
        shard.count_request(&http::Method::GET, StatusCode::BAD_GATEWAY);
        let miss = RouteOutcome {
            route: RouteId(0),
            served: ProxyCacheOutcome::Miss,
            reason: Some(Reason::ALL[0]),
        };
        shard.count_served(miss);
        shard.count_served_bytes(miss, 1200);
        let origins = OriginCounters::default();
        let origin = origins.of("http://a");
        origin.answered(StatusCode::OK, Duration::from_millis(2));
        origin.received(1000);
        origin.failed(OriginFault::TimedOut);
        let mut served = ServedStats::default();
        shard.add_served_to(&mut served);
        origins.add_to(&mut served.origins);
        // Two routes with one name, and more names than are counted apart.
        let paths = ["/a\"\\/", "/a\"\\/"].map(String::from).into_iter();
        let settings = paths.chain((0..200).map(|n| format!("/{n}/"))).map(|path| {
            let mut route = RouteSettings::new(vec!["http://a".parse().expect("an origin")]);
            route.path = path;
            route
        });
        let by_route = by_route::collect_stats(&Routes::new(settings.collect()), &served);
        assert_eq!(by_route.len(), 129);
        let mut registry = Registry::with_prefix("straightway");
        registry.register_collector(Box::new(Only(RoutingStats {
            route_count: 1,
            wrong_digests: 3,
            hashed_bytes: 0,
            background_tasks: 0,
            served,
            by_route,
        })));
        let mut text = String::new();
        encode(&mut text, &registry).expect("encoded");
        let reason = format!("reason=\"{}\"}} 1", Reason::ALL[0].name());
        for line in [
            format!("straightway_route_reasons_total{{{reason}").as_str(),
            format!(r#"straightway_by_route_reasons_total{{route="/a\"\\/",{reason}"#).as_str(),
            r#"straightway_by_route_requests_total{route="/a\"\\/",result="miss"} 1"#,
            r#"straightway_by_route_sent_bytes_total{route="/a\"\\/",result="miss"} 1200"#,
            r#"straightway_by_route_requests_total{route="/0/",result="hit"} 0"#,
            r#"straightway_by_route_requests_total{route="other",result="hit"} 0"#,
            r#"straightway_http_requests_total{method="GET",status="502"} 1"#,
            "straightway_route_wrong_digests_total 3",
            r#"straightway_route_requests_total{result="miss"} 1"#,
            r#"straightway_route_requests_total{result="hit"} 0"#,
            r#"straightway_route_sent_bytes_total{result="miss"} 1200"#,
            r#"straightway_origin_received_bytes_total{origin="http://a"} 1000"#,
            r#"straightway_origin_requests_total{origin="http://a"} 2"#,
            r#"straightway_origin_errors_total{origin="http://a",kind="timed_out"} 1"#,
            r#"straightway_origin_latency_seconds_count{origin="http://a"} 1"#,
            r#"straightway_origin_latency_seconds_bucket{le="0.0025",origin="http://a"} 1"#,
        ] {
            assert_eq!(text.lines().filter(|found| *found == line).count(), 1, "{line}\n{text}");
        }
    }
}
