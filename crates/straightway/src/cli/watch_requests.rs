//! The text form of `watch --requests`: one aligned line for each request.
use serde_json::Value;

use super::output::escape_controls;
use crate::config::units::human_bytes;
use crate::shown::count_with_noun;

/// Width of the column that shows why a request was not a cache hit. It fits the longest reason.
const REASON_WIDTH: usize = 16;

/// Formats a request event (status, cache result, reason, size, duration, method, target and client) or a notice of missed events. Omits
/// the timestamp.
pub(super) fn describe(event: &Value, use_color: bool) -> String {
    let number = |name: &str| event[name].as_u64().unwrap_or(0);
    if event["kind"] == "gap" {
        return if event["reason"] == "restarted" {
            "the node was restarted; requests since the last one may be missing".to_owned()
        } else {
            let missed = count_with_noun(number("to").saturating_sub(number("from")), "request");
            format!("missed up to {missed}; read faster or use a narrower filter")
        };
    }
    let text = |name: &str| escape_controls(event[name].as_str().unwrap_or("-"));
    let status = number("status");
    let (color_start, color_reset) = match status {
        500.. if use_color => ("\x1b[31m", "\x1b[0m"),
        400.. if use_color => ("\x1b[33m", "\x1b[0m"),
        _ => ("", ""),
    };
    let labelled_field = |label, name: &str| {
        event[name].as_str().map(|value| format!(" {label} {}", escape_controls(value)))
    };
    let client: String = [labelled_field("from", "client"), labelled_field("as", "token")]
        .into_iter()
        .flatten()
        .collect();
    format!(
        "{color_start}{status}{color_reset} {:11} {:REASON_WIDTH$} {:>8} {:>8} {:6} {}{client}{}",
        text("result"),
        text("reason"),
        human_bytes(number("bytes")),
        format_duration(number("took_us")),
        text("method"),
        text("target"),
        if event["complete"] == false { " aborted" } else { "" },
    )
}

fn format_duration(us: u64) -> String {
    match us {
        0..1000 => format!("{us} µs"),
        1000..1_000_000 => format!("{}.{} ms", us / 1000, us / 100 % 10),
        _ => format!("{}.{} s", us / 1_000_000, us / 100_000 % 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use straightway_proxy::Reason;

    #[test]
    fn columns_are_aligned_and_control_characters_are_escaped() {
        let unrouted = json!({ "status": 201, "result": null, "bytes": 90, "took_us": 250, "method": "PUT", "target": "/a" });
        let routed = json!({
            "status": 200, "result": "revalidated", "reason": "no-cache", "bytes": 2048, "took_us": 999_999,
            "method": "GET", "target": "/a\x1b[2J\u{9b}\n", "complete": false,
        });
        let [unrouted, routed] = [unrouted, routed].map(|event| describe(&event, false));
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(&unrouted), "201 - - 90 B 250 µs PUT /a");
        assert_eq!(
            words(&routed),
            r"200 revalidated no-cache 2.00 KiB 999.9 ms GET /a\u{1b}[2J\u{9b}\n aborted"
        );
        let column = |line: &str| line.chars().position(|char| char == '/');
        assert_eq!(column(&unrouted), column(&routed));
        assert!(Reason::ALL.iter().all(|reason| reason.name().len() <= REASON_WIDTH));
    }

    #[test]
    fn a_gap_says_how_many_requests_are_missing() {
        let gap = json!({ "kind": "gap", "from": 3, "to": 9, "reason": "lagging" });
        assert!(describe(&gap, false).starts_with("missed up to 6 requests"));
    }
}
