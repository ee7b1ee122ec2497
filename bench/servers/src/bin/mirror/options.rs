//! The command line.
use std::path::PathBuf;
use std::{fs, io};

use bench_servers::size_in_bytes;

const USAGE: &str = "usage: cargo xtask bench mirror [--binary PATH] [--size 4GiB] [--rounds N] [--only large-model|cold-pull]";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    LargeModel,
    ColdPull,
}

#[derive(Clone)]
pub struct Options {
    pub binary: PathBuf,
    pub model_bytes: u64,
    pub rounds: usize,
    pub only: Option<Part>,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> io::Result<Self> {
        let wrong = |what: String| io::Error::other(format!("{what}\n{USAGE}"));
        let binary = bench_servers::straightway().into();
        let mut options = Self { binary, model_bytes: 4 << 30, rounds: 3, only: None };
        while let Some(argument) = arguments.next() {
            let understood = arguments.next().and_then(|value| match argument.as_str() {
                "--binary" => value.parse().ok().map(|path| options.binary = path),
                "--size" => size_in_bytes(&value).map(|bytes| options.model_bytes = bytes),
                "--rounds" => value.parse().ok().filter(|n| *n > 0).map(|n| options.rounds = n),
                "--only" => part(&value).map(|part| options.only = Some(part)),
                _ => None,
            });
            understood
                .ok_or_else(|| wrong(format!("`{argument}` is unknown, or lacks a valid value")))?;
        }
        options.binary = fs::canonicalize(&options.binary)
            .map_err(|error| wrong(format!("{}: {error}", options.binary.display())))?;
        Ok(options)
    }
}

fn part(name: &str) -> Option<Part> {
    match name {
        "large-model" => Some(Part::LargeModel),
        "cold-pull" => Some(Part::ColdPull),
        _ => None,
    }
}
