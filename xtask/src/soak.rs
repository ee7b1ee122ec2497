//! `cargo xtask soak`: one node and a cluster of three, as real processes under load and trouble, with every response checked.
//!
//! Each of the two [deployments](deployment) has its own [origin], [hub], [readers], [purges], [keeps], [uploads], [pushes], [crowd] and
//! [trouble]. [`usage`] samples the processes meanwhile, and [`aftermath`] checks them at rest.
//! With `--offline`, the [`offline`] cluster runs instead.
mod aftermath;
mod cgroup;
mod crowd;
mod crowd_origin;
mod deployment;
mod excuses;
mod hub;
mod keeps;
mod kept_origin;
mod node;
mod offline;
mod origin;
mod purges;
mod pushes;
mod readers;
mod report;
mod site;
mod trouble;
mod uploads;
mod usage;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use cgroup::MemoryLimit;
use deployment::Deployment;
use report::Report;
use straightway_testing::Random;

/// Anonymous memory and page cache of a limited node. With its cache full, the system has to drop pages of the file.
const MEMORY_LIMIT_BYTES: u64 = 160 << 20;

/// The command line of `cargo xtask soak`.
#[derive(Debug, clap::Args)]
pub(crate) struct SoakOptions {
    /// Duration of the load
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Decides the origin's files, the requests and the trouble. Their interleaving differs from run to run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Reading clients of the single node, and as many of the cluster
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    clients: u32,
    /// Run an offline cluster with kept models and packages instead, whose members come and go
    #[arg(long)]
    offline: bool,
    /// The program to run, instead of a release build of this folder
    #[arg(long, value_name = "PATH", value_parser = |path: &str| fs::canonicalize(path))]
    binary: Option<PathBuf>,
}

impl SoakOptions {
    /// The run that is a step of `cargo xtask test`.
    pub(crate) fn one_minute(binary: &str) -> Self {
        Self { minutes: 1, seed: 1, clients: 4, offline: false, binary: Some(binary.into()) }
    }
}

/// How a run ended.
#[derive(Debug)]
pub(crate) struct SoakOutcome {
    /// One line for each kind of failure. Empty if the run has passed.
    pub(crate) failures: Vec<String>,
    /// The `SKIP` line, if the nodes ran without a memory limit.
    pub(crate) skip: Option<String>,
}

/// Runs both deployments side by side, or the offline cluster. Their files are kept if the run fails.
pub(crate) fn run(options: &SoakOptions) -> SoakOutcome {
    let skip =
        (!options.offline).then(|| MemoryLimit::new("probe", MEMORY_LIMIT_BYTES).err()).flatten();
    let skip = skip.map(|error| format!("SKIP soak memory limit: {error}"));
    if let Some(line) = &skip {
        println!("{line}");
    }
    let folder = PathBuf::from(format!("target/soak/{}", std::process::id()));
    let failures = soak(options, &folder, skip.is_none())
        .unwrap_or_else(|error| vec![format!("the soak did not start: {error}")]);
    let SoakOptions { minutes, seed, clients, .. } = options;
    if failures.is_empty() {
        drop(fs::remove_dir_all(&folder));
        println!("soak: no violation");
    } else {
        println!("{}", failures.join("\n"));
        println!("soak: FAILED; logs and cache files are in {}", folder.display());
        let mode = if options.offline { " --offline" } else { "" };
        println!(
            "again with: cargo xtask soak{mode} --minutes {minutes} --seed {seed} --clients {clients}"
        );
    }
    SoakOutcome { failures, skip }
}

fn soak(options: &SoakOptions, folder: &Path, may_limit: bool) -> io::Result<Vec<String>> {
    let program = options.binary.clone().map_or_else(build, Ok)?;
    fs::create_dir_all(folder)?;
    // A copy, because restarts must run the same program even if it is rebuilt meanwhile.
    let copy = fs::canonicalize(folder)?.join("straightway");
    fs::copy(program, &copy)?;
    let mut random = Random::new(options.seed);
    let duration = Duration::from_mins(options.minutes.into());
    if options.offline {
        return offline::run(&copy, duration, options.clients, random);
    }
    let limit = may_limit.then_some(MEMORY_LIMIT_BYTES);
    // Of the limited nodes, only this one meets the crowd.
    let limit_with_tables =
        limit.map(|bytes| crowd::mirror_memory_mib(duration).map_or(bytes, |mib| mib << 20));
    let single = Deployment::start(&["single"], &copy, limit_with_tables, &mut random)?;
    let cluster = Deployment::start(&["member1", "member2", "member3"], &copy, limit, &mut random)?;
    let report = Report::new(duration);
    thread::scope(|scope| {
        for deployment in [&single, &cluster] {
            let report = &report;
            let random = Random::new(random.next_u64());
            scope.spawn(move || exercise(deployment, options.clients, report, random));
        }
    });
    Ok(report.close())
}

fn build() -> io::Result<PathBuf> {
    let built = crate::cargo().args(["build", "--release", "--package", "straightway"]).status()?;
    if !built.success() {
        return Err(io::Error::other("the program could not be built"));
    }
    Ok("target/release/straightway".into())
}

/// Runs load and trouble until the time is over, then checks the nodes at rest.
fn exercise(deployment: &Deployment, clients: u32, report: &Report, mut random: Random) {
    type Job = fn(&Deployment, &Report, Random);
    let others: [Job; 6] =
        [purges::run, keeps::run, uploads::run, trouble::run, pushes::run, crowd::run];
    thread::scope(|scope| {
        for job in (0..clients).map(|_| readers::run as Job).chain(others) {
            let random = Random::new(random.next_u64());
            scope.spawn(move || job(deployment, report, random));
        }
        usage::watch(&deployment.nodes[0], &deployment.long_life(), report);
    });
    report.add(excuses::ORIGIN_FAILURES, deployment.site.failures());
    aftermath::check(deployment, report);
}
