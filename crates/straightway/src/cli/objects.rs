//! `get`, `ls`, `rm`: objects of a running node.
use std::borrow::Cow;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use http::{HeaderMap, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use straightway_artifacts::commands::KeptNames;

use super::argument_tips;
use super::artifacts::{self, has_kind, parse_name_unless_key, report_no_match};
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::missing::MissingMembers;
use super::names::{self, ObjectRemover, fetch_json};
use super::output::{TransferBar, escape_controls, print_json, print_line, print_table};
use super::question;
use super::typed_path::path_parser;
use crate::client::{Client, ClientError, download_to_file, download_to_writer};
use crate::clock::now_ms;
use crate::config::units::{human_bytes, human_duration};
use crate::http::command::COMMAND_NAME;
use crate::objects::names::is_url;
use crate::shown::{count_with_noun, redacted_key};

/// Arguments of `get`.
#[derive(Debug, Args)]
pub(super) struct GetArgs {
    /// Key of the object; behind a route also its path or URL
    key: String,
    /// File to write [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// File with the node's bearer token, if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl GetArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        names::refuse_redacted(&self.key)?;
        let client =
            listeners::data_read_client(global, self.token_file.as_ref())?.for_name(&self.key);
        let bar = TransferBar::new(&self.key, global.quiet);
        let download = match &self.output {
            Some(path) => download_to_file(&client, &self.key, path, &bar).await,
            None => download_to_writer(&client, &self.key, tokio::io::stdout(), &bar).await,
        };
        bar.finish();
        let (download, is_verified) = download?;
        let Some(path) = self.output else { return Ok(()) };
        if global.json {
            print_json(
                &json!({ "key": self.key, "file": path, "bytes": download.bytes, "resumed": download.resumed, "sha256": download.sha256 }),
            )?;
        } else if !global.quiet {
            let resumed_note = if download.resumed > 0 {
                format!(" ({} were there)", human_bytes(download.resumed))
            } else {
                String::new()
            };
            let verified_note = if is_verified { " verified" } else { "" };
            print_line(&format!(
                "{}: {}{resumed_note}, sha256 {}{verified_note}",
                path.display(),
                human_bytes(download.bytes),
                download.sha256
            ))?;
        }
        Ok(())
    }
}

/// Arguments of `ls`.
#[derive(Debug, Args)]
pub(super) struct LsArgs {
    /// Show only objects whose keys, paths or URLs begin with this; or KIND: and the beginning of a name, such as huggingface:ORG/
    #[arg(default_value = "")]
    prefix: String,
    /// File with the node's bearer token, if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
struct Page {
    objects: Vec<Value>,
    /// Where the next page begins, as a number or a key. `None` if this is the last page.
    cursor: Option<Value>,
    #[serde(default)]
    missing_members: Value,
}

impl LsArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_read_client(global, self.token_file.as_ref()).await?;
        if let Some(filter) = parse_name_unless_key(&client, &self.prefix, true).await? {
            return artifacts::list(global, &client, &filter.name).await;
        }
        let mut missing_members = MissingMembers::default();
        let listing = async {
            let mut objects = Vec::new();
            for prefix in names::resolve_prefixes(global, &client, &self.prefix).await? {
                objects
                    .extend(list_tracking_missing(&client, &prefix, &mut missing_members).await?);
            }
            Ok(objects)
        };
        let objects = match listing.await {
            // The listener with TLS shows a team's token the catalogue, but no keys.
            Err(failure) if self.prefix.is_empty() && is_forbidden(&failure) => {
                return artifacts::print_list(global, artifacts::fetch_all(&client).await?);
            }
            objects => objects?,
        };
        if self.prefix.is_empty()
            && !global.json
            && std::io::stdout().is_terminal()
            && objects.iter().any(is_response)
            && let Ok(list) = artifacts::fetch_all(&client).await
            && !list.artifacts.is_empty()
        {
            artifacts::print_list(global, list)?;
            return Ok(print_below_artifacts(objects)?);
        }
        missing_members.warn("listed");
        if objects.is_empty() {
            report_no_match(global, &self.prefix, None)?;
        }
        if global.json {
            print_json(&objects)?;
        } else if std::io::stdout().is_terminal() {
            print_objects(&objects)?;
        } else {
            use std::io::Write;
            let mut out = super::output::stdout();
            for object in &objects {
                writeln!(out, "{}", escape_controls(&display_key(object)))?;
            }
        }
        Ok(())
    }
}

fn is_forbidden(failure: &CommandFailure) -> bool {
    let CommandFailure::Error(error) = failure else { return false };
    matches!(error.downcast_ref(), Some(ClientError::Refused { status: StatusCode::FORBIDDEN, .. }))
}

fn is_response(object: &Value) -> bool {
    object["key"].as_str().is_some_and(is_url)
}

fn print_objects(objects: &[Value]) -> std::io::Result<()> {
    let now_ms = now_ms();
    let rows: Vec<Vec<String>> = objects.iter().map(|object| format_row(object, now_ms)).collect();
    print_table(&["KEY", "SIZE", "TYPE", "AGE", "EXPIRES"], &rows)
}

/// Prints the part of `ls` below the artifact table: the uploaded objects, and the number of cached responses. The responses are not
/// listed, because mirror keys are too long to read.
fn print_below_artifacts(objects: Vec<Value>) -> std::io::Result<()> {
    let (responses, uploads): (Vec<_>, Vec<_>) = objects.into_iter().partition(is_response);
    if !uploads.is_empty() {
        print_line("")?;
        print_objects(&uploads)?;
    }
    let count = count_with_noun(responses.len(), "stored response");
    print_line(&format!("\n{count}; 'ls /PATH' or 'ls | less' lists their keys"))
}

/// All objects whose keys begin with `prefix`, in the order of their keys.
pub(super) async fn list(client: &Client, prefix: &str) -> Result<Vec<Value>, CommandFailure> {
    list_tracking_missing(client, prefix, &mut MissingMembers::default()).await
}

/// Lists the objects whose keys start with `prefix`, sorted by key. Adds the cluster members that did not respond to `missing_members`.
async fn list_tracking_missing(
    client: &Client,
    prefix: &str,
    missing_members: &mut MissingMembers,
) -> Result<Vec<Value>, CommandFailure> {
    let mut objects = Vec::new();
    let prefix = utf8_percent_encode(prefix, NON_ALPHANUMERIC);
    let mut path = format!("/api/objects?prefix={prefix}&limit=1000");
    loop {
        let page: Page = fetch_json(client, &path).await?;
        objects.extend(page.objects);
        missing_members.add(page.missing_members);
        let cursor = match page.cursor {
            None => break,
            Some(Value::String(key)) => key,
            Some(position) => position.to_string(),
        };
        let cursor = utf8_percent_encode(&cursor, NON_ALPHANUMERIC);
        path = format!("/api/objects?prefix={prefix}&limit=1000&cursor={cursor}");
    }
    objects.sort_by(|a, b| a["key"].as_str().cmp(&b["key"].as_str()));
    Ok(objects)
}

/// Returns an object's key for display, with secrets in a URL redacted. Keys of uploaded objects are not redacted, because scripts pass
/// them to other commands.
fn display_key(object: &Value) -> Cow<'_, str> {
    let key = object["key"].as_str().unwrap_or_default();
    if is_url(key) { Cow::Owned(redacted_key(key)) } else { Cow::Borrowed(key) }
}

fn format_row(object: &Value, now_ms: u64) -> Vec<String> {
    let text = |name: &str| object[name].as_str().unwrap_or("-").to_owned();
    let number = |name: &str| object[name].as_u64();
    let stored = number("stored_ms").unwrap_or(now_ms);
    let format_span = |from_ms: u64, to_ms: u64| {
        human_duration(Duration::from_millis(to_ms.saturating_sub(from_ms)))
    };
    let remaining = number("expires_ms").map(|expires_ms| {
        if expires_ms > now_ms { format_span(now_ms, expires_ms) } else { "stale".to_owned() }
    });
    let len = number("len").unwrap_or(0);
    let size = human_bytes(len);
    let partial_bytes = number("stored_bytes").filter(|stored| *stored < len);
    vec![
        display_key(object).into_owned(),
        partial_bytes.map_or(size.clone(), |stored| format!("{} of {size}", human_bytes(stored))),
        text("content_type"),
        format_span(stored, now_ms),
        remaining.unwrap_or_else(|| "-".to_owned()),
    ]
}

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub(super) struct RmArgs {
    /// Keys to remove from the cache; behind a route also paths or URLs, or names such as huggingface:ORG/MODEL
    #[arg(required = true)]
    keys: Vec<String>,
    /// Do not ask on a terminal before a file of a kept artifact is removed
    #[arg(long, short)]
    yes: bool,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl RmArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::data_client(global, self.token_file.as_ref())?;
        self.keys.iter().map(String::as_str).try_for_each(names::refuse_redacted)?;
        let mut remover = ObjectRemover::new(&client, COMMAND_NAME);
        if !self.yes && question::can_prompt(global) {
            let mut preview = async || {
                let mut kept_names = KeptNames::default();
                // Do not ask for confirmation of artifact names, because a name already states which artifact is removed.
                for key in self.keys.iter().filter(|key| !has_kind(key)) {
                    kept_names.merge(remover.preview(key).await?);
                }
                Ok::<_, CommandFailure>(kept_names)
            };
            let kept_names = preview().await?;
            Box::pin(question::confirm_deletion(kept_names, preview)).await?;
        }
        let mut has_failed = false;
        for key in &self.keys {
            if has_kind(key)
                && let admin = listeners::admin_client(global, self.token_file.as_ref()).await?
                && let Some(filter) = parse_name_unless_key(&admin, key, false).await?
            {
                has_failed |= !artifacts::remove_and_report(global, &admin, &filter.name).await?;
                continue;
            }
            let Some(kept_names) = remover.remove(key, HeaderMap::new()).await? else {
                has_failed = true;
                eprintln!("error: {}: no such object", escape_controls(key));
                argument_tips::print(global, argument_tips::for_name(key));
                continue;
            };
            if global.json {
                let mut output = json!(kept_names);
                output["key"] = key.as_str().into();
                output["removed"] = true.into();
                print_json(&output)?;
            } else if !global.quiet {
                question::report_deleted(&kept_names);
                print_line(&format!("{}: removed", escape_controls(key)))?;
            }
            super::tag_changes::report(global, &kept_names.tags);
        }
        if has_failed { Err(CommandFailure::Printed) } else { Ok(()) }
    }
}
