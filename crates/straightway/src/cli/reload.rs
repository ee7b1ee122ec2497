//! `reload`: makes a running node reload its settings.
use std::path::PathBuf;

use clap::Args;
use http::{HeaderMap, Method, StatusCode};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::output::{escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use crate::client::ClientError;
use crate::shown::count_with_noun;
use crate::state::reload::ReloadReport;

const ENDPOINT: &str = "/api/config";

/// Arguments of `reload`.
#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl ReloadArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let request =
            client.expect_success(Method::POST, ENDPOINT, ENDPOINT, HeaderMap::new(), None);
        let response = match request.await {
            Err(ClientError::Refused { status: StatusCode::CONFLICT, detail, .. })
                if !global.json =>
            {
                // The message has one configuration error per line, so escape each line separately to preserve the line breaks.
                let lines: Vec<String> = detail.lines().map(escape_controls).collect();
                eprintln!("error: {}", lines.join("\n"));
                return Err(CommandFailure::Printed);
            }
            response => response?,
        };
        let report: ReloadReport = serde_json::from_str(&response.text(4 << 20).await)?;
        if global.json {
            print_json(&report)?;
        } else if !global.quiet {
            let ReloadReport { changed, needs_restart, tokens, files, rules, denied, warnings } =
                report;
            for warning in &warnings {
                eprintln!("{}", escape_controls(warning));
            }
            let changed =
                if changed.is_empty() { "nothing".to_owned() } else { changed.join(", ") };
            print_line(&escape_controls(&format!("changed: {changed}")))?;
            for change in &tokens {
                print_line(&escape_controls(&change.to_string()))?;
            }
            if !files.is_empty() {
                print_line(&escape_controls(&format!("new content: {}", files.join(", "))))?;
            }
            for (route, count) in rules {
                let rules = count_with_noun(count, "rule");
                print_line(&escape_controls(&format!("in force at {route}: {rules}")))?;
            }
            for name in &denied {
                print_line(&escape_controls(&format!("stored, and now denied: {name}")))?;
            }
            if !needs_restart.is_empty() {
                print_line(&escape_controls(&format!(
                    "needs a restart: {}",
                    needs_restart.join(", ")
                )))?;
            }
        }
        Ok(())
    }
}
