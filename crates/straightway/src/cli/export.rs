//! `export`: writes stored models, images and packages into a bundle.
use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, Full};
use percent_encoding::percent_decode;
use serde_json::json;
use straightway_artifacts::commands::ExportRequest;
use straightway_mirrors::bundle::EarlierFile;
use tokio::fs::File;

use super::bundled::{BundleListing, format_artifact_line};
use super::export_body::{bundle_len, copy, write_error};
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::import::read_bundle_contents;
use super::list_file::ListFiles;
use super::listeners;
use super::output::{TransferBar, escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use super::warm::stop_signal;
use crate::artifacts::export_fields::{
    EXPORTED_COUNT_HEADER, LEFT_OUT_COUNT_HEADER, LEFT_OUT_NAME_HEADER, MISSING_MEMBERS_HEADER,
    PIECES_TYPE, WARNING_HEADER,
};
use crate::client::{Client, Reply, authority_of, open_locked, with_suffix};
use crate::config::units::human_bytes;
use crate::shown::count_with_noun;

/// The length of the hole with which a file system is tested.
const HOLE_BYTES: u64 = 1 << 20;
/// The time without a write after which a temporary file that has no lock counts as the leftover of a killed export.
const LEFTOVER_AGE: Duration = Duration::from_mins(10);

/// Arguments of `export`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct ExportArgs {
    /// Names such as huggingface:ORG/MODEL and docker:IMAGE:TAG, or their beginnings, such as pypi:
    #[arg(required_unless_present_any = ["file", "kept"], value_name = "NAME")]
    names: Vec<String>,
    /// Take all that is kept, and nothing that clients have only pulled; names narrow it
    #[arg(long)]
    kept: bool,
    #[command(flatten)]
    files: ListFiles,
    /// File to write; - for standard output
    #[arg(long, short, value_name = "FILE", value_parser = path_parser())]
    output: PathBuf,
    /// Also export incomplete artifacts, as far as they are stored, and those without a keep while a member does not answer; leave out
    /// those that cannot be exported
    #[arg(long)]
    partial: bool,
    /// Also export the repositories that models need: the base of an adapter, and remote code
    #[arg(long)]
    with_needed: bool,
    /// Hash every file; without this, files that the node has verified are compared only with their checksums
    #[arg(long)]
    verify: bool,
    /// Leave out the files of an earlier bundle, which the other site has imported; may be repeated
    #[arg(long, value_name = "BUNDLE", value_parser = path_parser())]
    since: Vec<PathBuf>,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

/// The error for a bundle given with `--since` that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("--since cannot use {}", .0.display())]
struct EarlierBundleError(PathBuf, #[source] Box<dyn std::error::Error + Send + Sync>);

impl ExportArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let path = &self.output;
        let is_stdout = self.output.as_os_str() == "-";
        if is_stdout && io::stdout().is_terminal() {
            let message = "a bundle is not written to a terminal; give -o a file, or use a pipe";
            return Err(CommandFailure::Error(message.into()));
        }
        let bar = TransferBar::new(&path.display().to_string(), global.quiet || global.json);
        let mut listing = BundleListing::new();
        let write_result = self.write(global, &bar, &mut listing).await;
        bar.finish();
        let response = write_result?;
        let bytes = bundle_len(&response).unwrap_or_default();
        let [artifact_count, left_out_count] = [EXPORTED_COUNT_HEADER, LEFT_OUT_COUNT_HEADER]
            .map(|name| header_number(&response, name));
        let format_count =
            |number| count_with_noun(usize::try_from(number).unwrap_or(usize::MAX), "artifact");
        let left_out_names = header_values(&response, LEFT_OUT_NAME_HEADER);
        let warnings = header_values(&response, WARNING_HEADER);
        for warning in &warnings {
            eprintln!("warning: {}", escape_controls(warning));
        }
        for artifact in listing.artifacts.iter().filter(|artifact| artifact["complete"] == false) {
            eprintln!("warning: the bundle has only a part of {}", format_artifact_line(artifact));
        }
        if left_out_count > 0 {
            eprintln!(
                "warning: left out {} that cannot be exported: {}",
                format_count(left_out_count),
                escape_controls(&left_out_names.join(", "))
            );
        }
        if header_number(&response, MISSING_MEMBERS_HEADER) > 0 {
            eprintln!(
                "warning: not all members have answered, so the bundle may lack what only they have"
            );
        }
        let (reused_files, reused_bytes) = listing.reused_totals;
        if reused_files == 0 && !self.since.is_empty() {
            eprintln!(
                "warning: the bundles of --since have none of these files, so this one has them all"
            );
        }
        if global.json && !is_stdout {
            print_json(
                &json!({ "file": path, "artifacts": artifact_count, "left_out": left_out_count, "bytes": bytes, "taken": listing.artifacts, "left_out_names": left_out_names, "warnings": warnings, "reused_files": reused_files, "reused_bytes": reused_bytes }),
            )?;
        } else if !global.quiet && !is_stdout {
            listing
                .artifacts
                .iter()
                .try_for_each(|artifact| print_line(&format_artifact_line(artifact)))?;
            if reused_files > 0 {
                let files = count_with_noun(reused_files, "file");
                let size = human_bytes(reused_bytes);
                print_line(&format!("left out {files} of earlier bundles, {size}"))?;
            }
            let line = format!(
                "{}: {}, {}",
                path.display(),
                format_count(artifact_count),
                human_bytes(bytes)
            );
            print_line(&escape_controls(&line))?;
        }
        Ok(())
    }

    /// Lists the files in the earlier bundles given with `--since`.
    async fn earlier_files(&self) -> Result<BTreeSet<EarlierFile>, CommandFailure> {
        let mut files = BTreeSet::new();
        let output = self.output.canonicalize().ok();
        for path in self.since.clone() {
            if output.is_some() && path.canonicalize().ok() == output {
                let reason = format!(
                    "-o would replace {}, whose files the update leaves out; give -o another file",
                    path.display()
                );
                return Err(CommandFailure::Error(reason.into()));
            }
            let read = move || {
                read_bundle_contents(&path).map_err(|reason| EarlierBundleError(path, reason))
            };
            let contents = tokio::task::spawn_blocking(read).await??;
            files.extend(contents.files());
        }
        Ok(files)
    }

    /// Requests the bundle and writes it to the output. Returns the node's reply, whose body has been read.
    async fn write(
        &self,
        global: &GlobalOptions,
        bar: &TransferBar,
        listing: &mut BundleListing,
    ) -> Result<Reply, CommandFailure> {
        let (listed_names, lock) = self.files.read(|name| Ok(name.to_owned()))?;
        for warning in &lock.warnings {
            bar.suspend(|| eprintln!("warning: {}", escape_controls(warning)));
        }
        let locked_packages = lock.packages;
        if locked_packages.is_empty() && !self.files.platform.is_empty() {
            let message = "--platform chooses among the packages of a lock, and there are none; an image travels with all its stored platforms";
            return Err(CommandFailure::Error(message.into()));
        }
        if self.kept
            && self.files.is_given()
            && locked_packages.is_empty()
            && listed_names.is_empty()
            && self.names.is_empty()
        {
            let message = "--file names nothing to export; leave it out to take all that is kept";
            return Err(CommandFailure::Error(message.into()));
        }
        let since = self.earlier_files().await?;
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let request = ExportRequest {
            verify: self.verify,
            since,
            names: [self.names.clone(), listed_names].concat(),
            kept: self.kept,
            locked: locked_packages,
            partial: self.partial,
            with_needed: self.with_needed,
            host: authority_of(&global.url),
        };
        let path = &self.output;
        let is_stdout = path.as_os_str() == "-";
        // A pipe or a device, such as a tape, cannot be replaced by renaming a temporary file.
        let is_stream = is_stdout || path.metadata().is_ok_and(|metadata| !metadata.is_file());
        if !is_stream {
            return write_atomically(&client, request, path, bar, listing).await;
        }
        let mut response = request_bundle(&client, request, false).await?;
        let file = if is_stdout {
            io::stdout().as_fd().try_clone_to_owned().map(Into::into)
        } else {
            std::fs::File::create(path)
        };
        copy(&mut response, file.map_err(write_error(path))?, path, bar, listing).await?;
        Ok(response)
    }
}

async fn request_bundle(
    client: &Client,
    mut request: ExportRequest,
    takes_pieces: bool,
) -> Result<Reply, CommandFailure> {
    let mut headers =
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    headers.extend(takes_pieces.then_some((ACCEPT, HeaderValue::from_static(PIECES_TYPE))));
    let target = "/api/export";
    loop {
        let json = serde_json::to_vec(&request)?;
        let body = Full::new(json.into()).map_err(|never| match never {}).boxed_unsync();
        let result =
            client.expect_success(Method::POST, target, target, headers.clone(), Some(body)).await;
        let error = result.as_ref().err().map_or_default(ToString::to_string);
        if error.contains("unknown field `kept`") {
            let message =
                "the node is too old for --kept; upgrade it, or name the artifacts without --kept";
            return Err(CommandFailure::Error(message.into()));
        }
        if !(request.verify && error.contains("unknown field `verify`")) {
            return Ok(result?);
        }
        // A node without this field hashes every file.
        request.verify = false;
    }
}

/// Writes the bundle to `PATH.part`, and renames that once it is whole and flushed, so a failure leaves an earlier bundle intact.
async fn write_atomically(
    client: &Client,
    request: ExportRequest,
    path: &Path,
    bar: &TransferBar,
    listing: &mut BundleListing,
) -> Result<Reply, CommandFailure> {
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let (file, part_path) = create_part_file(path).await.map_err(write_error(path))?;
    let write_and_flush = async {
        let takes_pieces = can_have_holes(&file).await.map_err(write_error(path))?;
        let mut response = request_bundle(client, request, takes_pieces).await?;
        let output = file.try_clone().await.map_err(write_error(path))?.into_std().await;
        copy(&mut response, output, path, bar, listing).await?;
        file.sync_all().await.map_err(write_error(path))?;
        Ok(response)
    };
    let result: Result<Reply, CommandFailure> = tokio::select! {
        biased;
        () = stop_signal() => Err(CommandFailure::Error("the export was stopped, and has written no bundle".into())),
        result = write_and_flush => result,
    };
    let result = result.and_then(|response| {
        std::fs::rename(&part_path, path).map_err(write_error(path))?;
        Ok(response)
    });
    if result.is_err() {
        drop(tokio::fs::remove_file(&part_path).await);
    }
    result
}

/// Whether the empty `file` can be written in any order at no cost. A file system such as exFAT would first fill each gap with zeros.
async fn can_have_holes(file: &File) -> io::Result<bool> {
    let has_hole = file.set_len(HOLE_BYTES).await.is_ok()
        && file.metadata().await?.blocks() < HOLE_BYTES / 512;
    file.set_len(0).await?;
    Ok(has_hole)
}

/// Opens an empty file beside `path` that no other command writes. Its name is fixed, so that it replaces the leftover of a killed export.
async fn create_part_file(path: &Path) -> io::Result<(File, PathBuf)> {
    let part_path = with_suffix(path, ".part");
    let is_new = part_path.symlink_metadata().is_err();
    match open_locked(&part_path).await {
        Ok(file) => file.set_len(0).await.map(|()| (file, part_path)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::Error::other(
            "another command is writing this file; wait until it ends, or give -o another file",
        )),
        // Some network file systems have no locks, so only a unique name is safe there.
        Err(_) => {
            if is_new {
                drop(tokio::fs::remove_file(&part_path).await);
            }
            remove_leftovers(path);
            let number = getrandom::u32().unwrap_or_else(|_| std::process::id());
            let part_path = with_suffix(path, &format!(".{number:08x}.part"));
            Ok((File::create_new(&part_path).await?, part_path))
        }
    }
}

/// Removes the files `PATH.NUMBER.part` of killed exports. If such an export was only suspended, it fails to rename its file.
fn remove_leftovers(path: &Path) {
    let Ok(entries) = std::fs::read_dir(path.with_file_name(".")) else { return };
    let prefix = format!("{}.", path.file_name().unwrap_or_default().display());
    for entry in entries.flatten() {
        let name = entry.file_name();
        let number =
            name.to_str().and_then(|name| name.strip_prefix(&prefix)?.strip_suffix(".part"));
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if number.is_some_and(|number| number.len() == 8 && u32::from_str_radix(number, 16).is_ok())
            && age() > Some(LEFTOVER_AGE)
        {
            drop(std::fs::remove_file(entry.path()));
        }
    }
}

/// Returns the percent-decoded values of all response headers called `name`.
fn header_values(response: &Reply, name: &str) -> Vec<String> {
    let values = response.headers.get_all(name).iter();
    values.map(|value| percent_decode(value.as_bytes()).decode_utf8_lossy().into_owned()).collect()
}

fn header_number(response: &Reply, name: &str) -> u64 {
    response.header(name).and_then(|text| text.parse().ok()).unwrap_or_default()
}
