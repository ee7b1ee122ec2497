//! `tag`: points a branch or tag at a kept version of a model or an image.
use std::path::PathBuf;

use clap::Args;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, Full};
use straightway_artifacts::commands::{TagReport, TagRequest};
use straightway_artifacts::keep::messages::KeepEnd;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::{escape_controls, print_json, print_line};
use super::question::MAX_RESPONSE_BYTES;
use super::typed_path::path_parser;
use super::verify::parse_name_or_prefix;
use super::{listeners, tag_changes};

const ENDPOINT: &str = "/api/tags";

/// Arguments of `tag`.
#[derive(Debug, Args)]
pub(super) struct TagArgs {
    /// A kept version as ls shows it, such as huggingface:ORG/MODEL@COMMIT, docker:IMAGE@DIGEST or docker:IMAGE:TAG, or an own npm:NAME@VERSION
    #[arg(value_name = "NAME@VERSION", value_parser = parse_name_or_prefix)]
    name: String,
    /// The branch or tag that is to lead to it, such as main or latest
    tag: String,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl TagArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let request = serde_json::to_vec(&TagRequest { name: self.name, tag: self.tag })?;
        let body = Full::new(request.into()).map_err(|never| match never {}).boxed_unsync();
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let response =
            client.expect_success(Method::POST, ENDPOINT, ENDPOINT, headers, Some(body)).await?;
        let report: TagReport = serde_json::from_str(&response.text(MAX_RESPONSE_BYTES).await)?;
        let tag = escape_controls(&report.tag);
        if global.json {
            print_json(&report)?;
        } else if !global.quiet {
            let end = KeepEnd { until_ms: report.kept_until_ms };
            print_line(&format!("{}: tagged {tag}, kept {end}", escape_controls(&report.name)))?;
        }
        tag_changes::report(global, &report.tags);
        for warning in &report.warnings {
            eprintln!("warning: {}", escape_controls(warning));
        }
        Ok(())
    }
}
