//! The command line.
use std::path::PathBuf;
use std::{fs, io};

use bench_servers::size_in_bytes;

const USAGE: &str = "usage: cargo xtask bench weights [--binary PATH] [--size 1GiB]... [--rounds N] [--only load|xet]";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Load,
    Xet,
}

pub struct Options {
    pub binary: PathBuf,
    pub rounds: usize,
    sizes: Vec<u64>,
    only: Option<Part>,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> io::Result<Self> {
        let wrong = |what: String| io::Error::other(format!("{what}\n{USAGE}"));
        let binary = bench_servers::straightway().into();
        let mut options = Self { binary, rounds: 3, sizes: Vec::new(), only: None };
        while let Some(argument) = arguments.next() {
            let understood = arguments.next().and_then(|value| match argument.as_str() {
                "--binary" => value.parse().ok().map(|path| options.binary = path),
                "--size" => size_in_bytes(&value).map(|bytes| options.sizes.push(bytes)),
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

    /// The sizes of the models of a part, in bytes. Empty if the part is left out.
    pub fn sizes(&self, part: Part) -> &[u64] {
        match part {
            _ if self.only.is_some_and(|only| only != part) => &[],
            _ if !self.sizes.is_empty() => &self.sizes,
            Part::Load => &[1 << 30],
            Part::Xet => &[16 << 20, 64 << 20, 256 << 20, 1 << 30],
        }
    }
}

fn part(name: &str) -> Option<Part> {
    match name {
        "load" => Some(Part::Load),
        "xet" => Some(Part::Xet),
        _ => None,
    }
}
