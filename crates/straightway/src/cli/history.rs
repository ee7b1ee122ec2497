//! `history`: who has kept, imported, moved, removed or purged what, and when.
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use straightway_artifacts::history::{ChangeList, HistoryItem, HoldLength, ListedChange};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::names::fetch_json;
use super::output::{escape_controls, print_json, print_table};
use super::typed_path::path_parser;
use crate::client::{Client, ClientError};
use crate::config::units::human_duration;
use crate::shown::utc_time;

const ENDPOINT: &str = "/api/changes";
const HEADINGS: [&str; 5] = ["TIME (UTC)", "TOKEN", "CLIENT", "ACTION", "WHAT"];
/// Maximum number of artifacts that the table shows per change.
const MAX_ARTIFACTS: usize = 20;
/// Number of hex digits to which the table shortens a commit hash or digest.
const SHORT_HASH_DIGITS: usize = 12;
/// Number of hex digits in a full Git commit hash.
const COMMIT_DIGITS: usize = 40;

/// Arguments of `history`.
#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    /// Only the changes of a model, image or package, such as `huggingface:ORG/MODEL`; also a version, a part of names, or a path
    name: Option<String>,
    /// Most changes to show, the newest first
    #[arg(long, short = 'n', default_value_t = 50, value_name = "CHANGES", value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// File with the node's admin token, without which a node with tokens does not say who made a change
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl HistoryArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let admin = listeners::admin_read_client(global, self.token_file.as_ref()).await?;
        let name = self.name.unwrap_or_default();
        let encoded_name = utf8_percent_encode(&name, NON_ALPHANUMERIC);
        let list =
            fetch(&admin, &format!("{ENDPOINT}?name={encoded_name}&limit={}", self.limit)).await?;
        if global.json {
            return Ok(print_json(&list)?);
        }
        if global.quiet {
            return Ok(());
        }
        if !list.changes.is_empty() {
            print_table(&HEADINGS, &list.changes.iter().flat_map(rows).collect::<Vec<_>>())?;
        }
        for note in notes(&list, &name) {
            eprintln!("note: {}", escape_controls(&note));
        }
        Ok(())
    }
}

/// Fetches the change history, including which client made each change. Only the client details require a token, so an unauthorized request
/// is retried without them.
async fn fetch(admin: &Client, path: &str) -> Result<ChangeList, CommandFailure> {
    let path_with_clients = format!("{path}&clients=true");
    match admin
        .expect_success(Method::GET, ENDPOINT, &path_with_clients, HeaderMap::new(), None)
        .await
    {
        Err(ClientError::Refused { status: StatusCode::UNAUTHORIZED, .. }) => {
            fetch_json(admin, path).await
        }
        response => Ok(serde_json::from_str(&response?.text(64 << 20).await)?),
    }
}

/// The table rows for one change. Each repeats who made the change and when, so that it makes sense in the output of `grep`.
fn rows(change: &ListedChange) -> Vec<Vec<String>> {
    let shown_artifacts = change.artifacts.iter().take(MAX_ARTIFACTS);
    let hidden_count = change.artifacts.len() - shown_artifacts.len();
    let mut subjects = Vec::new();
    if change.artifacts.is_empty() {
        subjects.extend(change.target.clone());
    }
    if hidden_count > 0 {
        subjects.push(format!("and {hidden_count} more; give a longer name, or --json"));
    }
    if change.more_artifacts > 0 {
        subjects.push(format!("and {} whose names are not recorded", change.more_artifacts));
    }
    let row = |(action, subject): (Option<&str>, String)| {
        vec![
            utc_time(change.time_ms),
            change.token.as_deref().unwrap_or("-").to_owned(),
            change.client.as_deref().unwrap_or("-").to_owned(),
            action.map_or_else(|| change.action.to_string(), str::to_owned),
            subject,
        ]
    };
    let items = shown_artifacts
        .map(|item| (label_action(item), describe_item(item, change.target.as_deref())));
    items.chain(subjects.into_iter().map(|subject| (None, subject))).map(row).collect()
}

/// The API calls all changes of labels `moved`, because its clients know no further actions.
fn label_action(item: &HistoryItem) -> Option<&'static str> {
    match item.deprecated.as_deref() {
        Some("") => Some("undeprecated"),
        Some(_) => Some("deprecated"),
        None => item.is_untagged.then_some("untagged"),
    }
}

fn describe_item(item: &HistoryItem, target: Option<&str>) -> String {
    let mut details: Vec<String> = item.tags.iter().map(ToString::to_string).collect();
    details.extend(item.from.as_deref().map(|from| format!("from {}", shorten_hash(from))));
    details.extend(
        item.deprecated.iter().filter(|it| !it.is_empty()).map(|it| format!("{:?}", &**it)),
    );
    details.extend(item.keep.map(|length| match length {
        HoldLength::Forever => "kept forever".to_owned(),
        HoldLength::Millis(ms) => format!("kept for {}", human_duration(Duration::from_millis(ms))),
    }));
    let target = target.filter(|target| !item.name.starts_with(*target));
    details.extend(target.map(|target| format!("selected by: {target}")));
    let name = shorten_hash(&item.name);
    if details.is_empty() { name.to_owned() } else { format!("{name} ({})", details.join(", ")) }
}

/// Shortens a trailing commit hash or digest to [`SHORT_HASH_DIGITS`] digits. Other text is returned unchanged.
fn shorten_hash(text: &str) -> &str {
    let start = text.rfind(['@', ':']).map_or(0, |index| index + 1);
    let version = &text[start..];
    let is_digest =
        version.len() >= COMMIT_DIGITS && version.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_digest { &text[..start + SHORT_HASH_DIGITS] } else { text }
}

/// Builds the notes printed after the history table. They explain which changes or details may be missing from it.
fn notes(list: &ChangeList, name: &str) -> Vec<String> {
    let total = list.total;
    let mut notes = Vec::new();
    if total == 0 {
        let name_suffix = if name.is_empty() { String::new() } else { format!(" of {name}") };
        notes.push(format!("no change{name_suffix} is recorded; stat NAME shows the pulls"));
    }
    if let Some(purge) = &list.wider_purge {
        let target = purge.target.as_deref().unwrap_or_default();
        let author = purge.token.as_ref().or(purge.client.as_ref());
        let author_suffix = author.map_or_default(|author| format!(" by {author}"));
        let time = utc_time(purge.time_ms);
        notes.push(format!(
            "the purge of {target}{author_suffix} at {time} UTC may have taken files of {name}"
        ));
    }
    if !list.shows_clients {
        notes.push("to see tokens, clients, and kept or purged paths, give the admin token with --token-file".to_owned());
    }
    if total > list.changes.len() {
        notes.push(format!("there are older changes; --limit {total} shows all"));
    }
    if let Some(time) = list.dropped_until_ms.map(utc_time) {
        notes.push(format!("the history is full, so some changes up to {time} UTC are gone"));
    }
    if !list.is_current {
        notes.push("this member may lack the latest changes; ask another one".to_owned());
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_shows_its_tag_and_both_versions() {
        let item = HistoryItem {
            name: format!("docker:app@sha256:{}", "b".repeat(64)).into(),
            tags: ["latest".into()].into(),
            from: Some(format!("sha256:{}", "a".repeat(64)).into()),
            ..HistoryItem::default()
        };
        let expected = "docker:app@sha256:bbbbbbbbbbbb (latest, from sha256:aaaaaaaaaaaa)";
        assert_eq!(describe_item(&item, None), expected);
    }
}
