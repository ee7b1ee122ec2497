//! `watch`: shows the events of a node, or its requests, as they happen.
use std::io::{IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use serde_json::Value;
use straightway_codec::Encoding;
use straightway_codec::event::{Kind, OnLag, Subscribe};

use super::artifacts::has_kind;
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::output::escape_controls;
use super::typed_path::path_parser;
use super::watch_filter::EventFilter;
use super::watch_requests::describe;
use crate::client::FeedClient;
use crate::config::options::ConfigError;
use crate::config::units::human_bytes;
use crate::feed::RequestFilter;

/// Arguments of `watch`.
#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// Show only keys, paths or names (KIND:NAME) that begin with this; with --requests, only such paths or names
    #[arg(default_value = "")]
    prefix: String,
    /// The same as PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    named_prefix: Option<String>,
    /// Show finished requests: time (UTC), status, result, reason, size, duration, method and target
    #[arg(long, conflicts_with_all = ["kinds", "tags", "from", "lossless", "encoding"])]
    requests: bool,
    /// Show only requests with these statuses, such as 404 or 5xx
    #[arg(long = "status", value_name = "STATUS", value_delimiter = ',')]
    statuses: Vec<String>,
    /// Show only requests with these results: hit, stale, revalidated, miss, joined, bypass, failed
    #[arg(long = "result", value_name = "RESULT", value_delimiter = ',')]
    results: Vec<String>,
    /// Show only these kinds: stored, removed, expired, evicted, purged, stats, member, leader [default: all but stats]
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',')]
    kinds: Vec<String>,
    /// Show only objects with this tag; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Resume from this offset
    #[arg(long, value_name = "OFFSET")]
    from: Option<u64>,
    /// Exit after this many events
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Miss no events when reading too slowly: disconnect and resume instead
    #[arg(long)]
    lossless: bool,
    /// Encoding on the wire: rkyv or json
    #[arg(long, default_value = "rkyv", value_parser = ["rkyv", "json"])]
    encoding: String,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl WatchArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let prefix = self.named_prefix.unwrap_or(self.prefix);
        if !self.requests && (!self.statuses.is_empty() || !self.results.is_empty()) {
            let message = "--status and --result select requests; add --requests".to_owned();
            return Err(ConfigError::Value { key: "watch", message }.into());
        }
        if self.requests {
            RequestFilter::new(
                if has_kind(&prefix) { "" } else { &prefix },
                &self.statuses,
                &self.results,
            )
            .map_err(|message| ConfigError::Value { key: "watch", message })?;
        }
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        if let Some(unknown_kind) = self.kinds.iter().find(|kind| Kind::from_name(kind).is_none()) {
            let known_kinds: Vec<_> = Kind::ALL.into_iter().map(Kind::name).collect();
            let message = format!("{unknown_kind:?} is none; choose of {}", known_kinds.join(", "));
            return Err(ConfigError::Value { key: "kind", message }.into());
        }
        let default_kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Stats);
        let kinds = if self.kinds.is_empty() && !self.requests {
            default_kinds.map(|kind| kind.name().to_owned()).collect()
        } else {
            self.kinds
        };
        let filter = EventFilter::resolve(global, &client, prefix, self.requests).await?;
        let subscription = Subscribe {
            kinds,
            prefix: filter.common_prefix().to_owned(),
            tags: self.tags,
            from: self.from,
            epoch: None,
            on_lag: if self.lossless { OnLag::Disconnect } else { OnLag::Drop },
        };
        let encoding = if self.encoding == "json" { Encoding::Json } else { Encoding::Rkyv };
        let mut feed = FeedClient::new(client, subscription)?.with_encoding(encoding);
        if self.requests {
            feed = feed.for_requests(self.statuses, self.results);
        }
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let use_color = std::io::stdout().is_terminal() && !no_color;
        let mut remaining = self.count.unwrap_or(u64::MAX);
        while remaining > 0 {
            let event = feed.next().await?.to_json()?;
            if !filter.accepts(&event) {
                continue;
            }
            let line = if global.json {
                crate::shown::escape_json_controls(&event.to_string())
            } else if self.requests {
                format!("{} {}", format_time(&event), describe(&event, use_color))
            } else {
                format_event(&event, use_color)
            };
            let mut out = super::output::stdout();
            writeln!(out, "{line}")?;
            out.flush()?;
            remaining -= 1;
        }
        Ok(())
    }
}

/// The time of day of an event, in UTC.
fn format_time(event: &Value) -> String {
    let ms = event["timestamp"].as_u64().unwrap_or(0);
    let seconds = ms / 1000 % 86_400;
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3600, seconds / 60 % 60, seconds % 60, ms % 1000)
}

/// An event in one line: time, kind, key and details.
fn format_event(event: &Value, use_color: bool) -> String {
    let kind = event["kind"].as_str().unwrap_or("?");
    let time = format_time(event);
    let color_codes = match (use_color, kind) {
        (false, _) => ("", ""),
        (_, "stored") => ("\x1b[32m", "\x1b[0m"),
        (_, "purged" | "removed") => ("\x1b[31m", "\x1b[0m"),
        (_, "gap") => ("\x1b[33m", "\x1b[0m"),
        _ => ("\x1b[2m", "\x1b[0m"),
    };
    let text = |name: &str| escape_controls(event[name].as_str().unwrap_or_default());
    let details = match kind {
        "stored" => {
            let size = human_bytes(event["len"].as_u64().unwrap_or(0));
            let tags = event["tags"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let tags = tags.fold(String::new(), |line, tag| line + " #" + &escape_controls(tag));
            format!("{}  {size} {}{tags}", text("key"), text("content_type"))
        }
        "purged" => match &*text("scope") {
            "prefix" => format!("{}*", text("key")),
            "tag" => format!("#{}", text("key")),
            "all" => "everything".to_owned(),
            _ => text("key"),
        },
        "gap" if event["reason"] == "restarted" => {
            "the node was restarted; events since the last one may be missing".to_owned()
        }
        "gap" => format!(
            "{} to {} are missing ({})",
            event["from"],
            event["to"],
            event["reason"].as_str().unwrap_or_default()
        ),
        "stats" => {
            let number = |name: &str| event[name].as_u64().unwrap_or(0);
            let lookups = number("hits") + number("misses");
            let hit_percent =
                if lookups > 0 { 100.0 * number("hits") as f64 / lookups as f64 } else { 0.0 };
            format!(
                "{}, {hit_percent:.1} % hits, {} served, {} copied, {}",
                crate::shown::count_with_noun(number("requests"), "request"),
                human_bytes(number("bytes_served")),
                human_bytes(number("bytes_copied")),
                crate::shown::count_with_noun(number("objects"), "object"),
            )
        }
        _ => text("key"),
    };
    format!("{time} {}{kind:8}{} {details}", color_codes.0, color_codes.1).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lines_say_what_happened() {
        let stored = json!({ "kind": "stored", "key": "a/b", "timestamp": 3_723_004, "len": 2048, "tags": ["x"], "content_type": "text/plain" });
        assert_eq!(
            format_event(&stored, false),
            "01:02:03.004 stored   a/b  2.00 KiB text/plain #x"
        );
        let purged = json!({ "kind": "purged", "key": "a/", "scope": "prefix", "timestamp": 0 });
        assert_eq!(format_event(&purged, false), "00:00:00.000 purged   a/*");
        let gap = json!({ "kind": "gap", "from": 3, "to": 9, "reason": "lagging", "timestamp": 0 });
        assert_eq!(format_event(&gap, false), "00:00:00.000 gap      3 to 9 are missing (lagging)");
        assert!(format_event(&stored, true).contains("\x1b[32mstored"));
        let hostile =
            json!({ "kind": "stored", "key": "a\x1b[2J\u{9b}b", "timestamp": 0, "tags": ["\r"] });
        let shown = format_event(&hostile, false);
        assert!(
            shown.contains("a\\u{1b}[2J\\u{9b}b") && !shown.chars().any(char::is_control),
            "{shown}"
        );
    }
}
