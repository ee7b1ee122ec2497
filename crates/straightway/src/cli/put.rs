//! `put`: stores a file under a key, or several files below a prefix.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::failure::CommandFailure;
use super::files::{LocalFiles, folder_prefix};
use super::global::GlobalOptions;
use super::listeners;
use super::many::{FileProgress, for_each_file, print_skipped};
use super::output::{TransferBar, escape_controls, print_json, print_line};
use super::own_keys::OwnKeyChecker;
use super::typed_path::path_parser;
use crate::client::{Client, Fetched, PutOptions, put_file, put_stdin};
use crate::config::options::ConfigError;
use crate::config::units::{duration, human_bytes};
use crate::media_type;

/// Arguments of `put`.
#[derive(Debug, Args)]
#[command(
    override_usage = "straightway put [OPTIONS] <FILE> [KEY]\n       straightway put [OPTIONS] --to <PREFIX/> <FILE>...\n       \
                      straightway put [OPTIONS] -r <FOLDER>..."
)]
pub(super) struct PutArgs {
    /// File to store, or - for standard input; then its key [default: the file's name]
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Store all files below this prefix, under their names; / for none
    #[arg(long, value_name = "PREFIX/")]
    to: Option<String>,
    /// Store the files of directories too, under the names of the directories
    #[arg(long, short)]
    recursive: bool,
    #[command(flatten)]
    described: MetadataOptions,
    /// MIME type [default: guessed from the file's name]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Files sent at a time
    #[arg(long, short, default_value = "4", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

/// The lifetime and tags that a command sets on every object that it uploads.
#[derive(Debug, Clone, Args)]
pub(super) struct MetadataOptions {
    /// Lifetime, such as 12h [default: the node's]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_age: Option<Duration>,
    /// Tag for group invalidation; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
}

impl MetadataOptions {
    /// Whether any metadata option is set. If so, a stored object may need updating even though its content is unchanged.
    pub(super) fn is_given(&self) -> bool {
        self.max_age.is_some() || !self.tags.is_empty()
    }

    /// Builds the upload options for one object. If `content_type` is `None`, guesses the MIME type from `key`.
    pub(super) fn options(&self, key: &str, content_type: Option<&String>) -> PutOptions {
        PutOptions {
            content_type: content_type
                .cloned()
                .or_else(|| media_type::from_file_name(key).map(str::to_owned)),
            max_age: self.max_age.map(|age| age.as_secs() + u64::from(age.subsec_nanos() > 0)),
            tags: self.tags.clone(),
        }
    }
}

impl PutArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::data_client(global, self.token_file.as_ref())?.for_uploads();
        if self.to.is_some() || self.recursive {
            return self.store_all(&client, global).await;
        }
        match &*self.files {
            [file] => {
                let key = key_of(file)?;
                self.store(&client, file, key, global).await
            }
            [file, key] => {
                let Some(key_text) = key.to_str() else {
                    return Err(value_error("KEY", "is not UTF-8; write it in that encoding"));
                };
                // Warn if the key is also a file name. This happens when the shell expands `put *` in a folder with two files.
                if !global.quiet && key != file && key.is_file() {
                    eprintln!(
                        "warning: {key_text:?} is taken as the key of {}, although there is a file of this name; to store both, give --to PREFIX/",
                        file.display()
                    );
                }
                self.store(&client, file, key_text.to_owned(), global).await
            }
            files => {
                let message = format!(
                    "{} were given, but put takes one file and its key; to store all of them, give --to PREFIX/",
                    files.len()
                );
                Err(value_error("FILE", &message))
            }
        }
    }

    async fn store(
        &self,
        client: &Client,
        file: &Path,
        key: String,
        global: &GlobalOptions,
    ) -> Result<(), CommandFailure> {
        if file.is_dir() {
            let message = format!("{} is a folder; give -r to store its files", file.display());
            return Err(value_error("FILE", &message));
        }
        OwnKeyChecker::new(client).check(&key).await?;
        let options = self.described.options(&key, self.content_type.as_ref());
        let bar = Arc::new(TransferBar::new(&key, global.quiet));
        let result = if file.as_os_str() == "-" {
            put_stdin(client, &key, &options, bar.clone()).await
        } else {
            put_file(client, file, &key, &options, bar.clone()).await
        };
        bar.finish();
        print_stored(&key, &result?, global)
    }

    async fn store_all(
        &self,
        client: &Client,
        global: &GlobalOptions,
    ) -> Result<(), CommandFailure> {
        let prefix = folder_prefix(self.to.as_deref().unwrap_or_default());
        let mut files = LocalFiles::default();
        for file in &self.files {
            if file.as_os_str() == "-" {
                return Err(value_error(
                    "FILE",
                    "standard input has no name; store it with put - KEY",
                ));
            }
            files.add(file, &prefix, self.recursive);
        }
        files.refuse_duplicates();
        let LocalFiles { found: to_upload, skipped } = files;
        let is_complete = print_skipped(&skipped, global.quiet);
        let total_bytes = to_upload.iter().map(|file| file.len).sum();
        let bar = Arc::new(TransferBar::for_files(to_upload.len(), total_bytes, global.quiet));
        let own_keys = OwnKeyChecker::new(client);
        let outcome = for_each_file(to_upload, self.jobs.into(), &bar, global.json, async |file| {
            own_keys.check(&file.key).await?;
            let options = self.described.options(&file.key, self.content_type.as_ref());
            let progress = FileProgress::new(&bar);
            let outcome = put_file(client, &file.path, &file.key, &options, progress).await?;
            bar.suspend(|| print_stored(&file.key, &outcome, global))
        })
        .await;
        bar.finish();
        if outcome? && is_complete { Ok(()) } else { Err(CommandFailure::Printed) }
    }
}

/// Returns the file's name, which is the default key if there is no `KEY` argument.
fn key_of(file: &Path) -> Result<String, CommandFailure> {
    if file.as_os_str() == "-" {
        return Err(value_error("KEY", "standard input has no name; give a KEY"));
    }
    Ok(file.file_name().map_or_default(|name| name.to_string_lossy().into_owned()))
}

fn value_error(key: &'static str, message: &str) -> CommandFailure {
    ConfigError::Value { key, message: message.to_owned() }.into()
}

/// Prints that an object is stored.
pub(super) fn print_stored(
    key: &str,
    upload: &Fetched,
    global: &GlobalOptions,
) -> Result<(), CommandFailure> {
    if global.json {
        print_json(&json!({ "key": key, "bytes": upload.bytes, "sha256": upload.sha256 }))?;
    } else if !global.quiet {
        let bytes = human_bytes(upload.bytes);
        print_line(&format!("{}: {bytes} stored, sha256 {}", escape_controls(key), upload.sha256))?;
    }
    Ok(())
}
