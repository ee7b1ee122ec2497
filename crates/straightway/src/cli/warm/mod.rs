//! `warm`: makes a node prefetch files, models, images and packages before clients ask for them.
mod login;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use parking_lot::Mutex;
use straightway_artifacts::warm::{
    FilePattern, FileSelection, KeepDuration, WarmError, WarmObserver, WarmOptions, WarmRun,
    WarmTarget, encode_request_target,
};
use straightway_mirrors::record::RecordKind;
use tokio::signal::unix::{SignalKind, signal};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::list_file::ListFiles;
use super::listeners;
use super::output::{TransferBar, escape_controls, print_error, print_json, print_line};
use super::typed_path::path_parser;
use crate::config::options::ConfigError;
use crate::config::units::{duration, trim_space_and_bom};
use crate::shown::escape_json_controls;
use crate::warm::{HttpTransport, minutes_warning, parse_keep_time};

/// Arguments of `warm`.
#[derive(Debug, Args)]
pub(super) struct WarmArgs {
    #[arg(
        value_name = "WHAT",
        required_unless_present = "file",
        help = format!("A path or URL at the node, /FOLDER/ of a bucket, {}", RecordKind::list_names_with_versions())
    )]
    targets: Vec<String>,
    #[command(flatten)]
    files: ListFiles,
    /// Also protect it from eviction, for a time such as 30d or forever; 0 releases it. Needs the admin listener
    #[arg(long, value_name = "TIME|forever|0", value_parser = KeepFlag::parse)]
    keep: Option<KeepFlag>,
    /// Keep the new version of a branch or tag without the files and platforms that were chosen for it before
    #[arg(long, requires = "keep")]
    no_carry_over: bool,
    /// Only the files of models, Python releases and buckets that match this pattern, such as '*.safetensors'; repeatable
    #[arg(long, value_name = "GLOB")]
    include: Vec<FilePattern>,
    /// Not the files that match this pattern; repeatable
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<FilePattern>,
    /// Also warm the repositories that models need, with all their files: the base of an adapter, and remote code
    #[arg(long)]
    with_needed: bool,
    /// Index at the node for pypi: names, or one for a lock that the node cannot tell, such as /pytorch/cu128/; repeatable [default: /pypi/simple/]
    #[arg(long, value_name = "PATH|URL")]
    index: Vec<String>,
    /// Path of the huggingface mirror, if the node has several [default: /huggingface/, or else that of the first one]
    #[arg(long, value_name = "PATH")]
    huggingface_path: Option<String>,
    #[arg(
        long,
        env = "STRAIGHTWAY_LOGIN_FILE",
        value_name = "FILE",
        value_parser = path_parser(),
        help = "File with USER:PASSWORD for the registry of images [default: the variable STRAIGHTWAY_LOGIN]. Models are asked for with HF_TOKEN"
    )]
    login_file: Option<PathBuf>,
    /// Files fetched at a time
    #[arg(long, short, default_value = "4", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// Longest wait for a used-up quota of the service, each time; 0 fails at once
    #[arg(long, default_value = "15m", value_name = "TIME", value_parser = duration)]
    max_wait: Duration,
    /// File with the node's bearer token, for --keep, or if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

/// The value of `--keep`.
#[derive(Debug, Clone)]
struct KeepFlag {
    time: KeepDuration,
    warning: Option<String>,
}

impl KeepFlag {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { time: parse_keep_time(text)?, warning: minutes_warning(text) })
    }
}

/// Shows the progress, warnings and failures of a `warm` run on the terminal.
struct TerminalReporter<'a> {
    global: &'a GlobalOptions,
    bar: Mutex<TransferBar>,
}

impl WarmArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = HttpTransport(listeners::data_read_client(global, self.token_file.as_ref())?);
        let parse_target = |text: &str| WarmTarget::read(trim_space_and_bom(text), &client);
        let argument_targets: Result<Vec<_>, _> =
            self.targets.iter().map(|text| parse_target(text)).collect();
        let mut targets =
            argument_targets.map_err(|message| ConfigError::Value { key: "warm", message })?;
        let (file_targets, lock) = self.files.read(parse_target)?;
        targets.extend(file_targets);
        targets.extend(lock.packages.into_iter().map(Box::new).map(WarmTarget::Locked));
        let options = self.options(&targets, &client)?;
        let keep_options = match &self.keep {
            Some(keep) => Some((
                HttpTransport(listeners::admin_client(global, self.token_file.as_ref()).await?),
                keep.time,
            )),
            None => None,
        };
        let terminal =
            TerminalReporter { global, bar: TransferBar::new("listing", global.quiet).into() };
        for text in lock.warnings.iter().chain(self.keep.iter().flat_map(|keep| &keep.warning)) {
            terminal.warn(text);
        }
        let mut warming = WarmRun::new(&client, targets, &options, &terminal);
        let result = match &keep_options {
            Some((admin, keep_time)) => {
                warming.run_with_keep(admin, *keep_time, Box::pin(stop_signal())).await
            }
            None => warming.run().await,
        };
        terminal.bar.lock().finish();
        match result {
            Err(error @ WarmError::NoSpace(_)) => warming.fail_all(&error),
            result => result.map_err(|error| warming.cause_of(error))?,
        }
        // Tell the node which files were selected. This is unnecessary with `--keep`, whose request already lists the selected files.
        if let Some(choice) = warming.choice_request().filter(|_| keep_options.is_none()) {
            let admin =
                listeners::admin_client(global, self.token_file.as_ref()).await.map(HttpTransport);
            let report_result = match admin {
                Ok(admin) => admin.report_choice(&choice).await.map_err(CommandFailure::from),
                Err(failure) => Err(failure),
            };
            if let Err(CommandFailure::Error(cause)) = report_result {
                terminal.warn(&format!("ls and export will miss the other files, because the admin listener has not taken the choice ({cause}); check --admin-url and --token-file"));
            }
        }
        let summary = warming.summary();
        if global.json {
            for line in summary.tags.warning_lines() {
                terminal.warn(line.trim_start_matches("warning: "));
            }
        } else {
            super::tag_changes::report(global, &summary.tags);
        }
        if global.json {
            print_json(&summary)?;
        } else if !global.quiet {
            summary.keep_lines().try_for_each(|line| print_line(&escape_controls(&line)))?;
            print_line(&summary.to_string())?;
        }
        if summary.is_success() { Ok(()) } else { Err(CommandFailure::Printed) }
    }

    fn options(
        &self,
        targets: &[WarmTarget],
        node: &HttpTransport,
    ) -> Result<WarmOptions, ConfigError> {
        let has_model = targets.iter().any(|target| matches!(target, WarmTarget::Model(_)));
        let has_image = targets.iter().any(|target| matches!(target, WarmTarget::Image(_)));
        let has_file_choice = targets.iter().any(WarmTarget::has_file_choice);
        let has_index_choice = targets.iter().any(WarmTarget::has_index_choice);
        let has_folder = targets.iter().any(|target| target.folder().is_some());
        let selection =
            FileSelection { include: self.include.clone(), exclude: self.exclude.clone() };
        let key = if self.include.is_empty() { "--exclude" } else { "--include" };
        if !selection.is_everything()
            && self.keep.as_ref().is_some_and(|keep| keep.time == KeepDuration::Release)
        {
            let message = "--keep 0 releases a version with all its files; leave the patterns out";
            return Err(ConfigError::Value { key, message: message.into() });
        }
        if !selection.is_everything() && !has_file_choice && !has_folder {
            let message = "it chooses among the files of huggingface: and pypi: names and of a bucket's /FOLDER/, and there is none; quote a pattern, so that the shell leaves it alone";
            return Err(ConfigError::Value { key, message: message.into() });
        }
        let to_folder_path =
            |path: &String| format!("/{}/", path.trim_matches('/')).replacen("//", "/", 1);
        let indexes = self.index.iter().map(|text| match WarmTarget::read(text, node) {
            _ if !has_index_choice => {
                Err("it is for pypi: names and locks, and there is none".to_owned())
            }
            Ok(WarmTarget::Path(path)) if !path.contains('?') => Ok(to_folder_path(&path)),
            _ => Err("write the path or URL of the index at the node, such as /pytorch/cu128/"
                .to_owned()),
        });
        let indexes = indexes
            .collect::<Result<_, _>>()
            .map_err(|message| ConfigError::Value { key: "--index", message })?;
        let login_file = self.login_file.as_deref();
        Ok(WarmOptions {
            platforms: self.files.platform.clone(),
            selection,
            with_needed: self.with_needed,
            skips_carry_over: self.no_carry_over,
            indexes,
            huggingface_path: self
                .huggingface_path
                .as_ref()
                .map(|path| encode_request_target(&to_folder_path(path))),
            hub_login: if has_model { login::for_hub()? } else { None },
            registry_login: if has_image { login::for_registry(login_file)? } else { None },
            jobs: self.jobs.into(),
            max_wait: Some(self.max_wait),
        })
    }
}

/// Waits for SIGINT or SIGTERM. Until this future is first polled, those signals terminate the process as usual.
pub(super) async fn stop_signal() {
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

impl WarmObserver for TerminalReporter<'_> {
    fn begin(&self, file_count: usize, total_bytes: Option<u64>) {
        let mut bar = self.bar.lock();
        bar.finish();
        *bar = match total_bytes {
            Some(total_bytes) => TransferBar::for_files(file_count, total_bytes, self.global.quiet),
            None => TransferBar::new(&format!("{file_count} files"), self.global.quiet),
        };
    }

    fn advance(&self, bytes: u64) {
        self.bar.lock().advance(bytes);
    }

    fn wait(&self, time: Duration, cause: &'static str) {
        let is_shown = self.bar.lock().count_down(time, cause);
        if !is_shown {
            self.warn(&format!("waiting for {} s, because {cause}", time.as_secs()));
        }
    }

    fn fail(&self, error: &WarmError) {
        self.bar.lock().suspend(|| print_error(error, self.global.json));
    }

    fn warn(&self, text: &str) {
        let line = match self.global {
            GlobalOptions { quiet: true, .. } => return,
            GlobalOptions { json: true, .. } => {
                escape_json_controls(&serde_json::json!({ "warning": text }).to_string())
            }
            _ => format!("warning: {}", escape_controls(text)),
        };
        self.bar.lock().suspend(|| eprintln!("{line}"));
    }
}
