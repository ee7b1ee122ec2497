//! `verify`: makes a node check and repair every replica of the given artifacts.
use std::path::PathBuf;

use clap::Args;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, Full};
use straightway_artifacts::commands::{CheckState, VerifiedArtifact, VerifyReport};
use straightway_mirrors::{ArtifactName, NameError};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::missing::MissingMembers;
use super::output::{TransferBar, escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use crate::artifacts::verify_messages::{VerifyLine, VerifyRequest};
use crate::client::Progress as _;
use crate::config::units::{human_bytes, trim_space_and_bom};
use crate::shown::count_with_noun;

const ENDPOINT: &str = "/api/verify";
/// Maximum size of the verification report, which arrives as one line. It takes about 200 bytes per listed file.
const MAX_LINE_BYTES: usize = 1 << 30;

/// Arguments of `verify`.
#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    /// Names such as huggingface:ORG/MODEL and docker:IMAGE:TAG, or their beginnings, such as pypi:
    #[arg(required = true, value_name = "NAME", value_parser = parse_name_or_prefix)]
    names: Vec<String>,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl VerifyArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let bar = TransferBar::new("verifying", global.quiet || global.json);
        let report = self.request(global, &bar).await;
        bar.finish();
        let report = report?;
        MissingMembers::new(report.missing_members.clone()).warn("checked");
        let print_result = match () {
            () if global.json => print_json(&report),
            () if global.quiet => Ok(()),
            () if report.artifacts.is_empty() => print_line("nothing of that kind is stored"),
            () => report.artifacts.iter().try_for_each(print_artifact),
        };
        for VerifiedArtifact { name, advice, .. } in &report.artifacts {
            if let Some(advice) = advice.as_ref().filter(|_| !global.json) {
                eprintln!("error: {}", escape_controls(&format!("{name}: {advice}")));
            }
        }
        if let Some(ledger) = report.ledger.as_ref().filter(|_| !global.json) {
            let level = if ledger.state.is_intact() { "warning" } else { "error" };
            eprintln!("{level}: {}", escape_controls(&ledger.advice));
        }
        // Let a failed verification take precedence over a print error. A closed pipe exits with success, which would hide the damage.
        if report.sound { Ok(print_result?) } else { Err(CommandFailure::Printed) }
    }

    async fn request(
        self,
        global: &GlobalOptions,
        bar: &TransferBar,
    ) -> Result<VerifyReport, CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let request = serde_json::to_vec(&VerifyRequest { names: self.names })?;
        let body = Full::new(request.into()).map_err(|never| match never {}).boxed_unsync();
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let mut response =
            client.expect_success(Method::POST, ENDPOINT, ENDPOINT, headers, Some(body)).await?;
        let mut line = Vec::new();
        while let Some(chunk) = response.chunk().await {
            for piece in chunk?.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if line.len() > MAX_LINE_BYTES {
                    return Err(CommandFailure::Error(
                        "the report is too long; verify fewer artifacts at a time".into(),
                    ));
                }
                if !line.ends_with(b"\n") {
                    continue;
                }
                match serde_json::from_slice(&std::mem::take(&mut line))? {
                    VerifyLine::Progress { done_bytes, total_bytes } => {
                        bar.total(total_bytes);
                        bar.done(done_bytes);
                    }
                    VerifyLine::Report(report) => return Ok(report),
                    VerifyLine::Error(message) => {
                        return Err(CommandFailure::Error(message.into()));
                    }
                }
            }
        }
        Err(CommandFailure::Error(
            "the node has stopped before the end of the check; repeat the command".into(),
        ))
    }
}

pub(super) fn parse_name_or_prefix(input: &str) -> Result<String, NameError> {
    ArtifactName::parse_prefix(trim_space_and_bom(input))
        .map(|_| trim_space_and_bom(input).to_owned())
}

fn print_artifact(artifact: &VerifiedArtifact) -> std::io::Result<()> {
    let VerifiedArtifact { name, state, files, .. } = artifact;
    let state = if *state == CheckState::Missing { "incomplete" } else { state.name() };
    let size = human_bytes(files.iter().filter_map(|file| file.bytes).fold(0, u64::saturating_add));
    print_line(&escape_controls(&format!(
        "{name}: {state}, {}, {size}",
        count_with_noun(files.len(), "file")
    )))?;
    for file in files.iter().filter(|file| file.state != CheckState::Sound) {
        let members: Vec<_> = file.damaged_on.iter().map(|id| format!("member {id}")).collect();
        let damage = match file.damaged_on.first() {
            None => String::new(),
            Some(0) => " (was damaged)".to_owned(),
            Some(_) => format!(" (was damaged on {})", members.join(", ")),
        };
        print_line(&format!("  {}: {}{damage}", escape_controls(&file.name), file.state.name()))?;
    }
    Ok(())
}
