//! The command line and its commands.
mod argument_tips;
mod artifacts;
mod bench;
mod bundled;
mod check;
mod cluster;
mod confirm;
mod du;
mod env;
mod explain;
mod export;
mod export_body;
mod failure;
mod files;
mod fsck;
mod global;
mod help;
mod history;
mod import;
mod list_file;
mod listeners;
mod local_node;
mod log_escapes;
mod manual;
mod many;
mod mirrors;
mod missing;
mod names;
mod node_choice;
mod objects;
mod output;
mod own_keys;
mod probe;
mod prune;
mod purge;
mod put;
mod question;
mod reload;
mod routes;
mod serve;
mod several;
#[cfg(feature = "otel")]
mod spans;
mod stat;
mod sync;
mod tag;
mod tag_changes;
mod top;
mod typed_path;
mod usage_tips;
mod variables;
mod verify;
mod warm;
mod watch;
mod watch_filter;
mod watch_requests;

use std::error::Error;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;

use self::failure::CommandFailure;
use self::global::GlobalOptions;
use crate::client::{ClientError, STANDARD_OUTPUT};
use crate::config::options::ConfigError;

/// A mirror of models, images and packages, and an HTTP cache for large objects
#[derive(Debug, Parser)]
#[command(name = "straightway", version = env!("STRAIGHTWAY_VERSION"), propagate_version = true)]
struct Cli {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run a node: a mirror, a caching proxy or a store of files
    Serve(Box<serve::ServeArgs>),
    /// Check a configuration file and show each error with its line
    Check(check::CheckArgs),
    /// Print the settings of pip, uv, npm, hf and other clients for a shell
    Env(env::EnvArgs),
    /// Store a file under a key, or several files below a prefix
    Put(put::PutArgs),
    /// Store the files of a directory that the node does not have yet
    Sync(sync::SyncArgs),
    /// Download an object, resume if need be, and verify its digest
    Get(objects::GetArgs),
    /// Prefetch models, images, packages or URLs; --keep protects them
    Warm(warm::WarmArgs),
    /// Write stored models, images and packages into a tar bundle
    Export(export::ExportArgs),
    /// Verify and store a bundle, own packages, or the models and images of a folder
    Import(import::ImportArgs),
    /// Check stored artifacts against their digests, and mend them
    Verify(verify::VerifyArgs),
    /// Show who kept, imported, moved, removed or purged what, and when
    History(history::HistoryArgs),
    /// List models, images and packages, or objects
    Ls(objects::LsArgs),
    /// Show what takes the space
    Du(du::DuArgs),
    /// Describe a model, an image or an object, or the node's health
    Stat(stat::StatArgs),
    /// Show why a URL is a hit or not, and which setting decides
    Explain(explain::ExplainArgs),
    /// Point a branch or tag at a kept version of a model or an image, as for a rollback
    Tag(tag::TagArgs),
    /// Remove objects, or models, images and packages with their files
    Rm(objects::RmArgs),
    /// Remove old versions of models, images and packages, by count or by last pull
    Prune(prune::PruneArgs),
    /// Purge objects by name, key, prefix or tag, or all of them
    Purge(purge::PurgeArgs),
    /// Have a node read its configuration file and certificates again
    Reload(reload::ReloadArgs),
    /// Have a node accept a restored or empty cache, or a new disk
    Confirm(confirm::ConfirmArgs),
    /// Show the events of a node, or its requests, as they happen
    Watch(watch::WatchArgs),
    /// Show the busiest URLs of the last minute
    Top(top::TopArgs),
    /// Show and change the cluster that a node belongs to
    Cluster(cluster::ClusterArgs),
    /// Check a cache file that is not in use
    Fsck(fsck::FsckArgs),
    /// Measure loss, round trips, rates and the MTU of a UDP path
    Probe(probe::ProbeArgs),
    /// Put load on a node, and measure its rates and latencies
    Bench(bench::BenchArgs),
    /// Print a script that completes commands in a shell
    Completions(manual::CompletionsArgs),
    /// Write manual pages
    Man(manual::ManArgs),
}

impl CliCommand {
    /// Whether the command prints only a status report to standard output, so that `--quiet` can mute all of it. Other commands handle
    /// `--quiet` themselves.
    fn only_reports(&self) -> bool {
        matches!(
            self,
            Self::Ls(_)
                | Self::Du(_)
                | Self::Stat(_)
                | Self::Watch(_)
                | Self::Top(_)
                | Self::Probe(_)
                | Self::Confirm(_)
        )
    }
}

/// Parses the arguments of this process and runs its command. Exit code 0: done; 1: failed; 2: wrong usage.
pub fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    let matches = parse(&arguments).unwrap_or_else(|error| error.exit());
    let Cli { mut global, command } = Cli::from_arg_matches(&matches)
        .unwrap_or_else(|error| error.format(&mut self::command()).exit());
    if let Err(reason) = node_choice::resolve_addresses(&mut global, &matches) {
        return exit_code(Err(CommandFailure::Error(reason.into())), &global);
    }
    let warnings = variables::warnings(&self::command());
    if !global.quiet && !global.json && !matches!(command, CliCommand::Serve(_)) {
        for warning in &warnings {
            eprintln!("warning: {}", output::escape_controls(warning));
        }
    }
    if global.quiet && !global.json && command.only_reports() {
        output::mute();
    }
    let outcome = match command {
        CliCommand::Serve(serve) => serve.run(&global, &matches, &warnings),
        CliCommand::Check(check) => check.run(&global),
        CliCommand::Env(env) => run_client_command(env.run(&global)),
        CliCommand::Put(put) => run_client_command(put.run(&global)),
        CliCommand::Sync(sync) => run_client_command(sync.run(&global)),
        CliCommand::Get(get) => run_client_command(get.run(&global)),
        CliCommand::Warm(warm) => run_client_command(warm.run(&global)),
        CliCommand::Export(export) => run_client_command(export.run(&global)),
        CliCommand::Import(import) => run_client_command(import.run(&global)),
        CliCommand::Verify(verify) => run_client_command(verify.run(&global)),
        CliCommand::History(history) => run_client_command(history.run(&global)),
        CliCommand::Ls(ls) => run_client_command(ls.run(&global)),
        CliCommand::Du(du) => run_client_command(du.run(&global)),
        CliCommand::Stat(stat) => run_client_command(stat.run(&global)),
        CliCommand::Explain(explain) => run_client_command(explain.run(&global)),
        CliCommand::Rm(rm) => run_client_command(rm.run(&global)),
        CliCommand::Tag(tag) => run_client_command(tag.run(&global)),
        CliCommand::Prune(prune) => run_client_command(prune.run(&global)),
        CliCommand::Purge(purge) => run_client_command(purge.run(&global)),
        CliCommand::Reload(reload) => run_client_command(reload.run(&global)),
        CliCommand::Confirm(confirm) => run_client_command(confirm.run(&global)),
        CliCommand::Watch(watch) => run_client_command(watch.run(&global)),
        CliCommand::Top(top) => run_client_command(top.run(&global)),
        CliCommand::Cluster(cluster) => run_client_command(cluster.run(&global)),
        CliCommand::Fsck(fsck) => fsck.run(&global),
        CliCommand::Probe(probe) => probe.run(&global),
        CliCommand::Bench(bench) => run_client_command(bench.run(&global)),
        CliCommand::Completions(completions) => completions.run(self::command()),
        CliCommand::Man(man) => man.run(self::command()),
    };
    let tip =
        outcome.as_ref().err().and_then(|failure| argument_tips::for_failure(&matches, failure));
    let code = exit_code(outcome, &global);
    argument_tips::print(&global, tip.filter(|_| code != ExitCode::SUCCESS));
    code
}

/// The exit code for a command's outcome. Also prints the error, if there is one.
fn exit_code(outcome: Result<(), CommandFailure>, global: &GlobalOptions) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(CommandFailure::Printed) => ExitCode::FAILURE,
        Err(CommandFailure::Error(error)) if is_broken_pipe(&*error) => ExitCode::SUCCESS,
        Err(CommandFailure::Error(error)) => {
            let is_usage_error = error.is::<ConfigError>()
                || matches!(error.downcast_ref(), Some(ClientError::Url { .. }));
            output::print_error(&*error, global.json);
            ExitCode::from(if is_usage_error { 2 } else { 1 })
        }
    }
}

fn parse(arguments: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let parsed = command().try_get_matches_from(arguments);
    parsed.map_err(|error| usage_tips::improve_suggestions(error, &command(), arguments))
}

/// Builds the clap command. Subcommands that never contact a node still accept the connection options, but hide them in their help.
fn command() -> clap::Command {
    let global = GlobalOptions::augment_args(clap::Command::new("straightway"));
    let hide_all_except = |visible_flags: &'static [&str]| -> Vec<Arg> {
        let arguments = global
            .get_arguments()
            .filter(|argument| !visible_flags.contains(&argument.get_id().as_str()));
        arguments.map(|argument| argument.clone().hide(true)).collect()
    };
    let output_flags = ["json", "quiet"].as_slice();
    let visible_flags = [
        ("serve", [].as_slice()),
        ("check", output_flags),
        ("fsck", output_flags),
        ("probe", output_flags),
        ("completions", &[]),
        ("man", &[]),
    ];
    let root_command =
        help::with_overview(Cli::command()).mut_subcommand("serve", help::group_flags);
    visible_flags.into_iter().fold(root_command, |command, (name, visible_flags)| {
        command.mut_subcommand(name, |subcommand| subcommand.args(hide_all_except(visible_flags)))
    })
}

/// Runs a command that talks to a node. Returns without waiting for a pending read of standard input.
fn run_client_command(
    command: impl Future<Output = Result<(), CommandFailure>>,
) -> Result<(), CommandFailure> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // Box the future to limit code size. Unboxed, each command would be compiled three times for `block_on`.
    let command: LocalBoxFuture<'_, _> = Box::pin(command);
    let outcome = runtime.block_on(command);
    runtime.shutdown_background();
    outcome
}

/// Whether the reader of standard output has closed the pipe, as `head` does. Unlike a broken connection to a node, this is not treated as
/// a failure.
fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    let source = match error.downcast_ref::<ClientError>() {
        Some(ClientError::File { path, source, .. }) if path.as_os_str() == STANDARD_OUTPUT => {
            Some(source)
        }
        Some(_) => None,
        None => error.downcast_ref::<std::io::Error>(),
    };
    source.is_some_and(|source| source.kind() == std::io::ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suggestion::mistyped;

    /// All that follows the first line of the error for an unknown word.
    fn advice(line: &str) -> String {
        use clap::error::ErrorKind::{InvalidSubcommand, UnknownArgument};

        let words = std::iter::once("straightway").chain(line.split(' '));
        match parse(&words.map(OsString::from).collect::<Vec<_>>()) {
            Err(error) if matches!(error.kind(), InvalidSubcommand | UnknownArgument) => {
                error.to_string().lines().skip(1).collect::<Vec<_>>().join(" ")
            }
            _ => String::new(),
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(48))]

        #[test]
        fn no_slip_leads_to_a_destructive_word(
            name in mistyped(&["purge", "prune", "remove", "rm"]),
            flag in mistyped(&["format", "delete"]),
        ) {
            let names = ["", "cluster "].map(|before| format!("{before}{name}"));
            let flags = ["serve FLAG", "FLAG serve", "sync FLAG"];
            let flags = flags.map(|line| line.replace("FLAG", &format!("--{flag}")));
            for line in names.iter().chain(&flags) {
                let text = advice(line);
                let forbidden = ["purge", "prune", "remove", "rm", "--format", "--delete"];
                let mut words = text.split([' ', '\'']);
                assert!(!words.any(|word| forbidden.contains(&word)), "{line}: {text}");
            }
        }
    }

    #[test]
    fn slips_and_the_words_of_other_tools_get_a_tip() {
        for (line, tip) in [
            ("serve --port=9000", "--listen"),
            ("ls --port 9000", "--url"),
            ("keep x", "--keep forever"),
            ("cluster list", "cluster status"),
            ("serve --mirorr x", "'--mirror'"),
            ("exprot", "'export'"),
        ] {
            let text = advice(line);
            assert!(text.contains(tip) && !text.contains("--format"), "{line}: {text}");
        }
    }

    #[test]
    fn the_help_has_an_example_and_each_command_in_one_group() {
        let text = command().render_help().to_string();
        let (top, rest) = text.split_once("\nCommands:\n").expect("a list");
        assert!(top.starts_with("A mirror") && top.contains("serve --mirror"), "{text}");
        let lines = rest.lines().take_while(|line| line.starts_with(' '));
        let listed: Vec<_> =
            lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
        assert_eq!(listed[..3], ["serve", "warm", "ls"]);
        for name in command().get_subcommands().map(clap::Command::get_name) {
            assert_eq!(listed.iter().filter(|other| **other == name).count(), 1, "{name}");
        }
    }

    #[test]
    fn options_for_clients_are_taken_by_all_commands_and_shown_where_they_matter() {
        let mut command = command();
        command.build();
        command.clone().debug_assert();
        for (name, shows_url) in [("serve", false), ("fsck", false), ("put", true), ("ls", true)] {
            let help =
                command.find_subcommand_mut(name).expect(name).render_long_help().to_string();
            assert_eq!(help.contains("--url"), shows_url, "{name}");
        }
        for line in ["serve --url http://a --quiet", "--quiet --url http://a serve"] {
            let matches = self::command()
                .try_get_matches_from(["straightway"].into_iter().chain(line.split(' ')));
            let cli = Cli::from_arg_matches(&matches.expect(line)).expect(line);
            assert!(cli.global.quiet && cli.global.url == "http://a", "{line}");
        }
    }
}
