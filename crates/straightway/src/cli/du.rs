//! `du`: shows a node's disk usage by route and path.
use std::path::PathBuf;

use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use straightway_proxy::usage::{UsageAmount, UsageKind, UsageLabel, UsageReport};

use super::artifacts::{parse_name_unless_key, report_no_match};
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::names::fetch_json;
use super::output::{escape_controls, print_json, print_table};
use super::typed_path::path_parser;
use super::{listeners, names};
use crate::client::authority_of;
use crate::config::units::human_bytes;
use crate::objects::cluster::questions::MissingMember;
use crate::shown::redacted_key;

/// Arguments of `du`.
#[derive(Debug, Args)]
pub(super) struct DuArgs {
    /// Count only objects whose keys, paths or URLs begin with this; or KIND: and the beginning of a name
    #[arg(default_value = "")]
    prefix: String,
    /// Most rows to show; the others are summed up in one
    #[arg(long, default_value_t = 20, value_name = "ROWS", value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// File with the node's bearer token, if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
struct UsageResponse {
    #[serde(flatten)]
    usage: UsageReport,
    #[serde(default)]
    missing_members: Vec<MissingMember>,
}

impl DuArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        names::refuse_redacted(&self.prefix)?;
        let client = listeners::admin_read_client(global, self.token_file.as_ref()).await?;
        let host = authority_of(&global.url).unwrap_or_default();
        let [host, prefix] =
            [&host, &self.prefix].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
        let path = format!("/api/du?prefix={prefix}&host={host}&limit={}", self.limit);
        let response: Value = fetch_json(&client, &path).await?;
        let UsageResponse { usage, missing_members } = serde_json::from_value(response.clone())?;
        if global.json {
            print_json(&response)?;
        }
        if usage.total == UsageAmount::default() {
            let filter = parse_name_unless_key(&client, &self.prefix, true).await?;
            report_no_match(global, &self.prefix, filter.as_ref().map(|filter| &filter.name))?;
        }
        if global.json {
            return Ok(());
        }
        for MissingMember { id, name, reason } in missing_members {
            eprintln!(
                "{}",
                escape_controls(&format!("warning: member {id} ({name}) is left out: {reason}"))
            );
        }
        Ok(print_table(&["SIZE", "SHARE", "OBJECTS", "ROUTE", "PATH"], &table_rows(&usage))?)
    }
}

/// Builds the table that `du` prints: one row per listed path, one for all smaller paths, a subtotal per route if there are several routes,
/// and the total.
fn table_rows(usage: &UsageReport) -> Vec<Vec<String>> {
    let line = |amount: UsageAmount, route: &str, label: &str| {
        let share = 100.0 * amount.bytes as f64 / usage.total.bytes.max(1) as f64;
        let size = human_bytes(amount.bytes);
        let objects = amount.objects;
        let figures = [format!("{size:>9}"), format!("{share:3.0} %"), format!("{objects:7}")];
        figures.into_iter().chain([route, label].map(str::to_owned)).collect()
    };
    let mut lines: Vec<Vec<String>> = Vec::new();
    for row in &usage.rows {
        lines.push(line(
            row.amount,
            owner_label(row.label.route.as_deref(), row.label.kind),
            &format_path(&row.label),
        ));
    }
    lines.extend(usage.rest.map(|rest| line(rest, "", "(all smaller ones)")));
    if usage.routes.len() > 1 {
        lines.push(Vec::new());
        for subtotal in &usage.routes {
            lines.push(line(
                subtotal.amount,
                owner_label(subtotal.route.as_deref(), subtotal.kind),
                "(sum)",
            ));
        }
    }
    lines.push(line(usage.total, "", "(total)"));
    lines
}

fn owner_label(route: Option<&str>, kind: UsageKind) -> &str {
    route.unwrap_or(if kind == UsageKind::Own { "(own objects)" } else { "(no route)" })
}

fn format_path(label: &UsageLabel) -> String {
    match label.kind {
        UsageKind::Own => label.prefix.clone(),
        UsageKind::Digests => format!("{} (known only by digest)", label.prefix),
        UsageKind::Route | UsageKind::Unrouted => {
            redacted_key(label.path.as_ref().unwrap_or(&label.prefix))
        }
    }
}
