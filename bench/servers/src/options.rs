//! The command line of the benchmarks that serve a generated model.
use std::path::PathBuf;
use std::{env, fs, io};

/// The flags of `commands`, `mirror` and `weights`.
#[derive(Clone)]
pub struct Options {
    /// The node's program.
    pub binary: PathBuf,
    /// The number of rounds, at least 1.
    pub rounds: usize,
    sizes: Vec<u64>,
    only: Option<String>,
}

impl Options {
    /// Reads the arguments of a benchmark with these parts.
    pub fn parse(benchmark: &str, parts: &[&str]) -> io::Result<Self> {
        let usage = format!(
            "usage: cargo xtask bench {benchmark} [--binary PATH] [--size 1GiB]... [--rounds N] [--only {}]",
            parts.join("|")
        );
        let wrong = |what: String| io::Error::other(format!("{what}\n{usage}"));
        let binary = crate::straightway().into();
        let mut options = Self { binary, rounds: 3, sizes: Vec::new(), only: None };
        let mut arguments = env::args().skip(1);
        while let Some(argument) = arguments.next() {
            let understood = arguments.next().and_then(|value| match argument.as_str() {
                "--binary" => value.parse().ok().map(|path| options.binary = path),
                "--size" => size_in_bytes(&value).map(|bytes| options.sizes.push(bytes)),
                "--rounds" => value.parse().ok().filter(|n| *n > 0).map(|n| options.rounds = n),
                "--only" => parts.contains(&value.as_str()).then(|| options.only = Some(value)),
                _ => None,
            });
            understood
                .ok_or_else(|| wrong(format!("`{argument}` is unknown, or lacks a valid value")))?;
        }
        options.binary = fs::canonicalize(&options.binary)
            .map_err(|error| wrong(format!("{}: {error}", options.binary.display())))?;
        Ok(options)
    }

    /// Whether this part is to run.
    pub fn includes(&self, part: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only == part)
    }

    /// The sizes of the models in bytes.
    pub fn sizes_or<'a>(&'a self, defaults: &'a [u64]) -> &'a [u64] {
        if self.sizes.is_empty() { defaults } else { &self.sizes }
    }
}

/// Reads a size such as `64MiB` or `4GiB`.
fn size_in_bytes(text: &str) -> Option<u64> {
    let in_unit =
        |(unit, shift)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) << shift);
    [("MiB", 20), ("GiB", 30)].into_iter().find_map(in_unit).filter(|bytes| *bytes > 0)
}
