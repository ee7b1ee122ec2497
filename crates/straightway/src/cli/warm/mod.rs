//! `warm`: has a node fetch files, models and images before clients ask for them.
mod docker;
mod error;
mod huggingface;
mod login;
mod requests;
mod target;

use std::collections::HashSet;
use std::path::PathBuf;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use self::docker::Platform;
use self::error::WarmError;
use self::requests::{Outcome, Requests, Wanted};
use self::target::Target;
use super::failure::Failure;
use super::global::Global;
use super::listeners;
use super::output::{Bar, harmless, print_error, print_json, print_line};
use super::typed_path::typed_path;
use crate::config::units::human_bytes;

/// Arguments of `warm`.
#[derive(Debug, Args)]
pub(super) struct Warm {
    #[arg(
        value_name = "WHAT",
        required_unless_present = "file",
        help = "A path or URL at the node, huggingface:ORG/MODEL[@REVISION], docker:IMAGE[:TAG|@DIGEST], or ollama:MODEL[:TAG]"
    )]
    targets: Vec<String>,
    /// File with one of those on each line; - for standard input
    #[arg(long, short, value_name = "FILE", value_parser = typed_path())]
    file: Option<PathBuf>,
    /// Platform of images, such as linux/arm64, or all; repeatable [default: linux, with this machine's architecture]
    #[arg(long, value_name = "OS/ARCH", value_delimiter = ',')]
    platform: Vec<Platform>,
    /// Path of the node's huggingface mirror
    #[arg(long, default_value = "/huggingface/", value_name = "PATH")]
    huggingface_path: String,
    #[arg(
        long,
        env = "STRAIGHTWAY_LOGIN_FILE",
        value_name = "FILE",
        value_parser = typed_path(),
        help = "File with USER:PASSWORD for the registry of images [default: the variable STRAIGHTWAY_LOGIN]. Models are asked for with HF_TOKEN"
    )]
    login_file: Option<PathBuf>,
    /// Files fetched at a time
    #[arg(long, short, default_value = "4", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// File with the node's bearer token, if the node requires one for reading
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = typed_path())]
    token_file: Option<PathBuf>,
}

/// The result, in the form of `--json`. Lists and manifests are not counted as files.
#[derive(Debug, Default, Serialize)]
struct Summary {
    fetched: Count,
    present: Count,
    not_stored: Count,
    failed: u64,
}

#[derive(Debug, Default, Serialize)]
struct Count {
    files: u64,
    bytes: u64,
}

impl Warm {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = listeners::data_to_read(global, self.token_file.as_ref())?;
        let targets = target::all(&self.targets, self.file.as_deref(), &client)?;
        let (requests, mut summary) = (Requests::new(client), Summary::default());
        let files = self.list(&requests, &targets, &mut summary, global).await?;
        let bar = match files.iter().try_fold(0_u64, |sum, file| sum.checked_add(file.len?)) {
            Some(bytes) => Bar::of_many(files.len(), bytes, global.quiet),
            None => Bar::new(&format!("{} files", files.len()), global.quiet),
        };
        let fetches = stream::iter(&files).map(|file| requests.fetch(file, &bar));
        let mut fetches = fetches.buffer_unordered(self.jobs.into());
        while let Some(result) = fetches.next().await {
            match result {
                Ok((outcome, bytes)) => summary.add(outcome, bytes),
                Err(error) => summary.fail(error, &bar, global)?,
            }
        }
        bar.finish();
        for path in requests.not_stored().iter().filter(|_| !global.quiet) {
            warn_not_stored(path, global.json);
        }
        summary.print(global)?;
        if summary.failed == 0 { Ok(()) } else { Err(Failure::Printed) }
    }

    /// The files of all targets, each once.
    async fn list(
        &self,
        requests: &Requests,
        targets: &[Target],
        summary: &mut Summary,
        global: &Global,
    ) -> Result<Vec<Wanted>, Failure> {
        let has_model = targets.iter().any(|target| matches!(target, Target::Model(_)));
        let has_image = targets.iter().any(|target| matches!(target, Target::Image(_)));
        let of_hub = if has_model { login::for_hub()? } else { None };
        let of_registry =
            if has_image { login::for_registry(self.login_file.as_deref())? } else { None };
        let hub = target::encoded(&format!("/{}", self.huggingface_path.trim_matches('/')));
        let lists = stream::iter(targets).map(async |target| match target {
            Target::Path(path) => Ok(vec![Wanted::at(path.clone())]),
            Target::Model(model) => {
                model.files(requests, hub.trim_end_matches('/'), of_hub.as_ref()).await
            }
            Target::Image(image) => {
                image.files(requests, &self.platform, of_registry.as_ref()).await
            }
        });
        let mut lists = lists.buffered(self.jobs.into());
        let (bar, mut files) = (Bar::new("listing", global.quiet), Vec::new());
        while let Some(list) = lists.next().await {
            match list {
                Ok(list) => files.extend(list),
                Err(error) => summary.fail(error, &bar, global)?,
            }
        }
        bar.finish();
        let mut seen = HashSet::new();
        files.retain(|file| seen.insert((file.path.clone(), file.alias.clone())));
        Ok(files)
    }
}

impl Summary {
    fn add(&mut self, outcome: Outcome, bytes: u64) {
        let count = match outcome {
            Outcome::Fetched => &mut self.fetched,
            Outcome::Present => &mut self.present,
            Outcome::NotStored => &mut self.not_stored,
        };
        count.files += 1;
        count.bytes += bytes;
    }

    /// Prints an error. Returns it instead if all further requests would fail too.
    fn fail(&mut self, error: WarmError, bar: &Bar, global: &Global) -> Result<(), Failure> {
        if matches!(error, WarmError::NoNode(_)) {
            bar.finish();
            return Err(error.into());
        }
        self.failed += 1;
        bar.beside(|| print_error(&error, global.json));
        Ok(())
    }

    fn print(&self, global: &Global) -> std::io::Result<()> {
        if global.json {
            return print_json(self);
        }
        if global.quiet {
            return Ok(());
        }
        let mut parts =
            vec![format!("{} fetched", self.fetched), format!("{} already there", self.present)];
        parts
            .extend((self.not_stored.files > 0).then(|| format!("{} not stored", self.not_stored)));
        parts.extend((self.failed > 0).then(|| format!("{} failed", self.failed)));
        print_line(&parts.join(", "))
    }
}

impl std::fmt::Display for Count {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let noun = if self.files == 1 { "file" } else { "files" };
        write!(f, "{} {noun} ({})", self.files, human_bytes(self.bytes))
    }
}

fn warn_not_stored(path: &str, json: bool) {
    let text = format!(
        "{path} was delivered but not stored; it is too large for the cache, or its route does not store it"
    );
    if json {
        eprintln!(
            "{}",
            crate::shown::harmless_json(&serde_json::json!({ "warning": text }).to_string())
        );
    } else {
        eprintln!("warning: {}", harmless(&text));
    }
}
