//! Prints the tags that a command moves or removes. They go to standard error, because scripts parse standard output.
use straightway_artifacts::TagChanges;

use super::global::GlobalOptions;
use super::output::escape_controls;

/// Prints the changes and their warnings. `is_plan` says that the command has not run.
pub(super) fn print(changes: &TagChanges, is_plan: bool) {
    for line in changes.lines(is_plan) {
        eprintln!("{}", escape_controls(&line));
    }
}

/// Prints the changes of a command that has run, or only their warnings with `--quiet` or `--json`.
pub(super) fn report(global: &GlobalOptions, changes: &TagChanges) {
    if !global.quiet && !global.json {
        return print(changes, false);
    }
    for line in changes.warning_lines() {
        eprintln!("{}", escape_controls(&line));
    }
}
