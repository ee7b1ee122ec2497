//! The command line.
use std::path::PathBuf;
use std::str::FromStr;
use std::{fs, io};

use crate::workload;

const USAGE: &str = "usage: cargo xtask bench node [PART...] [--binary PATH] [--docs] [--rounds N] [--seconds S] [--data-mib N] \
    [--throttled-rounds N] [--workload NAME]... [--rival TEXT]...";

pub struct Options {
    pub binary: PathBuf,
    pub rounds: usize,
    /// Replaces `rounds` on the throttled disk, where a round takes longest.
    pub throttled_rounds: Option<usize>,
    /// The length of one round of hits.
    pub seconds: f64,
    /// The size of the largest object, and the limit on all objects of one case.
    pub data_bytes: u64,
    /// Whether the chart goes into the manual.
    pub writes_docs: bool,
    /// The parts to run. An empty list selects all, as it does for `workloads` and `rivals`.
    parts: Vec<String>,
    workloads: Vec<String>,
    /// Substrings that select rivals by their names.
    rivals: Vec<String>,
}

impl Options {
    pub fn parse(arguments: &[&str], parts: &[&str]) -> io::Result<Self> {
        let wrong =
            |what: &str| io::Error::other(format!("{what}\n{USAGE}\nparts: {}", parts.join(", ")));
        let mut options = Self {
            binary: bench_servers::straightway().into(),
            rounds: 3,
            throttled_rounds: None,
            seconds: 0.7,
            data_bytes: 1 << 30,
            writes_docs: false,
            parts: Vec::new(),
            workloads: Vec::new(),
            rivals: Vec::new(),
        };
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            let understood = match argument {
                "--binary" => value(arguments.next()).map(|path| options.binary = path),
                "--rounds" => {
                    value(arguments.next()).filter(|n| *n > 0).map(|n| options.rounds = n)
                }
                "--throttled-rounds" => value(arguments.next())
                    .filter(|n| *n > 0)
                    .map(|n| options.throttled_rounds = Some(n)),
                "--seconds" => {
                    value(arguments.next()).filter(|s| *s > 0.0).map(|s| options.seconds = s)
                }
                "--data-mib" => value(arguments.next())
                    .filter(|mib| [64, 128, 256, 512, 1024].contains(mib))
                    .map(|mib: u64| options.data_bytes = mib << 20),
                "--workload" => value(arguments.next())
                    .filter(|name: &String| workload::ALL.iter().any(|known| known.name == name))
                    .map(|name| options.workloads.push(name)),
                "--rival" => value(arguments.next()).map(|text| options.rivals.push(text)),
                "--docs" => {
                    options.writes_docs = true;
                    Some(())
                }
                part => parts.contains(&part).then(|| options.parts.push(part.into())),
            };
            understood.ok_or_else(|| {
                wrong(&format!("`{argument}` is unknown, or lacks a valid value"))
            })?;
        }
        let fewest_rounds = options.rounds.min(options.throttled_rounds.unwrap_or(options.rounds));
        if options.writes_docs && fewest_rounds < 3 {
            return Err(wrong("the manual takes no figure from fewer than 3 rounds"));
        }
        options.binary = fs::canonicalize(&options.binary)
            .map_err(|error| wrong(&format!("{}: {error}", options.binary.display())))?;
        Ok(options)
    }

    pub fn wants(&self, part: &str) -> bool {
        self.parts.is_empty() || self.parts.iter().any(|wanted| wanted == part)
    }

    pub fn wants_workload(&self, name: &str) -> bool {
        self.workloads.is_empty() || self.workloads.iter().any(|wanted| wanted == name)
    }

    pub fn wants_rival(&self, name: &str) -> bool {
        self.rivals.is_empty() || self.rivals.iter().any(|text| name.contains(text))
    }
}

fn value<T: FromStr>(argument: Option<&str>) -> Option<T> {
    argument?.parse().ok()
}
