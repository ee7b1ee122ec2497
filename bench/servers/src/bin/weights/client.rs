//! Runs `client.py`, each time in a new process with an empty home.
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use bench_servers::model::{MODEL, Model};
use bench_servers::processes::{self, median};
use bench_servers::sys;
use straightway_testing::holds_within;

use crate::servers::{KEY_ID, SECRET, Server};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/weights/client.py");
const TIMEOUT: Duration = Duration::from_mins(10);
/// Environment variables that, together with the endpoints, keep a client from asking any host but the server.
const SETTINGS: [(&str, &str); 11] = [
    ("AWS_ACCESS_KEY_ID", KEY_ID),
    ("AWS_SECRET_ACCESS_KEY", SECRET),
    ("AWS_DEFAULT_REGION", "us-east-1"),
    ("AWS_REGION", "us-east-1"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    ("RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING", "0"),
    ("HF_TOKEN", SECRET),
    ("HF_HUB_DISABLE_PROGRESS_BARS", "1"),
    ("HF_HUB_DISABLE_TELEMETRY", "1"),
    ("HF_HUB_DISABLE_UPDATE_CHECK", "1"),
    ("HF_XET_TELEMETRY_ENABLED", "false"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAction {
    /// The streamer reads all tensors into memory.
    Stream,
    /// `hf download` without Xet, and then all tensors are read into memory.
    Load,
    /// As [`Self::Load`], by the hub's library. As for the streamer, the time leaves out Python's start.
    LoadInProcess,
    /// `hf download` of a model with one shard, without Xet.
    Download,
    /// As [`Self::Download`], with Xet.
    DownloadByXet,
}

/// The seconds of one action.
#[derive(Clone, Copy)]
pub struct ActionTimes {
    pub wall: f64,
    pub server_cpu: f64,
    pub client_cpu: f64,
}

impl ActionTimes {
    pub fn medians(rounds: &[Self]) -> Self {
        Self {
            wall: median(rounds.iter().map(|times| times.wall)),
            server_cpu: median(rounds.iter().map(|times| times.server_cpu)),
            client_cpu: median(rounds.iter().map(|times| times.client_cpu)),
        }
    }
}

pub struct Client<'a> {
    pub python: &'a Path,
    pub model: &'a Model,
}

impl Client<'_> {
    /// Times an action. Fails unless the client has got the right data, by the intended protocol.
    pub fn measure(&self, action: ClientAction, server: &Server) -> io::Result<ActionTimes> {
        let (name, sha256) = match action {
            ClientAction::Stream => ("stream", &self.model.tensors_sha256),
            ClientAction::Load => ("load", &self.model.tensors_sha256),
            ClientAction::LoadInProcess => ("load_in_process", &self.model.tensors_sha256),
            ClientAction::Download | ClientAction::DownloadByXet => {
                ("download", &self.model.shards[0].sha256)
            }
        };
        let home = bench_servers::folder(self.model.bytes());
        let by_xet = action == ClientAction::DownloadByXet;
        let mut command = self.command(name, server, home.path());
        command.env("HF_HUB_DISABLE_XET", (!by_xet).to_string());
        // Earlier writes and removals must not keep the disk busy.
        rustix::fs::syncfs(File::open(&home)?)?;
        let printed = output(command, home.path())?;
        // Xet's library makes this folder when it is first used.
        if by_xet && !home.path().join("xet").exists() {
            return Err(io::Error::other("`hf download` has not used Xet; upgrade hf_xet"));
        }
        let seconds = |word: &str| word.parse().map_err(io::Error::other);
        match printed.split_whitespace().collect::<Vec<_>>()[..] {
            [wall, server_cpu, client_cpu, digest] if digest == sha256 => Ok(ActionTimes {
                wall: seconds(wall)?,
                server_cpu: seconds(server_cpu)?,
                client_cpu: seconds(client_cpu)?,
            }),
            _ => Err(io::Error::other(format!(
                "`{name}` has got wrong data: it printed {printed:?}, but the SHA-256 is {sha256}"
            ))),
        }
    }

    /// Copies the model into a new bucket of the server.
    pub fn upload(&self, server: &Server) -> io::Result<()> {
        let home = bench_servers::folder(self.model.bytes());
        for shard in &self.model.shards {
            fs::write(home.path().join(&shard.name), &shard.body)?;
        }
        output(self.command("upload", server, home.path()), home.path()).map(drop)
    }

    fn command(&self, action: &str, server: &Server, home: &Path) -> Command {
        let s3 = format!("http://{}", server.s3);
        let mut command = Command::new(self.python);
        command.args([SCRIPT, action, MODEL, &server.pid().to_string()]).current_dir(home);
        command.env_clear().envs(SETTINGS).env("HOME", home).env("HF_HOME", home);
        command.env("AWS_ENDPOINT_URL", &s3).env("RUNAI_STREAMER_S3_ENDPOINT", &s3);
        command.env("HF_ENDPOINT", format!("http://{}/huggingface", server.http));
        command
    }
}

/// Runs a client to its end, and returns its standard output.
fn output(mut command: Command, home: &Path) -> io::Result<String> {
    let log = home.join("log");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(&log)?);
    let mut child = command.spawn()?;
    holds_within(TIMEOUT, || {
        sys::check_interrupt().is_err() || !matches!(child.try_wait(), Ok(None))
    });
    let status = child.try_wait()?;
    if status.is_none() {
        processes::stop(&mut child);
    }
    sys::check_interrupt()?;
    let problem = match status {
        Some(status) if status.success() => {
            return String::from_utf8(child.wait_with_output()?.stdout).map_err(io::Error::other);
        }
        Some(status) => format!("ended with {status}"),
        None => format!("took more than {TIMEOUT:?}"),
    };
    Err(io::Error::other(format!("the client {problem}:\n{}", fs::read_to_string(log)?)))
}
