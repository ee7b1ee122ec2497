//! `prune`: lists the old artifact versions that can be removed, and removes them with `--yes`.
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, Full};
use straightway_artifacts::commands::{PruneReason, PruneReport, PruneRequest, PruneRow};

use super::artifacts::{format_date, time_ago};
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::missing::MissingMembers;
use super::output::{print_json, print_line, print_table};
use super::typed_path::path_parser;
use super::verify::parse_name_or_prefix;
use crate::config::units::{duration, human_bytes, human_duration, trim_space_and_bom};
use crate::shown::count_with_noun;

const ENDPOINT: &str = "/api/prune";

/// Arguments of `prune`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("rule").required(true).multiple(true))]
pub(super) struct PruneArgs {
    /// Names such as huggingface:ORG/MODEL and docker:IMAGE, or their beginnings, such as pypi: [default: all]
    #[arg(value_name = "NAME", value_parser = parse_name_or_prefix)]
    names: Vec<String>,
    /// Spare the newest N versions of each name
    #[arg(long, group = "rule", value_name = "N")]
    keep_last: Option<usize>,
    /// Spare the versions that have arrived or were pulled within this time, such as 90d
    #[arg(long, visible_alias = "older-than", group = "rule", value_name = "DURATION", value_parser = parse_age)]
    unused_for: Option<Duration>,
    /// Also take tagged builds of the own images that are named, unless keep_tags of their route has the tag
    #[arg(long, requires = "names")]
    #[expect(clippy::doc_markdown, reason = "this is the text of --help")]
    untag: bool,
    /// Remove the versions in the plan, kept ones too
    #[arg(long, short)]
    yes: bool,
    /// Only show the plan, even with --yes
    #[arg(long)]
    dry_run: bool,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl PruneArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let report = self.request(global).await?;
        MissingMembers::new(report.missing_members.clone()).warn("looked at");
        let has_reason = |reason| report.versions.iter().any(|version| version.reason == reason);
        if global.json {
            print_json(&report)?;
        } else if !global.quiet || !report.removed {
            self.print(&report)?;
            if has_reason(PruneReason::Lock) {
                eprintln!(
                    "note: end the holds of an old lock with: straightway warm --keep 0 --file LOCK"
                );
            }
        }
        if has_reason(PruneReason::UnknownPulls) {
            eprintln!(
                "warning: pulls were not counted for all of that time, as after an upgrade or a long stop; give a shorter time, or only --keep-last"
            );
        }
        if report.removed && has_reason(PruneReason::MemberAway) {
            return Err(CommandFailure::Error(
                "some versions stay because a member is away; repeat the command when it is back"
                    .into(),
            ));
        }
        Ok(())
    }

    async fn request(&self, global: &GlobalOptions) -> Result<PruneReport, CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let request = serde_json::to_vec(&PruneRequest {
            names: self.names.clone(),
            keep_last: self.keep_last,
            unused_for_ms: self
                .unused_for
                .map(|age| age.as_millis().try_into().unwrap_or(u64::MAX)),
            untag: self.untag,
            remove: self.yes && !self.dry_run,
        })?;
        let body = Full::new(request.into()).map_err(|never| match never {}).boxed_unsync();
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let response =
            client.expect_success(Method::POST, ENDPOINT, ENDPOINT, headers, Some(body)).await?;
        Ok(serde_json::from_str(&response.text(256 << 20).await)?)
    }

    fn print(&self, report: &PruneReport) -> std::io::Result<()> {
        let removal_label = if report.removed { "removed" } else { "remove" };
        let cells = |version: &PruneRow| {
            vec![
                if version.remove { removal_label } else { "stays" }.to_owned(),
                version.name.clone(),
                human_bytes(version.bytes),
                if version.kept { "yes" } else { "no" }.to_owned(),
                format_date(version.arrived_ms),
                version.last_pulled_ms.map_or("-".to_owned(), time_ago),
                self.reason(version),
            ]
        };
        if !report.versions.is_empty() {
            let headings = ["PLAN", "VERSION", "SIZE", "KEPT", "ARRIVED", "LAST PULL", "REASON"];
            print_table(&headings, &report.versions.iter().map(cells).collect::<Vec<_>>())?;
        }
        let count = report.versions.iter().filter(|version| version.remove).count();
        let versions = count_with_noun(count, "version");
        let size = human_bytes(report.freed_bytes);
        let hint = if self.dry_run { "use --yes without --dry-run" } else { "add --yes" };
        print_line(&match count {
            0 => "nothing to remove".to_owned(),
            _ if report.removed => format!("removed {versions} and freed {size}"),
            _ => format!("would remove {versions} and free {size}; {hint} to do it"),
        })
    }

    fn reason(&self, version: &PruneRow) -> String {
        let count = self.keep_last.unwrap_or_default();
        let age = human_duration(self.unused_for.unwrap_or_default());
        let adapter = version.needed_by.as_deref().unwrap_or_default();
        match version.reason {
            PruneReason::Old if self.unused_for.is_some() => format!("unused for {age}"),
            PruneReason::Old if count == 0 => "no tag or lock needs it".to_owned(),
            PruneReason::Old => format!("not among the newest {count}"),
            PruneReason::Tag => format!("tagged {}", version.tags.join(", ")),
            PruneReason::Lock => "a lock file holds it".to_owned(),
            PruneReason::Needed if !version.tags.is_empty() => format!("belongs to {adapter}"),
            PruneReason::Needed => format!("the base of {adapter}"),
            PruneReason::UnknownNeeds => {
                format!("the base of {adapter} is not known; verify or rm that adapter")
            }
            PruneReason::UnknownHold => {
                "a path or perhaps a lock keeps it; rm removes it".to_owned()
            }
            PruneReason::Command => "another command uses it".to_owned(),
            PruneReason::Newest => format!("among the newest {count}"),
            PruneReason::Highest => "the highest release".to_owned(),
            PruneReason::Own => "an own version; give prune its whole name to remove it".to_owned(),
            PruneReason::LastOwn => "the last version of an own model, image or package".to_owned(),
            PruneReason::Pulled => format!("pulled within {age}"),
            PruneReason::Arrived => format!("arrived within {age}"),
            PruneReason::Young => "pushed without a tag within a day".to_owned(),
            PruneReason::UnknownPulls => format!("its use within {age} is not known"),
            PruneReason::UnknownTags => "its tags cannot be read; rm removes it".to_owned(),
            PruneReason::MemberAway => "a member is away".to_owned(),
        }
    }
}

/// Parses a duration, but rejects ambiguous values such as `30` and `6m`. The user may mean days and months, and reading them as seconds
/// and minutes would prune nearly everything.
fn parse_age(input: &str) -> Result<Duration, String> {
    let age = duration(input)?;
    let unit = trim_space_and_bom(input).trim_start_matches(|char: char| !char.is_alphabetic());
    if matches!(unit, "" | "m") && !age.is_zero() {
        return Err(format!("{input:?} needs a clear unit; write days as 90d, or minutes as 5min"));
    }
    Ok(age)
}
