//! `top`: the URLs with the most requests, bytes or misses in the last minute.
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::names::fetch_json;
use super::output::{escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use crate::config::units::human_bytes;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `top`.
#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// Show only paths or URLs that begin with this; or KIND: and the beginning of a name
    prefix: Option<String>,
    /// What to rank by
    #[arg(long, default_value = "requests", value_parser = ["requests", "bytes", "misses"])]
    by: String,
    /// Show this many URLs, up to 100
    #[arg(short = 'n', long, default_value_t = 20, value_name = "N", value_parser = value_parser!(u8).range(1..=100))]
    limit: u8,
    /// Print the table once, as for a pipe and with --json
    #[arg(long)]
    once: bool,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Ranking {
    window_s: u64,
    urls: Vec<Row>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    url: String,
    route: Option<String>,
    requests: u64,
    bytes: u64,
    misses: u64,
}

impl TopArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_read_client(global, self.token_file.as_ref()).await?;
        let prefix = self
            .prefix
            .as_ref()
            .map(|prefix| format!("&prefix={}", utf8_percent_encode(prefix, NON_ALPHANUMERIC)));
        let path =
            format!("/api/top?by={}&limit={}{}", self.by, self.limit, prefix.unwrap_or_default());
        let mut ranking: Ranking = fetch_json(&client, &path).await?;
        if global.json {
            return Ok(print_json(&ranking)?);
        }
        let is_dumb_terminal = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        if self.once || global.quiet || is_dumb_terminal || !io::stdout().is_terminal() {
            if let Some(prefix) = self.prefix.filter(|_| ranking.urls.is_empty() && !global.quiet) {
                eprintln!(
                    "no request of the last {} s matches {}",
                    ranking.window_s,
                    escape_controls(&prefix)
                );
            }
            return Ok(format_table(&ranking.urls).iter().try_for_each(|line| print_line(line))?);
        }
        loop {
            let frame = render_screen(&ranking, &self.by, terminal_lines());
            io::stdout().write_all(frame.as_bytes())?;
            io::stdout().flush()?;
            tokio::time::sleep(REFRESH_INTERVAL).await;
            ranking = fetch_json(&client, &path).await?;
        }
    }
}

fn format_table(rows: &[Row]) -> Vec<String> {
    let route = |row: &Row| escape_controls(row.route.as_deref().unwrap_or("-"));
    let width = rows.iter().map(|row| route(row).chars().count()).fold("ROUTE".len(), usize::max);
    let line = |[requests, bytes, misses, route, url]: [String; 5]| {
        format!("{requests:>9}  {bytes:>9}  {misses:>9}  {route:width$}  {url}")
    };
    let cells = rows.iter().map(|row| {
        let requests = row.requests.to_string();
        let misses = row.misses.to_string();
        [requests, human_bytes(row.bytes), misses, route(row), escape_controls(&row.url)]
    });
    let headings = ["REQUESTS", "BYTES", "MISSES", "ROUTE", "URL"].map(String::from);
    std::iter::once(headings).chain(cells).map(line).collect()
}

/// Renders one screen of `top`, `height` lines high, with escape codes that overwrite the previous screen. The text restores each terminal
/// mode that it changes, so Ctrl-C needs no cleanup.
fn render_screen(ranking: &Ranking, metric: &str, height: usize) -> String {
    let empty_note = if ranking.urls.is_empty() { ": none" } else { "" };
    let title =
        format!("URLs by {metric} in the last {} s{empty_note} (Ctrl-C ends)", ranking.window_s);
    let lines = [title, String::new()].into_iter().chain(format_table(&ranking.urls));
    // Move the cursor to the top and disable line wrapping. The last line of the screen is left free for the cursor.
    let mut frame = String::from("\x1b[H\x1b[?7l");
    for line in lines.take(height.saturating_sub(1)) {
        frame.extend(["\x1b[2K", &line, "\n"]);
    }
    frame + "\x1b[J\x1b[?7h"
}

fn terminal_lines() -> usize {
    if let Ok(size) = rustix::termios::tcgetwinsize(io::stdout())
        && size.ws_row > 0
    {
        return size.ws_row.into();
    }
    24
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_fits_the_terminal_and_urls_cannot_control_it() {
        let row = |requests| Row {
            url: "/a\x1b]0;x\u{9b}".to_owned(),
            route: Some("\x07".to_owned()),
            requests,
            bytes: 2048,
            misses: 0,
        };
        let ranking = Ranking { window_s: 60, urls: (0..50).map(row).collect() };
        let lines = format_table(&ranking.urls);
        assert_eq!(lines[2], r"        1   2.00 KiB          0  \u{7}  /a\u{1b}]0;x\u{9b}");
        assert_eq!(render_screen(&ranking, "bytes", 10).matches('\n').count(), 9);
    }
}
