//! `import`: sends a bundle, or the files of a folder, to a node.
//!
//! The node reads a bundle as a stream, so the index must come first. This command reorders archives and packs folders accordingly.
mod archive;
mod card;
mod folder;
mod hub_cache;
mod inspect;
mod own_model;
mod scan;
mod secrets;
mod source;
mod weights;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use straightway_artifacts::warm::KeepDuration;
use straightway_mirrors::bundle::ImportMode;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use self::scan::{FolderScan, ScanReport};
use self::source::{BundleSource, SourceError};
use super::bundled::format_artifact_line;
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::output::{TransferBar, escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use crate::client::{Progress as _, authority_of};
use crate::config::units::human_bytes;
use crate::shown::count_with_noun;

/// Maximum size of the import report that is read from the node.
const MAX_REPORT_BYTES: usize = 64 << 20;

/// Arguments of `import`.
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// A bundle, or - for standard input; or a folder with a model, a Hugging Face cache or an OCI image layout
    #[arg(value_name = "FILE|FOLDER", value_parser = path_parser())]
    from: PathBuf,
    /// Serve the folder as this model, such as huggingface:acme/my-model, and never ask the service for that name
    #[arg(long = "as", value_name = "NAME", value_parser = own_model::parse_repository)]
    own_name: Option<String>,
    /// Serve the models of a Hugging Face cache to all clients, also offline, instead of only storing their files
    #[arg(long, conflicts_with = "own_name")]
    publish: bool,
    /// Also protect the artifacts from eviction, for a time such as 30d or forever
    #[arg(long, value_name = "TIME|forever", value_parser = validate_keep_time)]
    keep: Option<String>,
    /// Import an update without the versions for which the node lacks files of earlier bundles
    #[arg(long)]
    skip_missing: bool,
    /// The only mirror to store it for, as `ls` names its route [default: the one at the same path as at the other site, or the first of
    /// its kind]
    #[arg(long, value_name = "ROUTE")]
    route: Option<String>,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl ImportArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let mode = self.mode().map_err(|reason| CommandFailure::Error(reason.into()))?;
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let name = self.from.display().to_string();
        let (source, ScanReport { omitted_files, warnings }) =
            self.open(mode, global.quiet || global.json).await?;
        let bar = Arc::new(TransferBar::new(&name, global.quiet || global.json));
        if let Some(len) = source.len() {
            bar.total(len);
        }
        let (sender, mut receiver) = mpsc::channel(4);
        let upload_bar = bar.clone();
        let chunks = stream::poll_fn(move |cx| receiver.poll_recv(cx))
            .inspect(move |bytes: &bytes::Bytes| upload_bar.advance(bytes.len() as u64));
        let body = StreamBody::new(chunks.map(|bytes| Ok(Frame::data(bytes)))).boxed_unsync();
        let (error_sender, mut error_receiver) = tokio::sync::oneshot::channel();
        // Use a plain thread, because the runtime would wait for a `spawn_blocking` task. That task could still be blocked on an idle pipe
        // when the node rejects the import.
        std::thread::spawn(move || {
            // Report the error before dropping `sender`, which ends the request body. Otherwise the node's error about a truncated bundle
            // could hide the real cause.
            if let Err(error) = source.send(&sender) {
                drop(error_sender.send(error));
            }
        });
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/x-tar"))]);
        let target = self.request_target(global, mode);
        let response =
            client.expect_success(Method::POST, &name, &target, headers, Some(body)).await;
        bar.finish();
        if let Ok(error) = error_receiver.try_recv() {
            return Err(error.into());
        }
        let mut report: Value = serde_json::from_str(&response?.text(MAX_REPORT_BYTES).await)?;
        if let Some(fields) = report.as_object_mut().filter(|_| !omitted_files.is_empty()) {
            fields.insert("left_out".to_owned(), serde_json::json!(omitted_files));
        }
        if let Some(Value::Array(report_warnings)) = report.get_mut("warnings") {
            report_warnings.extend(warnings.into_iter().map(Value::String));
        }
        if global.json {
            print_json(&report)?;
        } else if !global.quiet {
            print_report(&report)?;
        }
        for warning in report["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str)
        {
            eprintln!("warning: {}", escape_controls(warning));
        }
        if omitted_files.is_empty() {
            return Ok(());
        }
        let bad_files = count_with_noun(omitted_files.len(), "bad file");
        let is_untagged = self.own_name.is_some() && report["artifacts"][0]["tags"][0].is_null();
        let consequence = if is_untagged { ", so main has not moved" } else { "" };
        Err(CommandFailure::Error(
            format!("{name} is imported without {bad_files}{consequence}; see the warnings above")
                .into(),
        ))
    }

    fn mode(&self) -> Result<ImportMode, String> {
        match (is_folder(&self.from), self.own_name.is_some() || self.publish) {
            (false, true) => Err(format!("{} is no folder, which --as and --publish need", self.from.display())),
            (true, false) if self.keep.is_some() => Err(
                "the files of a folder get no names, so they cannot be kept; add --as NAME for a model or --publish for a Hugging Face cache, or run warm --keep after the import".to_owned(),
            ),
            (true, false) => Ok(ImportMode::Blobs),
            _ => Ok(ImportMode::Artifacts),
        }
    }

    async fn open(
        &self,
        mode: ImportMode,
        quiet: bool,
    ) -> Result<(BundleSource, ScanReport), CommandFailure> {
        let path = self.from.clone();
        let own_name = self.own_name.clone();
        let open_task = spawn_blocking(move || -> Result<_, SourceError> {
            if !is_folder(&path) {
                return Ok((archive::open(&path)?, ScanReport::default()));
            }
            let mut scan = FolderScan::new(TransferBar::new("checking", quiet));
            let source = folder::open(&path, own_name, mode, &mut scan);
            let report = scan.finish();
            Ok((source?, report))
        });
        Ok(open_task.await??)
    }

    fn request_target(&self, global: &GlobalOptions, mode: ImportMode) -> String {
        let parameters = [
            ("host", authority_of(&global.url)),
            ("route", self.route.clone()),
            ("keep", self.keep.clone()),
            ("skip_missing", self.skip_missing.then(|| "true".to_owned())),
            ("blobs", (mode == ImportMode::Blobs).then(|| "true".to_owned())),
        ];
        let encode_parameter = |(name, value): (&str, Option<String>)| {
            Some(format!("{name}={}", utf8_percent_encode(&value?, NON_ALPHANUMERIC)))
        };
        let query: Vec<_> = parameters.into_iter().filter_map(encode_parameter).collect();
        format!("/api/import?{}", query.join("&"))
    }
}

/// Reads the manifests of a bundle.
pub(super) fn read_bundle_contents(
    path: &Path,
) -> Result<straightway_mirrors::bundle::BundleContents, Box<dyn std::error::Error + Send + Sync>> {
    Ok(archive::read_contents(path)?)
}

/// Validates the value of `--keep`. It stays text, because the node parses it again.
fn validate_keep_time(text: &str) -> Result<String, String> {
    match crate::warm::parse_keep_time(text) {
        Ok(KeepDuration::Millis(_) | KeepDuration::Forever) => Ok(text.to_owned()),
        _ => Err("write a time with its unit, such as 12h or 30d, or forever".to_owned()),
    }
}

fn is_folder(path: &Path) -> bool {
    path.as_os_str() != "-" && path.is_dir()
}

fn print_report(report: &Value) -> std::io::Result<()> {
    let format_size = |entry: &Value| human_bytes(entry["bytes"].as_u64().unwrap_or_default());
    let artifacts = report["artifacts"].as_array().map(Vec::as_slice).unwrap_or_default();
    for artifact in artifacts {
        print_line(&format_artifact_line(artifact))?;
    }
    if let Some(bytes) = report["reused_bytes"].as_u64().filter(|bytes| *bytes > 0) {
        print_line(&format!("reused {} of earlier bundles", human_bytes(bytes)))?;
    }
    let file_count = &report["files"];
    let plural = if report["files"] == 1 { "" } else { "s" };
    let note =
        if artifacts.is_empty() { "; a client gets one when the service names it" } else { "" };
    print_line(&format!("imported {file_count} file{plural}, {}{note}", format_size(report)))
}
