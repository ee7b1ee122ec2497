//! `completions` and `man`: shell completions and manual pages, made from the definition of the command line.
use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use super::failure::CommandFailure;
use crate::client::ClientError;

/// Arguments of `completions`.
#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// Shell that completes the commands
    #[arg(value_enum)]
    shell: Shell,
}

impl CompletionsArgs {
    pub(super) fn run(&self, mut command: Command) -> Result<(), CommandFailure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "straightway", &mut script);
        Ok(std::io::stdout().write_all(&script)?)
    }
}

/// Arguments of `man`.
#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Directory for the pages of all commands [default: print the main page]
    dir: Option<PathBuf>,
}

impl ManArgs {
    pub(super) fn run(&self, command: Command) -> Result<(), CommandFailure> {
        let Some(dir) = &self.dir else {
            let mut page = Vec::new();
            clap_mangen::Man::new(command).render(&mut page)?;
            return Ok(std::io::stdout().write_all(&page)?);
        };
        let result =
            std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir));
        result.map_err(|source| {
            ClientError::File { act: "writing manual pages to", path: dir.clone(), source }.into()
        })
    }
}
