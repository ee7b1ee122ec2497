//! `import`: sends a bundle, packages, or the files of a folder, to a node.
//!
//! The node asks for the parts of an archive or a folder that it lacks. A pipe is sent as a stream, and so is everything for a node that
//! does not upgrade the connection.
mod archive;
mod card;
mod folder;
mod hub_cache;
mod inspect;
mod on_demand;
mod own_model;
mod packages;
mod scan;
mod secrets;
mod source;
mod weights;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize as _;
use serde_json::Value;
use straightway_artifacts::TagChanges;
use straightway_artifacts::bundle::check_bundle;
use straightway_artifacts::keep::messages::KeepEnd;
use straightway_artifacts::warm::KeepDuration;
use straightway_mirrors::bundle::ImportMode;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use self::on_demand::{MAX_REPORT_BYTES, answer_reads, head_of};
use self::scan::{FolderScan, ScanReport};
use self::source::{BundleSource, SourceError};
use super::bundled::format_artifact_line;
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::{TransferBar, escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use super::{listeners, tag_changes};
use crate::artifacts::import_messages::IMPORT_PROTOCOL;
use crate::client::{Client, ClientError, Progress as _, authority_of};
use crate::config::units::human_bytes;
use crate::shown::count_with_noun;

/// Sending a shorter bundle whole takes too little time for a warning.
const LONG_BUNDLE_BYTES: u64 = 1 << 30;
const NO_UPGRADE_WARNING: &str = "the node or a proxy has refused to upgrade the connection, so all files are sent, even stored ones";

/// Arguments of `import`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct ImportArgs {
    /// A bundle, or - for standard input; or a folder with a model, a Hugging Face cache or an OCI image layout; or any number of your own
    /// wheels, source archives and npm tarballs, or a folder of them
    #[arg(value_name = "FILE|FOLDER", required = true, value_parser = path_parser())]
    from: Vec<PathBuf>,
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
    /// Verify the bundle and show what would change; without a node, only list and verify it
    #[arg(long)]
    dry_run: bool,
    /// Only replace lost or damaged files of kept versions, and change no version, tag or keep
    #[arg(long, conflicts_with_all = ["keep", "skip_missing"])]
    repair: bool,
    /// The only mirror to store it for, as `ls` names its route [default: the one at the same path as at the other site, the one that
    /// reserves a package's name, or the first of its kind]
    #[arg(long, value_name = "ROUTE")]
    route: Option<String>,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl ImportArgs {
    pub(super) async fn run(mut self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        if let [folder] = &self.from[..]
            && is_folder(folder)
            && self.own_name.is_none()
            && !self.publish
            && let Some(paths) = packages::list_folder(folder)
        {
            self.from = paths;
        }
        let mode = self.mode().map_err(|reason| CommandFailure::Error(reason.into()))?;
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let name = self.name();
        let (source, ScanReport { omitted_files, warnings }) =
            self.open(mode, global.quiet || global.json).await?;
        let bar = Arc::new(TransferBar::new(&name, global.quiet || global.json));
        if let Some(contents) = source.contents() {
            bar.total(contents.archive_len());
        }
        let target = self.request_target(global, mode, !omitted_files.is_empty());
        let report = self.send(&client, &target, mode, source, bar.clone()).await;
        bar.finish();
        let mut report = report?;
        if let Some(fields) = report.as_object_mut().filter(|_| !omitted_files.is_empty()) {
            fields.insert("left_out".to_owned(), serde_json::json!(omitted_files));
        }
        if let Some(Value::Array(report_warnings)) = report.get_mut("warnings") {
            report_warnings.extend(warnings.into_iter().map(Value::String));
        }
        if global.json {
            print_json(&report)?;
        } else if !global.quiet {
            self.print_report(&report, mode)?;
        }
        let tags = TagChanges::deserialize(&report)?;
        if self.dry_run {
            tag_changes::print(&tags, true);
        } else {
            tag_changes::report(global, &tags);
        }
        for warning in report["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str)
        {
            eprintln!("warning: {}", escape_controls(warning));
        }
        if omitted_files.is_empty() {
            return Ok(());
        }
        let bad_files = count_with_noun(omitted_files.len(), "bad file");
        let outcome = if self.dry_run || self.repair {
            format!("has {bad_files}")
        } else if mode == ImportMode::Blobs {
            format!("is imported without {bad_files}")
        } else {
            format!(
                "is imported without {bad_files}, so an existing branch such as main has not moved"
            )
        };
        Err(CommandFailure::Error(format!("{name} {outcome}; see the warnings above").into()))
    }

    /// Hands the bundle to the node, and returns the report.
    async fn send(
        &self,
        client: &Client,
        target: &str,
        mode: ImportMode,
        source: BundleSource,
        bar: Arc<TransferBar>,
    ) -> Result<Value, CommandFailure> {
        let name = self.name();
        let silent_address = if self.dry_run { silent_address(client).await } else { None };
        if let Some(head) = source.contents().filter(|_| silent_address.is_none()).map(head_of) {
            let seals = if source.has_seals() { "&seals=true" } else { "" };
            let target = format!("{target}&head_bytes={}{seals}", head.len());
            if let Some(connection) = client.upgrade(&name, &target, IMPORT_PROTOCOL).await? {
                return spawn_blocking(move || {
                    answer_reads(connection, name, &head, &source, &bar)
                })
                .await?;
            }
            if source.contents().is_some_and(|contents| contents.archive_len() > LONG_BUNDLE_BYTES)
            {
                bar.suspend(|| eprintln!("warning: {NO_UPGRADE_WARNING}"));
            }
        }
        let (sender, mut receiver) = mpsc::channel(4);
        let chunks = stream::poll_fn(move |cx| receiver.poll_recv(cx))
            .inspect(move |bytes: &Bytes| bar.advance(bytes.len() as u64));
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
        let report = match silent_address {
            Some(address) => check_without_node(&address, mode, chunks.boxed()).await,
            None => send_to_node(client, &name, target, chunks.boxed()).await,
        };
        error_receiver.try_recv().map_or(report, |error| Err(error.into()))
    }

    /// How messages name the input.
    fn name(&self) -> String {
        match &self.from[..] {
            [path] => path.display().to_string(),
            paths => format!("the list of {} files", paths.len()),
        }
    }

    fn mode(&self) -> Result<ImportMode, String> {
        let is_one_folder = matches!(&self.from[..], [path] if is_folder(path));
        match (is_one_folder, self.own_name.is_some() || self.publish) {
            (false, true) => Err(format!("{} is no folder, which --as and --publish need", self.name())),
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
        let paths = self.from.clone();
        let own_name = self.own_name.clone();
        let open_task = spawn_blocking(move || -> Result<_, SourceError> {
            let path = match &paths[..] {
                [path] if !packages::is_package(path)? => path,
                paths => return packages::open(paths),
            };
            if !is_folder(path) {
                return Ok((archive::open(path)?, ScanReport::default()));
            }
            let mut scan = FolderScan::new(TransferBar::new("checking", quiet));
            let source = folder::open(path, own_name, mode, &mut scan);
            let report = scan.finish();
            Ok((source?, report))
        });
        Ok(open_task.await??)
    }

    fn print_report(&self, report: &Value, mode: ImportMode) -> std::io::Result<()> {
        for artifact in report["artifacts"].as_array().into_iter().flatten() {
            print_line(&format_artifact_line(artifact))?;
        }
        for name in report["repaired"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            print_line(&escape_controls(name))?;
        }
        if let Some(bytes) = report["reused_bytes"].as_u64().filter(|bytes| *bytes > 0) {
            let verb = if self.dry_run { "needs" } else { "reused" };
            print_line(&format!("{verb} {} of earlier bundles", human_bytes(bytes)))?;
        }
        let verb = match (self.repair, self.dry_run) {
            _ if report["node"] == false => "verified the bundle without a node; it lists",
            (false, false) => "imported",
            (false, true) => "verified the bundle; would import",
            (true, false) => "repaired",
            (true, true) => "verified the bundle; would repair",
        };
        let file_count = &report["files"];
        let plural = if report["files"] == 1 { "" } else { "s" };
        let size = human_bytes(report["bytes"].as_u64().unwrap_or_default());
        let has_no_names = mode == ImportMode::Blobs && !self.repair;
        let note = if has_no_names { "; a client gets one when the service names it" } else { "" };
        print_line(&format!("{verb} {file_count} file{plural}, {size}{note}"))?;
        KeepEnd::deserialize(&report["kept"])
            .map_or(Ok(()), |end| print_line(&format!("kept {end}")))
    }

    /// Each option is a parameter, because all releases refuse an unknown one before they read the bundle.
    fn request_target(
        &self,
        global: &GlobalOptions,
        mode: ImportMode,
        has_bad_files: bool,
    ) -> String {
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        let parameters = [
            ("host", authority_of(&global.url)),
            ("route", self.route.clone()),
            ("keep", self.keep.clone()),
            ("skip_missing", flag(self.skip_missing)),
            ("blobs", flag(mode == ImportMode::Blobs)),
            ("dry_run", flag(self.dry_run)),
            ("repair", flag(self.repair)),
            ("bad_files", flag(has_bad_files && mode == ImportMode::Artifacts)),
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

/// The address of `client`, if no node takes a connection there.
async fn silent_address(client: &Client) -> Option<String> {
    match client.send(Method::GET, "/api/listeners", HeaderMap::new(), None).await {
        Err(ClientError::Connect { authority, .. }) => Some(authority),
        _ => None,
    }
}

async fn check_without_node(
    address: &str,
    mode: ImportMode,
    chunks: BoxStream<'static, Bytes>,
) -> Result<Value, CommandFailure> {
    let mut report = serde_json::to_value(check_bundle(mode, chunks.map(Ok).boxed()).await?)?;
    let warning =
        format!("no node answers at {address}, so tags, room and earlier bundles are not checked");
    report["node"] = false.into();
    report["warnings"] = vec![warning].into();
    Ok(report)
}

async fn send_to_node(
    client: &Client,
    name: &str,
    target: &str,
    chunks: BoxStream<'static, Bytes>,
) -> Result<Value, CommandFailure> {
    let body = StreamBody::new(chunks.map(|bytes| Ok(Frame::data(bytes)))).boxed_unsync();
    let headers =
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/x-tar"))]);
    let response = client.expect_success(Method::POST, name, target, headers, Some(body)).await;
    if let Err(ClientError::Refused { detail, .. }) = &response
        && let Some((option, _)) = detail.split_once(" is not known here")
    {
        let reason =
            format!("nothing is imported, because the node is too old for {option}; upgrade it");
        return Err(CommandFailure::Error(reason.into()));
    }
    Ok(serde_json::from_str(&response?.text(MAX_REPORT_BYTES).await)?)
}
