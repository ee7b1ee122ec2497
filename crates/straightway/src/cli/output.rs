//! Output for people and programs: tables, JSON, progress, errors.
use std::error::Error;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use serde::Serialize;

use crate::client::Progress;
pub(super) use crate::shown::escape_controls;
use crate::shown::{count_with_noun, escape_json_controls};

static IS_MUTED: AtomicBool = AtomicBool::new(false);

/// Discards all further output to [`stdout`].
pub(super) fn mute() {
    IS_MUTED.store(true, Ordering::Relaxed);
}

/// Standard output, unless it is muted.
pub(super) fn stdout() -> Box<dyn Write> {
    if IS_MUTED.load(Ordering::Relaxed) {
        Box::new(io::sink())
    } else {
        Box::new(io::stdout().lock())
    }
}

/// Prints an error and its causes, either one per line or as JSON.
pub(super) fn print_error(error: &(dyn Error + 'static), json: bool) {
    let mut chain = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(error) = cause {
        chain.push(error.to_string());
        cause = error.source();
    }
    if json {
        eprintln!("{}", escape_json_controls(&serde_json::json!({ "error": chain }).to_string()));
        return;
    }
    for (depth, line) in chain.iter().enumerate() {
        let line = escape_controls(line);
        eprintln!("{}{line}", if depth == 0 { "error: " } else { "  because: " });
    }
}

/// Prints a value as JSON on one line.
pub(super) fn print_json(value: &impl Serialize) -> io::Result<()> {
    print_line(&escape_json_controls(&serde_json::to_string(value)?))
}

/// Prints a line; unlike `println!`, a closed pipe is an error and not a panic.
pub(super) fn print_line(line: &str) -> io::Result<()> {
    writeln!(stdout(), "{line}")
}

/// Prints rows under headings, in columns as wide as they need to be.
pub(super) fn print_table(headings: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| escape_controls(cell)).collect()).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain([headings[column].len()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..headings.len()).map(width).collect();
    let mut out = stdout();
    let mut print_row = |cells: &[String]| {
        let padded = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        writeln!(out, "{}", padded.collect::<Vec<_>>().join("  ").trim_end())
    };
    print_row(&headings.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    rows.iter().try_for_each(|row| print_row(row))
}

/// A progress bar with rate and remaining time, on a terminal only.
pub(super) struct TransferBar(ProgressBar);

impl TransferBar {
    pub(super) fn new(label: &str, quiet: bool) -> Self {
        if quiet || !io::stderr().is_terminal() {
            return Self(ProgressBar::hidden());
        }
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
        bar.set_style(Self::style("{msg} {wait}{bytes} {binary_bytes_per_sec} {elapsed}"));
        bar.set_message(escape_controls(label));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self(bar)
    }

    /// Creates one progress bar for `file_count` files with a total size of `total_bytes`.
    pub(super) fn for_files(file_count: usize, total_bytes: u64, quiet: bool) -> Self {
        let bar = Self::new(&count_with_noun(file_count, "file"), quiet);
        bar.total(total_bytes);
        bar
    }

    /// Advances the bar by `bytes`.
    pub(super) fn advance(&self, bytes: u64) {
        self.0.inc(bytes);
    }

    /// Shows the rest of a wait until it ends. Returns `false` if the bar is hidden.
    pub(super) fn count_down(&self, time: Duration, cause: &'static str) -> bool {
        let started_at = Instant::now();
        let write_rest = move |_: &ProgressState, out: &mut dyn std::fmt::Write| {
            if let Some(secs) = time.checked_sub(started_at.elapsed()).map(|rest| rest.as_secs()) {
                write!(out, "(waiting {}:{:02}, {cause}) ", secs / 60, secs % 60)
                    .unwrap_or_default();
            }
        };
        self.0.set_style(self.0.style().with_key("wait", write_rest));
        !self.0.is_hidden()
    }

    /// Hides the bar while `print` runs.
    pub(super) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }

    pub(super) fn finish(&self) {
        self.0.finish_and_clear();
    }

    fn style(template: &str) -> ProgressStyle {
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
    }
}

impl Progress for TransferBar {
    fn total(&self, bytes: u64) {
        self.0.set_style(Self::style(
            "{msg} {wait}{wide_bar} {bytes}/{total_bytes} {binary_bytes_per_sec} {eta}",
        ));
        self.0.set_length(bytes);
    }

    fn done(&self, bytes: u64) {
        self.0.set_position(bytes);
    }
}
