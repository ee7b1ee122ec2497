//! `sync`: makes the objects below a prefix the same as the files of a folder.
use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Args;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde_json::json;

use super::failure::CommandFailure;
use super::files::{LocalFile, LocalFiles, folder_prefix};
use super::global::GlobalOptions;
use super::listeners;
use super::many::{FileProgress, for_each_file, print_skipped};
use super::names::ObjectRemover;
use super::objects::list;
use super::output::{TransferBar, escape_controls, print_json, print_line};
use super::own_keys::{OwnKeyChecker, routed_key_error};
use super::put::MetadataOptions;
use super::typed_path::path_parser;
use crate::client::{Client, ClientError, digest_of_file, put_file};
use crate::config::options::ConfigError;
use crate::config::units::human_bytes;
use crate::http::command::COMMAND_UPLOADED;

/// Arguments of `sync`.
#[derive(Debug, Args)]
pub(super) struct SyncArgs {
    /// Directory whose files are stored, including those of its subdirectories
    folder: PathBuf,
    /// Prefix of their keys, such as web/; / for none
    #[arg(value_name = "PREFIX/")]
    prefix: String,
    /// Remove objects below the prefix that have no file
    #[arg(long)]
    delete: bool,
    /// Only print what would be done
    #[arg(long, short = 'n')]
    dry_run: bool,
    #[command(flatten)]
    described: MetadataOptions,
    /// Files compared and sent at a time
    #[arg(long, short, default_value = "4", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

/// The totals for the summary of `sync`: uploaded files and bytes, unchanged files, and removed objects.
#[derive(Debug, Default)]
struct SyncTotals {
    stored_files: AtomicU64,
    stored_bytes: AtomicU64,
    unchanged_files: AtomicU64,
    removed_objects: AtomicU64,
}

impl SyncArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::data_client(global, self.token_file.as_ref())?.for_uploads();
        let prefix = folder_prefix(&self.prefix);
        if !self.folder.is_dir() {
            let message =
                format!("{} is no folder; put stores single files", self.folder.display());
            return Err(ConfigError::Value { key: "FOLDER", message }.into());
        }
        let mut files = LocalFiles::default();
        files.add_folder(&self.folder, &prefix);
        let LocalFiles { found: to_upload, skipped } = files;
        let mut is_complete = print_skipped(&skipped, global.quiet);
        // Refuse `--delete` for an empty folder. An unmounted folder looks empty, and syncing it would delete every object under the
        // prefix.
        if self.delete && to_upload.is_empty() {
            let message = format!(
                "{} has no files, so all objects below {prefix:?} would go; if this is meant, use purge",
                self.folder.display()
            );
            return Err(ConfigError::Value { key: "--delete", message }.into());
        }
        let local_keys: HashSet<String> = to_upload.iter().map(|file| file.key.clone()).collect();
        let total_bytes = to_upload.iter().map(|file| file.len).sum();
        let tally = SyncTotals::default();
        let bar = Arc::new(TransferBar::for_files(to_upload.len(), total_bytes, global.quiet));
        let own_keys = OwnKeyChecker::new(&client);
        let upload_result =
            for_each_file(to_upload, self.jobs.into(), &bar, global.json, async |file| {
                own_keys.check(&file.key).await?;
                self.send(&client, &file, &bar, &tally, global).await
            })
            .await;
        bar.finish();
        is_complete &= upload_result?;
        if self.delete && is_complete {
            self.remove_extraneous(&client, &prefix, &local_keys, &tally, global).await?;
        } else if self.delete {
            eprintln!("warning: nothing is removed, because not all files could be stored");
        }
        self.print_summary(&tally, global)?;
        if is_complete { Ok(()) } else { Err(CommandFailure::Printed) }
    }

    /// Uploads a file, or only reports it in a dry run. Skips the file if the node has the same content and no metadata option is set.
    async fn send(
        &self,
        client: &Client,
        file: &LocalFile,
        bar: &Arc<TransferBar>,
        tally: &SyncTotals,
        global: &GlobalOptions,
    ) -> Result<(), CommandFailure> {
        if !self.described.is_given() && is_stored(client, file).await? {
            tally.unchanged_files.fetch_add(1, Ordering::Relaxed);
            bar.advance(file.len);
            return Ok(());
        }
        let mut bytes = file.len;
        if !self.dry_run {
            let options = self.described.options(&file.key, None);
            bytes = put_file(client, &file.path, &file.key, &options, FileProgress::new(bar))
                .await?
                .bytes;
        }
        tally.stored_files.fetch_add(1, Ordering::Relaxed);
        tally.stored_bytes.fetch_add(bytes, Ordering::Relaxed);
        bar.suspend(|| self.print_action(&file.key, "stored", Some(bytes), global))
    }

    async fn remove_extraneous(
        &self,
        client: &Client,
        prefix: &str,
        local_keys: &HashSet<String>,
        tally: &SyncTotals,
        global: &GlobalOptions,
    ) -> Result<(), CommandFailure> {
        let admin = listeners::admin_read_client(global, self.token_file.as_ref()).await?;
        let mut remover = ObjectRemover::new(client, COMMAND_UPLOADED);
        for object in list(&admin, prefix).await? {
            let Some(key) = object["key"].as_str().filter(|key| !local_keys.contains(*key)) else {
                continue;
            };
            if !self.dry_run {
                // Send `If-Match`, so that an object replaced since the listing is not deleted.
                let etag =
                    object["etag"].as_str().and_then(|etag| HeaderValue::try_from(etag).ok());
                let headers = etag.map(|etag| (header::IF_MATCH, etag)).into_iter().collect();
                if remover.remove(key, headers).await?.is_none() {
                    continue;
                }
            }
            tally.removed_objects.fetch_add(1, Ordering::Relaxed);
            self.print_action(key, "removed", None, global)?;
        }
        Ok(())
    }

    fn print_action(
        &self,
        key: &str,
        action: &str,
        bytes: Option<u64>,
        global: &GlobalOptions,
    ) -> Result<(), CommandFailure> {
        if global.json {
            print_json(
                &json!({ "key": key, "bytes": bytes, "done": action, "dry_run": self.dry_run }),
            )?;
        } else if !global.quiet {
            let dry_run_prefix = if self.dry_run { "would be " } else { "" };
            let size = bytes.map_or_else(String::new, |bytes| human_bytes(bytes) + " ");
            print_line(&format!("{}: {size}{dry_run_prefix}{action}", escape_controls(key)))?;
        }
        Ok(())
    }

    fn print_summary(
        &self,
        tally: &SyncTotals,
        global: &GlobalOptions,
    ) -> Result<(), CommandFailure> {
        if global.json || global.quiet {
            return Ok(());
        }
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let removed = match count(&tally.removed_objects) {
            0 => String::new(),
            removed => format!(", {removed} removed"),
        };
        print_line(&format!(
            "{}{} stored ({}), {} unchanged{removed}",
            if self.dry_run { "nothing was changed; it would be: " } else { "" },
            count(&tally.stored_files),
            human_bytes(count(&tally.stored_bytes)),
            count(&tally.unchanged_files),
        ))?;
        Ok(())
    }
}

/// Whether the node already stores the content of `file` under its key. The file is hashed only if the lengths match.
async fn is_stored(client: &Client, file: &LocalFile) -> Result<bool, CommandFailure> {
    let path = Client::key_path(&file.key);
    let response =
        client.expect_success(Method::HEAD, &file.key, &path, HeaderMap::new(), None).await;
    let response = match response {
        Err(ClientError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Ok(false),
        Err(ClientError::Refused { status: StatusCode::CONFLICT, .. }) => {
            return Err(routed_key_error(&file.key));
        }
        response => response?,
    };
    let len = response.header(header::CONTENT_LENGTH).and_then(|len| len.parse::<u64>().ok());
    if len != Some(file.len) {
        return Ok(false);
    }
    let sha256 = digest_of_file(&file.path).await?;
    Ok(response.header(header::ETAG).is_some_and(|etag| etag.trim_matches('"') == &sha256[..32]))
}
