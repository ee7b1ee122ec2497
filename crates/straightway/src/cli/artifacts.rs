//! Handles artifact names such as `huggingface:ORG/MODEL` in the commands `ls`, `stat`, `rm` and `purge`.
use std::borrow::Cow;
use std::io::IsTerminal as _;
use std::time::Duration;

use http::{HeaderMap, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use straightway_artifacts::commands::{ArtifactRemoval, KeptNames};
use straightway_artifacts::search::no_match_text;
use straightway_artifacts::stored::MissingReason;
use straightway_mirrors::{ArtifactName, NameError};
use straightway_proxy::probe::PullClient;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::missing::MissingMembers;
use super::names::fetch_json;
use super::output::{escape_controls, print_error, print_json, print_line, print_table};
use super::question::MAX_RESPONSE_BYTES;
use super::{argument_tips, tag_changes};
use crate::admin::artifacts::MAX_LIMIT;
use crate::artifacts::filter::{MirrorPrefixes, NameFilter};
use crate::artifacts::row::{ArtifactList, ArtifactRow, FileRow, KeptState, PullRow, UnstoredRow};
use crate::client::{Client, ClientError};
use crate::clock::now_ms;
use crate::config::options::ConfigError;
use crate::config::units::{human_bytes, human_duration};
use crate::shown::{count_with_noun, utc_time};

const ENDPOINT: &str = "/api/artifacts";
/// Number of hex digits to which tables shorten a commit hash or digest.
const SHORT_HASH_DIGITS: usize = 12;
const WITHDRAWN: &str =
    "its service no longer lists it; unless it is denied, clients that pin it still get it";

/// Whether `input` starts with a mirror kind and a colon, such as `huggingface:`.
pub(super) fn has_kind(input: &str) -> bool {
    ArtifactName::parse_prefix(input) != Err(NameError::NoKind)
}

/// Parses the user's `input` as an artifact name, or as a name prefix if `is_prefix` is true.
///
/// Returns `None` if the input should be treated as an object key instead. That is the case if it names no mirror kind that the node has,
/// if it matches a stored object's key, or if the node cannot be queried.
pub(super) async fn parse_name_unless_key(
    admin: &Client,
    input: &str,
    is_prefix: bool,
) -> Result<Option<NameFilter>, CommandFailure> {
    let kind = input
        .split_once(':')
        .and_then(|(kind, _)| ArtifactName::parse_prefix(&format!("{kind}:")).ok());
    let Some(kind) = kind.map(|name| name.kind.about().name) else { return Ok(None) };
    let path = format!("/api/resolve?kind={kind}");
    let mirrors: MirrorPrefixes = match admin
        .expect_success(Method::GET, "/api/resolve", &path, HeaderMap::new(), None)
        .await
    {
        Ok(response) => serde_json::from_str(&response.text(1 << 20).await)?,
        // The listener with TLS refuses the token, which says nothing about the input.
        Err(error @ ClientError::Refused { status, .. })
            if matches!(status.as_u16(), 401 | 403) =>
        {
            return Err(error.into());
        }
        // An older node rejects this query, so treat the input as an object key.
        Err(ClientError::Refused { .. }) => return Ok(None),
        // The admin listener is unavailable. Treat the input as an object key, because keys need only the data listener.
        Err(error) => {
            eprintln!(
                "warning: {} is taken for a key, because names need the admin listener: {}",
                escape_controls(input),
                escape_controls(&error.to_string())
            );
            return Ok(None);
        }
    };
    if mirrors.paths.is_empty() {
        return Ok(None);
    }
    if is_object_key(admin, input, is_prefix).await {
        return Ok(None);
    }
    let name = if is_prefix { ArtifactName::parse_prefix(input) } else { input.parse() };
    let name =
        name.map_err(|error| ConfigError::Value { key: "name", message: error.to_string() })?;
    Ok(Some(NameFilter { name, mirrors }))
}

async fn is_object_key(admin: &Client, input: &str, is_prefix: bool) -> bool {
    let prefix = utf8_percent_encode(input, NON_ALPHANUMERIC);
    let page = fetch_json::<Value>(admin, &format!("/api/objects?prefix={prefix}&limit=1")).await;
    // Listing one object is enough, because an exact match sorts before all longer keys with the same prefix.
    page.is_ok_and(|page| {
        page["objects"][0]["key"].as_str().is_some_and(|key| is_prefix || key == input)
    })
}

/// Reports that the user's `input` matched nothing. Returns an error if the parsed `name` includes a repository, as in
/// `huggingface:ORG/MODEL`. Otherwise prints at most a notice.
pub(super) fn report_no_match(
    global: &GlobalOptions,
    input: &str,
    name: Option<&ArtifactName>,
) -> Result<(), CommandFailure> {
    let Some(name) = name.filter(|name| !name.repository.is_empty()) else {
        if !global.quiet && !global.json && !input.is_empty() {
            let hint = if name.is_none() && has_kind(input) {
                ", and the node has no mirror of that kind"
            } else {
                ""
            };
            eprintln!(
                "nothing that is stored matches {}{hint}",
                escape_controls(&crate::shown::redacted_key(input))
            );
            argument_tips::print(global, argument_tips::for_name(input));
        }
        return Ok(());
    };
    Err(CommandFailure::Error(no_match_error(name)))
}

fn no_match_error(name: &ArtifactName) -> Box<dyn std::error::Error + Send + Sync> {
    no_match_text(name).into()
}

/// Prints the artifacts that match `name`, for `ls`.
pub(super) async fn list(
    global: &GlobalOptions,
    admin: &Client,
    name: &ArtifactName,
) -> Result<(), CommandFailure> {
    let list: ArtifactList =
        fetch_json(admin, &format!("{}&limit={MAX_LIMIT}", request_target(name))).await?;
    let is_empty = list.artifacts.is_empty();
    print_list(global, list)?;
    if is_empty { report_no_match(global, &name.to_string(), Some(name)) } else { Ok(()) }
}

/// Fetches the node's list of stored models, images and packages from the admin API.
pub(super) async fn fetch_all(admin: &Client) -> Result<ArtifactList, CommandFailure> {
    fetch_json(admin, &format!("{ENDPOINT}?limit={MAX_LIMIT}")).await
}

pub(super) fn print_list(global: &GlobalOptions, list: ArtifactList) -> Result<(), CommandFailure> {
    let ArtifactList { artifacts: rows, total, missing_members, .. } = list;
    MissingMembers::new(missing_members).warn("listed");
    if total > rows.len() {
        eprintln!("warning: only {} of {total} are listed; give a longer name", rows.len());
    }
    if global.json {
        print_json(&rows)?;
    } else if !rows.is_empty() {
        let mut headings =
            vec!["NAME", "REVISION", "SIZE", "COMPLETE", "KEPT", "LAST PULL", "ARRIVED"];
        let has_warnings = rows.iter().any(|row| row.withdrawn || row.denied.is_some());
        headings.extend(has_warnings.then_some("WARNING"));
        let is_terminal = std::io::stdout().is_terminal();
        let cells = |row: &ArtifactRow| {
            let stored_size = human_bytes(row.stored_bytes);
            let size = match row.bytes.map(human_bytes) {
                Some(total_size) if row.state.lost => format!("{stored_size} of {total_size}"),
                Some(total_size) => total_size,
                None if row.state.lost => stored_size,
                None => format!("{stored_size} or more"),
            };
            let mut cells = vec![
                row.name.clone(),
                format_revision(row, is_terminal),
                size,
                format_completeness(row),
                format_keep(row),
                format_last_pull(&row.pulls),
                format_date(row.arrived_ms),
            ];
            cells.extend(has_warnings.then(|| format_warnings(row).to_owned()));
            cells
        };
        print_table(&headings, &rows.iter().map(cells).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Prints an artifact's details for `stat`, and fails if the artifact is incomplete. If `name` has no version, shows the default version,
/// or all versions if the default is not stored.
pub(super) async fn describe(
    global: &GlobalOptions,
    admin: &Client,
    name: &ArtifactName,
) -> Result<(), CommandFailure> {
    let path = format!("{}&files=true", request_target(name));
    // Ask for the list of pulling clients explicitly, because only then does the node demand a token. If authorization fails, retry without
    // that list.
    let path_with_clients = format!("{path}&clients=true");
    let list: ArtifactList = match admin
        .expect_success(Method::GET, ENDPOINT, &path_with_clients, HeaderMap::new(), None)
        .await
    {
        Err(ClientError::Refused { status: StatusCode::UNAUTHORIZED, .. }) => {
            fetch_json(admin, &path).await?
        }
        response => serde_json::from_str(&response?.text(256 << 20).await)?,
    };
    MissingMembers::new(list.missing_members).warn("counted");
    let is_default = |row: &ArtifactRow| {
        row.pointers.iter().any(|pointer| Some(&**pointer) == name.kind.default_version())
    };
    let mut rows = list.artifacts;
    if name.version.is_none() && rows.iter().any(is_default) {
        rows.retain(is_default);
    }
    if rows.is_empty() {
        print_unstored(global, &list.not_stored)?;
        return report_no_match(global, "", Some(name));
    }
    for (index, row) in rows.iter().enumerate() {
        if global.json {
            print_json(row)?;
        } else {
            (index > 0).then(|| print_line("")).transpose()?;
            print_details(row)?;
        }
    }
    let Some(row) = rows.iter().find(|row| !row.complete) else { return Ok(()) };
    if let Some(fault) = &row.state.fault {
        let message = format!("{} is kept, but {}", row.versioned_name, escape_controls(fault));
        return Err(CommandFailure::Error(message.into()));
    }
    let missing_count = row.files.iter().flatten().filter(|file| file.missing.is_some()).count();
    let problem =
        match (row.state.lost_files, missing_count.saturating_sub(row.state.omitted_files)) {
            (0, _) if row.state.lost => "has lost a list that leads to its files".to_owned(),
            (0, 0) => "lacks the list of its files".to_owned(),
            (0, count) => format!("lacks {}", count_with_noun(count, "file")),
            (count, _) => format!("has lost {}", count_with_noun(count, "kept file")),
        };
    let remedy = row.state.remedy(name, &row.versioned_name);
    Err(CommandFailure::Error(format!("{} {problem}; {remedy}", row.versioned_name).into()))
}

/// Removes the artifacts that match `name` and prints the result, for `rm`. Returns `false` if nothing matches or a member did not answer,
/// so that the command can go on with other names.
pub(super) async fn remove_and_report(
    global: &GlobalOptions,
    admin: &Client,
    name: &ArtifactName,
) -> Result<bool, CommandFailure> {
    let Some(removal) = remove(admin, name, false).await? else {
        print_error(&*no_match_error(name), global.json);
        return Ok(false);
    };
    let is_complete = removal.missing_members.is_empty();
    if global.json {
        let mut report = json!(removal.kept.tags);
        report["key"] = name.to_string().into();
        report["removed"] = true.into();
        report["versions"] = json!(removal.removed);
        report["complete"] = is_complete.into();
        print_json(&report)?;
    } else if !global.quiet {
        let name = [name.to_string()];
        let outcome = if is_complete { "removed" } else { "not completely removed" };
        for version in if removal.removed.is_empty() { &name[..] } else { &removal.removed } {
            print_line(&format!("{}: {outcome}", escape_controls(version)))?;
        }
    }
    tag_changes::report(global, &removal.kept.tags);
    Ok(is_complete)
}

/// Asks the node to remove the artifacts that match `name`, or only to mark them stale if `is_soft` is true. Returns `None` if nothing
/// matches.
pub(super) async fn remove(
    admin: &Client,
    name: &ArtifactName,
    is_soft: bool,
) -> Result<Option<ArtifactRemoval>, CommandFailure> {
    let path = format!("{}&beginning={}&soft={is_soft}", request_target(name), name.is_beginning);
    let removal: ArtifactRemoval =
        match admin.expect_success(Method::DELETE, ENDPOINT, &path, HeaderMap::new(), None).await {
            Err(ClientError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Ok(None),
            response => serde_json::from_str(&response?.text(64 << 20).await)?,
        };
    MissingMembers::new(removal.missing_members.clone())
        .warn("all removed, so repeat the command when it is back");
    let has_matches =
        !removal.removed.is_empty() || removal.purged > 0 || !removal.kept.spared.is_empty();
    if !has_matches && removal.missing_members.is_empty() {
        eprintln!(
            "warning: no member that answers has {name}; the others remove it when they return"
        );
    }
    if removal.may_leave_parts {
        let all_versions = ArtifactName { version: None, ..name.clone() };
        eprintln!(
            "warning: a member is away, so parts of {name} may stay under their commits or digests; rm {all_versions} removes all versions"
        );
    }
    // An older node reports only these.
    for tag in removal.removed_tags.iter().filter(|_| removal.kept.tags.is_empty()) {
        eprintln!(
            "warning: {} has gone with {name}; to give it to another version, import or warm that one again",
            escape_controls(tag)
        );
    }
    if removal.is_leased {
        eprintln!(
            "warning: a running command uses files of {name}; they go when it ends, unless it keeps them"
        );
    }
    Ok(Some(removal))
}

/// Asks the node which kept (eviction-protected) artifacts [`remove`] would delete. An older node rejects this dry run and deletes nothing.
pub(super) async fn preview_removal(
    admin: &Client,
    name: &ArtifactName,
) -> Result<KeptNames, CommandFailure> {
    let path = format!("{}&beginning={}&dry_run=true", request_target(name), name.is_beginning);
    let response =
        admin.expect_success(Method::DELETE, ENDPOINT, &path, HeaderMap::new(), None).await?;
    Ok(serde_json::from_str(&response.text(MAX_RESPONSE_BYTES).await)?)
}

fn request_target(name: &ArtifactName) -> String {
    format!("{ENDPOINT}?name={}", utf8_percent_encode(&name.to_string(), NON_ALPHANUMERIC))
}

fn print_details(row: &ArtifactRow) -> std::io::Result<()> {
    let total_suffix = row.bytes.map_or_default(|bytes| format!(" of {}", human_bytes(bytes)));
    let shortage =
        row.shortage.map(|shortage| format!("replicas are missing, because {}", shortage.advice()));
    for (label, text) in [
        ("name", row.name.clone()),
        ("revision", format_revision(row, false)),
        ("platforms", row.platforms.join(", ")),
        ("stored", format!("{}{total_suffix}", human_bytes(row.stored_bytes))),
        ("complete", format_completeness(row)),
        ("kept", format_keep(row)),
        ("warning", shortage.unwrap_or_default()),
        ("withdrawn", if row.withdrawn { WITHDRAWN.to_owned() } else { String::new() }),
        ("denied", row.denied.clone().unwrap_or_default()),
        ("arrived", format_date(row.arrived_ms)),
    ] {
        if !text.is_empty() {
            print_line(&format!("{label:<11}{}", escape_controls(&text)))?;
        }
    }
    print_pulls(&row.pulls)?;
    let cells = |file: &FileRow| {
        let state = match file.missing {
            None if file.kept && is_partly_kept(row) => Cow::Borrowed("stored, kept"),
            None => Cow::Borrowed("stored"),
            Some(MissingReason::NotChosen) => Cow::Borrowed("not chosen"),
            Some(reason) if file.stored_bytes == 0 => {
                format!("missing: it {}", reason.cause()).into()
            }
            Some(reason) => {
                format!("{} stored; the rest {}", human_bytes(file.stored_bytes), reason.cause())
                    .into()
            }
        };
        vec![file.name.clone(), file.bytes.map_or("-".to_owned(), human_bytes), state.into_owned()]
    };
    let check_cells = |file: &FileRow| {
        let last_check = file.checked_ms.map_or("-".to_owned(), time_ago);
        vec![file.name.clone(), last_check, file.digest.clone().unwrap_or("-".to_owned())]
    };
    let files = || row.files.iter().flatten();
    print_line("")?;
    print_table(&["FILE", "SIZE", "STATE"], &files().map(cells).collect::<Vec<_>>())?;
    print_line("")?;
    print_table(&["FILE", "CHECKED", "DIGEST"], &files().map(check_cells).collect::<Vec<_>>())
}

fn print_unstored(global: &GlobalOptions, rows: &[UnstoredRow]) -> Result<(), CommandFailure> {
    for row in rows {
        if global.json {
            print_json(row)?;
        } else {
            print_line(&format!("name       {}", escape_controls(&row.versioned_name)))?;
            print_line("stored     no")?;
            print_pulls(&row.pulls)?;
            print_line("")?;
        }
    }
    Ok(())
}

fn print_pulls(row: &PullRow) -> std::io::Result<()> {
    let token = row.last_token.as_ref().map(|token| format!(" with the token {token}"));
    let client = row.last_client.map(|address| format!(", by {address}"));
    let last_pull: String =
        [Some(format_last_pull(row)), client, token].into_iter().flatten().collect();
    print_line(&format!("pulls      {}", row.count))?;
    print_line(&format!("last pull  {}", escape_controls(&last_pull)))?;
    if let Some(time_ms) = row.clients_dropped_until_ms {
        print_line(&format!(
            "warning    some clients whose last pull was at or before {} are dropped, for lack of room; search the access log for them",
            utc_time(time_ms)
        ))?;
    }
    if row.recent_clients.is_empty() {
        let is_hidden = row.last_pulled_ms.is_some() && row.last_client.is_none();
        let hint = "pulled by  shown only with the admin token; give it with --token-file";
        return if is_hidden { print_line(hint) } else { Ok(()) };
    }
    let cells = |client: &PullClient| {
        vec![
            client.address.map_or("-".to_owned(), |address| address.to_string()),
            client.token.clone().unwrap_or("-".to_owned()),
            time_ago(client.last_ms),
        ]
    };
    let rows: Vec<_> = row.recent_clients.iter().map(cells).collect();
    print_line("")?;
    print_table(&["PULLED BY", "TOKEN", "LAST PULL"], &rows)
}

/// Formats an artifact's revision as `REVISION (TAG, …)`. Omits the branches and tags if the row's name already shows them. `is_short`
/// abbreviates a hash.
fn format_revision(row: &ArtifactRow, is_short: bool) -> String {
    let revision = row.revision.as_deref().unwrap_or("-");
    let digits = revision.rsplit(':').next().unwrap_or(revision);
    let is_hash = digits.len() >= 40 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let revision = if is_short && is_hash { &digits[..SHORT_HASH_DIGITS] } else { revision };
    let is_in_name = |pointer: &String| row.name.ends_with(&format!(":{pointer}"));
    if row.pointers.iter().all(is_in_name) {
        revision.to_owned()
    } else {
        format!("{revision} ({})", row.pointers.join(", "))
    }
}

fn format_completeness(row: &ArtifactRow) -> String {
    match row.bytes {
        _ if row.complete => "yes".to_owned(),
        _ if row.state.lost_files > 0 => {
            format!("no ({} lost)", count_with_noun(row.state.lost_files, "file"))
        }
        _ if row.state.lost => "no (list lost)".to_owned(),
        _ if row.state.fault.is_some() && row.bytes <= Some(row.stored_bytes) => {
            "no (not served)".to_owned()
        }
        // Cap the percentage at 99, because the artifact is incomplete.
        Some(bytes) => format!(
            "no ({} %)",
            (u128::from(row.stored_bytes) * 100 / u128::from(bytes.max(1))).min(99)
        ),
        None => "no (no list)".to_owned(),
    }
}

fn format_keep(row: &ArtifactRow) -> String {
    let KeptState { kept_files, total_files, .. } = row.state;
    let keep_time = match (row.kept, row.kept_until_ms) {
        (false, _) => "no".to_owned(),
        (true, None) => "forever".to_owned(),
        (true, Some(until_ms)) => format!("for {}", time_between(now_ms(), until_ms)),
    };
    let files = is_partly_kept(row).then(|| format!("{kept_files} of {total_files} files"));
    let notes: Vec<_> =
        files.into_iter().chain(row.shortage.map(|shortage| shortage.to_string())).collect();
    if notes.is_empty() { keep_time } else { format!("{keep_time} ({})", notes.join(", ")) }
}

fn is_partly_kept(row: &ArtifactRow) -> bool {
    (1..row.state.total_files).contains(&row.state.kept_files)
}

fn format_warnings(row: &ArtifactRow) -> &'static str {
    match (row.withdrawn, row.denied.is_some()) {
        (true, true) => "withdrawn, denied",
        (true, false) => "withdrawn",
        (false, true) => "denied",
        (false, false) => "-",
    }
}

fn format_last_pull(row: &PullRow) -> String {
    row.last_pulled_ms.map_or("-".to_owned(), time_ago)
}

pub(super) fn time_ago(time_ms: u64) -> String {
    format!("{} ago", time_between(time_ms, now_ms()))
}

/// The day in UTC, as `2026-01-31`.
pub(super) fn format_date(time_ms: Option<u64>) -> String {
    time_ms.map_or("-".to_owned(), |ms| {
        utc_time(ms).chars().take_while(|character| *character != ' ').collect()
    })
}

fn time_between(from_ms: u64, to_ms: u64) -> String {
    human_duration(Duration::from_secs(to_ms.saturating_sub(from_ms) / 1000))
}
