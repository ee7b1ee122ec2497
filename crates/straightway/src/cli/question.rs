//! Asks before a command takes kept artifacts, and names them afterwards. Both go to standard error, because scripts parse the other.
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use straightway_artifacts::commands::KeptNames;

use super::failure::Failure;
use super::output::harmless;
use crate::shown::{counted, redacted_key};

/// Longest answer of a node that names kept artifacts.
pub(super) const MAX_ANSWER_BYTES: usize = 4 << 20;
/// Longest reply of a user.
const MAX_REPLY_BYTES: u64 = 4096;

/// Whether a user would see a question, and could reply.
pub(super) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails unless the user replies with yes.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    eprint!("{question} [y/N] ");
    let mut reply = Vec::new();
    io::stdin().lock().take(MAX_REPLY_BYTES).read_until(b'\n', &mut reply)?;
    if !reply.ends_with(b"\n") {
        eprintln!();
    }
    if matches!(reply.trim_ascii().to_ascii_lowercase().as_slice(), b"y" | b"yes") {
        return Ok(());
    }
    eprintln!("nothing was removed");
    Err(Failure::Printed)
}

/// Lists the kept artifacts that would be taken, if there are any, and then fails unless the user agrees.
pub(super) fn confirm_taking(kept: &KeptNames) -> Result<(), Failure> {
    if kept.is_empty() {
        return Ok(());
    }
    list("This would remove", kept);
    confirm("Continue?")
}

/// Lists the kept artifacts that were taken, if there are any.
pub(super) fn report_taken(kept: &KeptNames) {
    if !kept.is_empty() {
        list("warning: this has removed", kept);
    }
}

fn list(beginning: &str, kept: &KeptNames) {
    eprintln!("{beginning} {}, wholly or in part:", counted(kept.total, "kept artifact"));
    for name in &kept.names {
        // Only the name of a kept path can have a signature.
        let name = if name.contains('?') { redacted_key(name) } else { name.clone() };
        eprintln!("  {}", harmless(&name));
    }
    if kept.unnamed() > 0 {
        eprintln!("  and {} more", kept.unnamed());
    }
}
