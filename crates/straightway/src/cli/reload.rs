//! `reload`: has a running node read its settings again.
use std::path::PathBuf;

use clap::Args;
use http::{HeaderMap, Method, StatusCode};
use serde::{Deserialize, Serialize};

use super::failure::Failure;
use super::global::Global;
use super::listeners;
use super::output::{harmless, print_json, print_line};
use super::typed_path::typed_path;
use crate::client::ClientError;

const ENDPOINT: &str = "/api/config";

/// Arguments of `reload`.
#[derive(Debug, Args)]
pub(super) struct Reload {
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = typed_path())]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Reloaded {
    changed: Vec<String>,
    needs_restart: Vec<String>,
}

impl Reload {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = listeners::admin(global, self.token_file.as_ref()).await?;
        let sent = client.expect_success(Method::POST, ENDPOINT, ENDPOINT, HeaderMap::new(), None);
        let reply = match sent.await {
            Err(ClientError::Refused { status: StatusCode::CONFLICT, detail, .. })
                if !global.json =>
            {
                // Each fault has a line of its own.
                let lines: Vec<String> = detail.lines().map(harmless).collect();
                eprintln!("error: {}", lines.join("\n"));
                return Err(Failure::Printed);
            }
            reply => reply?,
        };
        let reloaded: Reloaded = serde_json::from_str(&reply.text(64 * 1024).await)?;
        if global.json {
            print_json(&reloaded)?;
        } else if !global.quiet {
            let Reloaded { changed, needs_restart } = reloaded;
            let changed =
                if changed.is_empty() { "nothing".to_owned() } else { changed.join(", ") };
            print_line(&harmless(&format!("changed: {changed}")))?;
            if !needs_restart.is_empty() {
                print_line(&harmless(&format!("needs a restart: {}", needs_restart.join(", "))))?;
            }
        }
        Ok(())
    }
}
