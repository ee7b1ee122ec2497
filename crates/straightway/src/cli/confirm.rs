//! `confirm`: has a node accept a restored or empty cache, or a new disk.
use std::path::PathBuf;

use clap::Args;
use http::{HeaderMap, Method};
use straightway_artifacts::commands::Confirmation;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::output::{escape_controls, print_json, print_line};
use super::typed_path::path_parser;

const ENDPOINT: &str = "/api/confirm";

/// Arguments of `confirm`.
#[derive(Debug, Args)]
pub(super) struct ConfirmArgs {
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl ConfirmArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let response =
            client.expect_success(Method::POST, ENDPOINT, ENDPOINT, HeaderMap::new(), None).await?;
        let confirmation: Confirmation = serde_json::from_str(&response.text(64 << 20).await)?;
        if global.json {
            return Ok(print_json(&confirmation)?);
        }
        for name in &confirmation.freed_names {
            let name = escape_controls(name);
            eprintln!(
                "warning: {name} is no longer an own model, so clients get the hub's model of that name until you import it again"
            );
        }
        for path in &confirmation.disks {
            print_line(&format!("the disk {} is in use", escape_controls(path)))?;
        }
        if confirmation.ledger {
            print_line("the node goes on with the ledger in its cache")?;
        } else if confirmation.disks.is_empty() {
            print_line("nothing to confirm")?;
        }
        Ok(())
    }
}
