//! Asks for confirmation before a command deletes kept (eviction-protected) artifacts, and lists them afterwards. Prints to standard error,
//! because scripts parse standard output.
use std::collections::BTreeSet;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use straightway_artifacts::commands::KeptNames;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::escape_controls;
use super::tag_changes;
use crate::shown::{count_with_noun, redacted_key};

/// Maximum number of bytes read from a node's response to a purge, an object removal or a dry run.
pub(super) const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Maximum length of the user's reply to a confirmation prompt.
const MAX_USER_INPUT_BYTES: u64 = 4096;

/// Whether the command may prompt for confirmation: a user would see the prompt, and the command does not appear to run in a script.
pub(super) fn can_prompt(global: &GlobalOptions) -> bool {
    let is_terminal =
        io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    // Do not prompt in a background job, because the system suspends such a job when it reads from the terminal.
    let is_in_background = tcgetpgrp(io::stdin()).is_ok_and(|group| group != getpgrp());
    is_terminal && !is_in_background && !global.json && !global.quiet
}

/// Prompts with `question`, and fails unless the user answers yes.
pub(super) fn confirm(question: &str) -> Result<(), CommandFailure> {
    eprint!("{question} [y/N] ");
    let mut reply = Vec::new();
    io::stdin().lock().take(MAX_USER_INPUT_BYTES).read_until(b'\n', &mut reply)?;
    if !reply.ends_with(b"\n") {
        eprintln!();
    }
    if matches!(reply.trim_ascii().to_ascii_lowercase().as_slice(), b"y" | b"yes") {
        return Ok(());
    }
    eprintln!("nothing was removed");
    Err(CommandFailure::Printed)
}

/// Asks the user to confirm deleting the eviction-protected artifacts in `kept_names`, and fails if the user declines. The list can grow
/// while the prompt waits, so this refetches it with `preview` after each confirmation and asks again if it has new entries.
pub(super) async fn confirm_deletion(
    mut kept_names: KeptNames,
    mut preview: impl AsyncFnMut() -> Result<KeptNames, CommandFailure>,
) -> Result<(), CommandFailure> {
    let mut confirmed_names = KeptNames::default();
    while kept_names.total > confirmed_names.total
        || !kept_names.names.is_subset(&confirmed_names.names)
    {
        if !confirmed_names.is_empty() {
            eprintln!("The kept artifacts have changed in the meantime.");
        }
        print_kept("This would remove", &kept_names);
        tag_changes::print(&kept_names.tags, true);
        confirm("Continue?")?;
        confirmed_names = kept_names;
        kept_names = preview().await?;
    }
    Ok(())
}

/// Prints a warning that lists the kept (eviction-protected) artifacts that the command deleted, and the own versions that it spared.
pub(super) fn report_deleted(kept_names: &KeptNames) {
    if !kept_names.is_empty() {
        print_kept("warning: this has removed", kept_names);
    }
    if !kept_names.spared.is_empty() {
        let versions = count_with_noun(kept_names.spared_total, "own version");
        eprintln!("this has spared {versions}, which only rm of a name removes:");
        print_names(&kept_names.spared, kept_names.unnamed_spared());
    }
}

fn print_kept(prefix: &str, kept_names: &KeptNames) {
    eprintln!(
        "{prefix} {}, wholly or in part:",
        count_with_noun(kept_names.total, "kept artifact")
    );
    print_names(&kept_names.names, kept_names.unnamed());
}

fn print_names(names: &BTreeSet<String>, unnamed: usize) {
    for name in names {
        // Redact only names with a query string. Those are URL paths, the only names that can contain a secret signature.
        let name = if name.contains('?') { redacted_key(name) } else { name.clone() };
        eprintln!("  {}", escape_controls(&name));
    }
    if unnamed > 0 {
        eprintln!("  and {unnamed} more");
    }
}
