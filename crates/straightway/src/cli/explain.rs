//! `explain`: why a URL is or is not a hit, and the setting that would change it.
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use straightway_proxy::explain::StoredResponseInfo;

use super::artifacts::has_kind;
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::{escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use super::{listeners, names};
use crate::admin::explain::question::parse_header_line;
use crate::client::{ClientError, authority_of};
use crate::config::units::{human_bytes, human_duration};
use crate::objects::names::is_url;

const ENDPOINT: &str = "/api/explain";

/// Arguments of `explain`.
#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// The path or URL that clients use, a key, or a name such as `huggingface:ORG/MODEL`
    #[arg(value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// A header of the request, as "Name: value"; repeatable
    #[arg(long = "header", short = 'H', value_name = "FIELD", value_parser = validate_header)]
    headers: Vec<String>,
    /// File with the node's bearer token, if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

/// The fields of the `/api/explain` response that the command prints.
#[derive(Debug, Deserialize)]
struct Explanation {
    route: Option<String>,
    key: String,
    result: String,
    reason: Option<String>,
    summary: String,
    stored: Option<StoredResponseInfo>,
    varies_by: Vec<String>,
    advice: Vec<String>,
    table: Option<String>,
}

impl ExplainArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        names::refuse_redacted(&self.name)?;
        let client = listeners::admin_read_client(global, self.token_file.as_ref()).await?;
        let path = format!("{ENDPOINT}?{}", self.query(&global.url));
        let request = client.expect_success(Method::GET, ENDPOINT, &path, HeaderMap::new(), None);
        let response = match request.await {
            Err(ClientError::Refused { status: StatusCode::NOT_FOUND, .. })
                if !has_kind(&self.name) =>
            {
                return Err(CommandFailure::Error(
                    "the node cannot explain requests; upgrade it".into(),
                ));
            }
            response => response?,
        };
        let body: serde_json::Value = serde_json::from_str(&response.text(1 << 20).await)?;
        if global.json {
            print_json(&body)?;
        } else if !global.quiet {
            for line in format_lines(serde_json::from_value(body)?) {
                print_line(&escape_controls(&line))?;
            }
        }
        Ok(())
    }

    /// The query for `/api/explain`. `node_url` is the URL of the data listener, which supplies the host and scheme if the user typed only
    /// a path.
    fn query(&self, node_url: &str) -> String {
        let scheme = if node_url.starts_with("https:") { "https" } else { "http" };
        // The node uses the first `x-forwarded-proto` header, so add this default after the user's headers.
        let scheme = (!is_url(&self.name)).then(|| format!("x-forwarded-proto: {scheme}"));
        let host = authority_of(node_url).unwrap_or_default();
        let headers = self.headers.iter().chain(&scheme).map(|line| ("header", line));
        let pairs = [("url", &self.name), ("host", &host)].into_iter().chain(headers);
        let encoded_pairs = pairs.map(|(name, value)| {
            format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
        });
        encoded_pairs.collect::<Vec<_>>().join("&")
    }
}

fn validate_header(line: &str) -> Result<String, &'static str> {
    parse_header_line(line).map(|_| line.to_owned())
}

fn format_lines(explanation: Explanation) -> Vec<String> {
    let Explanation { route, key, result, reason, summary, stored, varies_by, advice, table } =
        explanation;
    let mut rows = vec![("route", route.unwrap_or_else(|| "none".to_owned())), ("key", key)];
    match stored {
        Some(stored) => rows.extend(stored_rows(stored)),
        None => rows.push(("stored", "nothing".to_owned())),
    }
    if !varies_by.is_empty() {
        rows.push(("varies by", varies_by.join(", ")));
    }
    rows.push((
        "result",
        reason.map_or_else(|| result.clone(), |reason| format!("{result} ({reason})")),
    ));
    rows.push(("why", summary));
    let labels = std::iter::once("advice").chain(std::iter::repeat(""));
    rows.extend(labels.zip(advice));
    let mut lines: Vec<_> = rows.iter().map(|(label, text)| format!("{label:<10}{text}")).collect();
    if let Some(table) = table {
        lines.push(String::new());
        lines.extend(table.lines().map(str::to_owned));
    }
    lines
}

fn stored_rows(facts: StoredResponseInfo) -> Vec<(&'static str, String)> {
    let format_seconds = |seconds| human_duration(Duration::from_secs(seconds));
    let details = [
        Some(format!("status {}", facts.status)),
        facts.len.map(human_bytes),
        facts.slices.map(|slices| format!("{} of {} slices", slices.stored, slices.total)),
        facts.etag.map(|etag| format!("ETag {etag}")),
        facts.last_modified.map(|date| format!("modified {date}")),
    ];
    let lifetime = match (facts.lifetime_s, facts.lifetime_source.as_str()) {
        (None, _) => "unlimited".to_owned(),
        (_, "mirror") => "unlimited, because the mirror knows that it never changes".to_owned(),
        (_, "none") => "none, and no Last-Modified to guess one from".to_owned(),
        (Some(seconds), "Last-Modified") => {
            format!("{}, guessed from Last-Modified", format_seconds(seconds))
        }
        (Some(seconds), "PUT") => format!("{}, from its PUT or --ttl", format_seconds(seconds)),
        (Some(seconds), key @ ("ttl" | "not_found_ttl" | "immutable" | "response_headers")) => {
            format!("{}, from the route's {key}", format_seconds(seconds))
        }
        (Some(seconds), source) => format!("{}, from {source}", format_seconds(seconds)),
    };
    let state = if facts.is_fresh { "fresh" } else { "stale" };
    vec![
        ("stored", details.into_iter().flatten().collect::<Vec<_>>().join(", ")),
        ("age", format!("{}, {state}", format_seconds(facts.age_s))),
        ("lifetime", lifetime),
    ]
}
