//! `stat`: the description of an object, or the statistics of a node.
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use super::artifacts::{self, has_kind, parse_name_unless_key};
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::names::fetch_json;
use super::output::{escape_controls, print_json, print_line, print_table};
use super::typed_path::path_parser;
use super::{listeners, names};
use crate::client::{Client, ClientError};
use crate::config::units::{human_bytes, human_duration};
use crate::shown::count_with_noun;

/// Arguments of `stat`.
#[derive(Debug, Args)]
pub(super) struct StatArgs {
    /// Key, path, URL or name, such as huggingface:ORG/MODEL, to describe [default: none, the node's statistics]
    key: Option<String>,
    /// Show all statistics of the node, one per line, on a terminal too
    #[arg(long)]
    all: bool,
    /// File with the node's bearer token, if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl StatArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let token_file = self.token_file.as_ref();
        let Some(key) = self.key else {
            let client = listeners::admin_read_client(global, token_file).await?;
            let statistics: Value = fetch_json(&client, "/api/stats").await?;
            if global.quiet && !global.json {
                return check_health(&statistics);
            }
            if global.json || self.all || !std::io::stdout().is_terminal() {
                return print_fields(&statistics, global.json);
            }
            return Ok(summary(&statistics).iter().try_for_each(|line| print_line(line))?);
        };
        if has_kind(&key)
            && let admin = listeners::admin_read_client(global, token_file).await?
            && let Some(filter) = parse_name_unless_key(&admin, &key, false).await?
        {
            return artifacts::describe(global, &admin, &filter.name).await;
        }
        names::refuse_redacted(&key)?;
        let client = listeners::data_read_client(global, token_file)?.for_name(&key);
        let target = Client::key_path(&key);
        let mut headers = HeaderMap::new();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("only-if-cached, max-stale"));
        let mut response = client.expect_success(Method::HEAD, &key, &target, headers, None).await;
        if let Err(ClientError::Refused { status: StatusCode::GATEWAY_TIMEOUT, detail, .. }) =
            &mut response
        {
            "nothing is stored that can be served without the origin".clone_into(detail);
        }
        let response = response?;
        let header = |name: &str| response.header(name).map(str::to_owned);
        let description = json!({
            "key": key,
            "len": header("content-length").and_then(|len| len.parse::<u64>().ok()),
            "content_type": header("content-type"),
            "etag": header("etag"),
            "last_modified": header("last-modified"),
            "age": header("age").and_then(|age| age.parse::<u64>().ok()),
            "cache_control": header("cache-control"),
        });
        print_fields(&description, global.json)
    }
}

/// Returns an error with the node's problems if its health is `failing`. A `degraded` node passes, because it still serves clients
/// and a restart would not help.
fn check_health(statistics: &Value) -> Result<(), CommandFailure> {
    let reasons = statistics["health"]["reasons"].as_array().into_iter().flatten();
    let failing_reasons = reasons.filter(|reason| reason["status"] == "failing");
    let texts: Vec<_> = failing_reasons.filter_map(|reason| reason["text"].as_str()).collect();
    if texts.is_empty() {
        return Ok(());
    }
    Err(CommandFailure::Error(format!("the node is failing: {}", texts.join(". ")).into()))
}

fn print_fields(value: &Value, json: bool) -> Result<(), CommandFailure> {
    if json {
        return Ok(print_json(value)?);
    }
    let mut rows = Vec::new();
    flatten("", value, &mut rows);
    rows.sort_by_key(|row| (row[0] != "health.status", !row[0].starts_with("health.")));
    Ok(print_table(&["NAME", "VALUE"], &rows)?)
}

fn flatten(prefix: &str, value: &Value, rows: &mut Vec<Vec<String>>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let name =
                    if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
                flatten(&name, value, rows);
            }
        }
        Value::Array(reasons) if prefix == "health.reasons" => {
            for reason in reasons {
                flatten("health.reason", &reason["text"], rows);
            }
        }
        Value::Null => {}
        // Omit a latency of 0, which means that the origin has never answered.
        _ if *value == 0 && prefix.starts_with("routes.origins.") && prefix.ends_with("_us") => {}
        Value::String(text) => rows.push(vec![prefix.to_owned(), text.clone()]),
        other => rows.push(vec![prefix.to_owned(), other.to_string()]),
    }
}

/// Formats the most important statistics from the `/api/stats` response `stats`, to fit on one screen. Omits the sections for features that
/// the node does not use.
fn summary(stats: &Value) -> Vec<String> {
    let number = |path: &str| number_at(stats, path);
    let share = |part: u64, total: u64| match total {
        0 => String::new(),
        total => format!(" ({:.1} %)", 100.0 * part as f64 / total as f64),
    };
    let mut rows = health_lines(stats);
    let mut part = |name: &'static str, text: String| rows.push((name, text));
    let url = stats["info"]["url"].as_str().unwrap_or("?");
    let uptime =
        stats["uptime_s"].as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    part("node", format!("{url}, up for {}", human_duration(uptime.unwrap_or_default())));
    let used = number("/cache/bytes");
    let capacity = number("/cache/capacity");
    let share_used = share(used, capacity);
    let used = human_bytes(used);
    let capacity = human_bytes(capacity);
    part(
        "cache",
        format!(
            "{}, {used} of {capacity}{share_used}",
            count_with_noun(number("/cache/objects"), "object")
        ),
    );
    for disk in stats["disks"].as_array().into_iter().flatten() {
        let [used, capacity] =
            ["bytes", "capacity"].map(|name| human_bytes(disk[name].as_u64().unwrap_or(0)));
        let state = if disk["in_use"] == true {
            format!("{used} of {capacity}")
        } else {
            "not in use".into()
        };
        part("", format!("{}: {state}", disk["path"].as_str().unwrap_or("?")));
    }
    let changes = ["stores", "evictions", "expired", "purged", "removes"]
        .map(|name| number(&format!("/cache/{name}")));
    let [stored, evicted, expired, purged, removed] = changes;
    part(
        "",
        format!(
            "{stored} stored, {evicted} evicted, {expired} expired, {purged} purged, {removed} removed"
        ),
    );
    if number("/cache/kept_bytes") > 0 {
        let [claimed_bytes, lost, limit] =
            ["/cache/kept_bytes", "/cache/kept_lost_bytes", "/cache/keep_limit_bytes"].map(number);
        let [kept, lost, limit] =
            [claimed_bytes.saturating_sub(lost), lost, limit].map(human_bytes);
        let lost = if number("/cache/kept_lost_files") > 0 {
            format!("; {lost} lost")
        } else {
            String::new()
        };
        part("", format!("{kept} kept, of at most {limit}{lost}"));
    }
    let hits = number("/cache/hits");
    let misses = number("/cache/misses");
    part(
        "lookups",
        format!(
            "{}{}, {}",
            count_with_noun(hits, "hit"),
            share(hits, hits + misses),
            count_with_noun(misses, "miss")
        ),
    );
    if number("/memory/setting") > 0 {
        let hit_bytes = number("/memory/hit_bytes");
        let miss_bytes = number("/memory/miss_bytes");
        let [used, limit, served] =
            [number("/memory/resident"), number("/memory/limit"), hit_bytes].map(human_bytes);
        let share = share(hit_bytes, hit_bytes + miss_bytes);
        part("memory", format!("{used} of {limit}, {served} served from it{share}"));
    }
    let connections = count_with_noun(number("/http/connections_open"), "connection");
    let requests = count_with_noun(number("/http/requests"), "request");
    let sent = human_bytes(number("/http/sent_bytes"));
    let received = human_bytes(number("/http/received_bytes"));
    part("clients", format!("{connections}, {requests}, {sent} sent, {received} received"));
    rows.extend(route_lines(stats));
    let subscribers = number("/feed/subscribers");
    let events = number("/feed/events");
    rows.push((
        "feed",
        format!(
            "{}, {}",
            count_with_noun(subscribers, "subscriber"),
            count_with_noun(events, "event")
        ),
    ));
    rows.extend(cluster_line(stats));
    rows.extend(fault_summary(stats).map(|faults| ("faults", faults)));
    let lines = rows.iter().map(|(name, text)| format!("{name:9} {}", escape_controls(text)));
    lines.chain(["All statistics: straightway stat --all".to_owned()]).collect()
}

fn number_at(stats: &Value, path: &str) -> u64 {
    stats.pointer(path).and_then(Value::as_u64).unwrap_or(0)
}

/// Formats the node's health as `(label, text)` lines: the status, then each problem and its advice. Returns no lines for older nodes,
/// which do not report health.
fn health_lines(stats: &Value) -> Vec<(&'static str, String)> {
    let Some(status) = stats["health"]["status"].as_str() else { return Vec::new() };
    let mut rows = vec![("health", status.to_owned())];
    for reason in stats["health"]["reasons"].as_array().into_iter().flatten() {
        let text = reason["text"].as_str().unwrap_or_default();
        let (problem, advice) = text.split_once("; ").unwrap_or((text, ""));
        rows.push(("", format!("- {problem}")));
        rows.extend((!advice.is_empty()).then(|| ("", format!("  {advice}"))));
    }
    rows
}

fn route_lines(node_stats: &Value) -> Vec<(&'static str, String)> {
    let route_count = number_at(node_stats, "/routes/configured");
    if route_count == 0 {
        return Vec::new();
    }
    let results = node_stats["routes"]["requests"].as_object().into_iter().flatten();
    let results = results.filter(|(_, count)| **count != 0);
    let results: Vec<String> = results.map(|(result, count)| format!("{count} {result}")).collect();
    let results = if results.is_empty() { "no requests".into() } else { results.join(", ") };
    let mut rows = vec![("routes", format!("{route_count}: {results}"))];
    let mut origins: Vec<_> =
        node_stats["routes"]["origins"].as_object().into_iter().flatten().collect();
    origins.sort_by_key(|(_, stats)| stats["failing"] != true);
    for (origin, stats) in origins.into_iter().take(5) {
        let errors = stats["errors"].as_object().into_iter().flatten();
        let errors: u64 = errors.filter_map(|(_, count)| count.as_u64()).sum();
        let requests = count_with_noun(&stats["requests"], "request");
        let errors = count_with_noun(errors, "error");
        let counts = format!("{origin}: {requests}, {errors}");
        let latencies_us =
            ["/latency_p50_us", "/latency_p99_us"].map(|path| number_at(stats, path));
        if latencies_us[0] == 0 {
            rows.push(("", format!("{counts}, no answer")));
            continue;
        }
        let [median, p99] = latencies_us.map(|us| us as f64 / 1000.0);
        rows.push(("", counts));
        rows.push(("", format!("  time to answer: median {median:.1} ms, p99 {p99:.1} ms")));
    }
    rows
}

fn cluster_line(stats: &Value) -> Option<(&'static str, String)> {
    let cluster = stats.get("cluster")?;
    let leader = match (number_at(cluster, "/is_leader"), number_at(cluster, "/has_leader")) {
        (1, _) => "this one leads",
        (_, 1) => "another one leads",
        _ => "no leader",
    };
    let lease = if number_at(cluster, "/lease_held") == 1 { "lease held" } else { "no lease" };
    let members = number_at(cluster, "/members");
    let under_replicated = number_at(cluster, "/objects_short");
    let verb = if under_replicated == 1 { "lacks" } else { "lack" };
    Some((
        "cluster",
        format!(
            "{}, {leader}, {lease}, {} {verb} copies",
            count_with_noun(members, "member"),
            count_with_noun(under_replicated, "object")
        ),
    ))
}

/// A summary of the faults since the node started. `None` if there were none.
fn fault_summary(stats: &Value) -> Option<String> {
    let counts = [
        ("/cache/checksum_failures", "damaged object", ""),
        ("/cache/io_errors", "I/O error", ""),
        ("/cache/no_space", "store", " without space"),
        ("/http/aborted_responses", "response", " cut off"),
        ("/http/tls_failures", "failed TLS handshake", ""),
    ];
    let counts = counts.map(|(path, noun, suffix)| (number_at(stats, path), noun, suffix));
    let counts = counts.iter().filter(|(count, ..)| *count > 0);
    let file_fault = (number_at(stats, "/cache/file_in_place") == 0)
        .then(|| "the cache file is gone or cut (see /health/ready)".to_owned());
    let faults: Vec<String> = file_fault
        .into_iter()
        .chain(counts.map(|(count, noun, suffix)| count_with_noun(count, noun) + suffix))
        .collect();
    (!faults.is_empty()).then(|| faults.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_fits_a_screen_and_has_what_the_node_has() {
        let mut stats = json!({
            "cache": { "objects": 3, "bytes": 512 << 20, "capacity": 1 << 30, "hits": 3, "misses": 1, "file_in_place": 1 },
            "info": { "url": "http://127.0.0.1:8080" },
            "http": { "requests": 4, "sent_bytes": 1 << 20 },
            "routes": { "configured": 0 },
            "uptime_s": 7300.5,
            "health": { "status": "ok", "reasons": [] },
        });
        let lines = summary(&stats);
        assert_eq!(lines[0], "health    ok");
        assert!(!lines.iter().any(|line| line.starts_with("faults")));
        for expected in [
            "node      http://127.0.0.1:8080, up for 2 h",
            "cache     3 objects, 512 MiB of 1.00 GiB (50.0 %)",
            "lookups   3 hits (75.0 %), 1 miss",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected}: {lines:#?}");
        }
        assert!(
            !lines.iter().any(|line| line.starts_with("cluster") || line.starts_with("routes"))
        );
        stats["cluster"] = json!({ "members": 3, "has_leader": 1, "lease_held": 1 });
        stats["routes"] = json!({
            "configured": 1,
            "requests": { "hit": 5, "miss": 0 },
            "origins": { "http://a\u{1b}": { "requests": 2, "errors": { "5xx": 1 }, "latency_p50_us": 1500, "latency_p99_us": 2_000_000 } },
        });
        stats["memory"] = json!({ "setting": 1 << 30, "limit": 512 << 20, "resident": 256 << 20, "hit_bytes": 300 << 20, "miss_bytes": 100 << 20 });
        stats["cache"]["io_errors"] = 2.into();
        stats["routes"]["origins"]["http://b"] =
            json!({ "requests": 1, "latency_p50_us": 0, "failing": true });
        stats["health"] =
            json!({ "status": "failing", "reasons": [{ "text": "b is dead; start it" }] });
        let lines = summary(&stats);
        assert_eq!(
            lines[..3],
            ["health    failing", "          - b is dead", "            start it"]
        );
        assert!(lines.len() < 24 && lines.iter().all(|line| line.len() <= 80), "{lines:#?}");
        let text = lines.join("\n");
        for words in [
            "1: 5 hit\n          http://b: 1 request, 0 errors, no answer\n",
            "http://a\\u{1b}: 2 requests, 1 error\n",
            "time to answer: median 1.5 ms, p99 2000.0 ms",
            "another one leads",
            "2 I/O errors",
            "memory    256 MiB of 512 MiB, 300 MiB served from it (75.0 %)",
        ] {
            assert!(text.contains(words), "{text}");
        }
    }
}
