//! The commands of a Markdown page, and the output that it shows for them.

const SKIP: &str = "<!-- not run: ";
const GIVEN: &str = "<!-- given: ";
/// The first line of a block that is a whole settings file.
const SETTINGS: &str = "# straightway.toml";

/// Lines that one shell runs.
#[derive(Debug, PartialEq)]
pub(super) struct Step {
    /// The number of its first line in the page.
    pub(super) line: usize,
    pub(super) script: String,
    pub(super) shown: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// Starts a node, as if in another terminal.
    Serve,
    /// Runs until its user stops it.
    Endless,
    /// Is saved as `straightway.toml`.
    Settings,
    Script,
}

pub(super) fn kind(script: &str) -> Kind {
    let command = script.split(" #").next().unwrap_or_default();
    let starts = |start: &&str| command.starts_with(start);
    if starts(&SETTINGS) {
        Kind::Settings
    } else if starts(&"straightway serve") && !command.contains("--print-config") {
        Kind::Serve
    } else if ["straightway watch", "straightway top", "curl -N"].iter().any(starts) {
        Kind::Endless
    } else {
        Kind::Script
    }
}

pub(super) fn steps(page: &str) -> Vec<Step> {
    let mut lines = (1..).zip(page.lines());
    let mut steps: Vec<Step> = Vec::new();
    let mut is_skipped = false;
    let mut follows_commands = false;
    while let Some((number, line)) = lines.next() {
        let comment = |start| line.trim().strip_prefix(start)?.strip_suffix(" -->");
        if let Some(language) = line.trim_start().strip_prefix("```") {
            let indent = &line[..line.len() - line.trim_start().len()];
            let block: Vec<_> = (lines.by_ref().take_while(|(_, line)| line.trim() != "```"))
                .map(|(number, line)| (number, line.strip_prefix(indent).unwrap_or(line)))
                .collect();
            let is_shell = ["sh", "bash", "shell"].contains(&language);
            match (language, steps.last_mut()) {
                _ if is_skipped => {}
                _ if is_shell => steps.extend(of_script(&block)),
                ("toml", _) if block.first().is_some_and(|(_, line)| *line == SETTINGS) => {
                    let lines: Vec<_> = block.iter().map(|(_, line)| *line).collect();
                    steps.push(step(number, &lines.join("\n")));
                }
                ("console", _) => steps.extend(of_console(&block)),
                ("text", Some(last)) if follows_commands => {
                    last.shown.extend(block.iter().map(|(_, line)| (*line).to_owned()));
                }
                _ => {}
            }
            follows_commands = is_shell && !is_skipped;
            is_skipped = false;
        } else if let Some(command) = comment(GIVEN) {
            steps.push(step(number, command));
        } else if !line.trim().is_empty() {
            follows_commands = false;
            is_skipped = comment(SKIP).is_some();
        }
    }
    steps
}

fn step(line: usize, script: &str) -> Step {
    let script = script.replace("cargo run --release -- ", "straightway ");
    Step { line, script, shown: Vec::new() }
}

/// Lines stay together, except for those that do not end by themselves.
fn of_script(block: &[(usize, &str)]) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (number, line) in block {
        let next = step(*number, line);
        match steps.last_mut() {
            Some(last)
                if last.script.ends_with('\\')
                    || [kind(&last.script), kind(&next.script)] == [Kind::Script; 2] =>
            {
                last.script = format!("{}\n{}", last.script, next.script);
            }
            _ => steps.push(next),
        }
    }
    steps
}

fn of_console(block: &[(usize, &str)]) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (number, line) in block {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push(step(*number, command)),
            None => steps.last_mut().expect("a command first").shown.push((*line).to_owned()),
        }
    }
    steps
}

/// The first line of `shown` that `output` lacks. Their order counts, but not further lines, spacing, or the values of measurements.
pub(super) fn first_missing<'a>(shown: &'a [String], output: &str) -> Option<&'a String> {
    let mut output = output.lines().map(outline);
    let mut shown = shown.iter().filter(|line| !["", "…"].contains(&line.trim()));
    shown.find(|line| {
        let pattern = outline(line);
        !output.any(|line| fits(&pattern, &line))
    })
}

/// The line with `0` for each number but a status code, and without the unit of a size or a time.
fn outline(line: &str) -> String {
    const UNITS: &[&str] = &["B", "KiB", "MiB", "GiB", "TiB", "µs", "ms", "s", "min", "h", "d"];
    let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut out = String::new();
    let mut rest = line.as_str();
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, number) = rest.split_at(start);
        rest = number.trim_start_matches(|c: char| c.is_ascii_digit() || ".,".contains(c));
        out.push_str(before);
        out.push_str(if before.ends_with("status=") { &number[..3] } else { "0" });
        let units = UNITS.iter().filter_map(|unit| rest.trim_start().strip_prefix(unit));
        rest =
            units.into_iter().find(|rest| !rest.starts_with(char::is_alphabetic)).unwrap_or(rest);
    }
    out + rest
}

/// `…` in the pattern stands for any text.
fn fits(pattern: &str, line: &str) -> bool {
    let Some((first, later)) = pattern.split_once('…') else { return pattern == line };
    line.strip_prefix(first.trim_end()).is_some_and(|rest| {
        let mut starts = (0..=rest.len()).filter(|start| rest.is_char_boundary(*start));
        starts.any(|start| fits(later.trim_start(), &rest[start..]))
    })
}

#[test]
fn a_marker_holds_for_one_block() {
    let page = "<!-- not run: why -->\n```sh\na\n```\n\n```text\nof a\n```\n<!-- given: b -->\n\
                ```sh\nstraightway serve\nc\nd\n```\n\n```text\nof d\n```\nProse.\n```text\nnone\n```\n";
    let last = Step { shown: vec!["of d".to_owned()], ..step(12, "c\nd") };
    assert_eq!(steps(page), [step(9, "b"), step(11, "straightway serve"), last]);
}

#[test]
fn shown_output_may_differ_only_in_measurements() {
    let is_there = |shown: &str, output| first_missing(&[shown.to_owned()], output).is_none();
    assert!(is_there("size  256 MiB, ttl=60", "first\nsize 4.00 KiB, ttl=59\r\n"));
    assert!(is_there("fwd=miss; … stored", "fwd=miss; ttl=3; stored"));
    assert!(!is_there("fwd=miss", "fwd=miss; stored"));
    assert!(!is_there("fwd-status=200", "fwd-status=404"));
    assert!(first_missing(&["b".to_owned(), "a".to_owned()], "a\nb").is_some());
}
