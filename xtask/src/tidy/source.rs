//! Rules about one Rust file.

const MAX_LINES: usize = 600;
/// The maximum number of lines between a `SAFETY` comment and its unsafe code.
const ARGUED_WITHIN: usize = 6;
const UNSAFE_HOMES: &[&str] =
    &["crates/buffer/src/raw/", "crates/cache/src/sys/", "crates/packet/src/sys/"];
/// Files on the hot path: bytes are copied only by the counted function.
const HOT: &[&str] = &[
    "crates/straightway/src/server/socket.rs",
    "crates/straightway/src/http/object_body.rs",
    "crates/cache/src/read/body.rs",
    "crates/cache/src/read/inline.rs",
];

const RULES: &[fn(&Source) -> Vec<String>] =
    &[module_doc, length, unsafe_homes, unsafe_argued, panics, sleeps, hot_copies, protobuf];

pub(super) fn check(path: &str, text: &str) -> Vec<String> {
    let source = Source::new(path, text);
    RULES.iter().flat_map(|rule| rule(&source)).collect()
}

/// The code of a file below `src`, without comment lines and tests. Empty for all other files.
pub(super) fn without_tests(path: &str, text: &str) -> String {
    let source = Source::new(path, text);
    let lines: Vec<&str> = source.outside_tests().map(|(_, line)| line).collect();
    lines.join("\n")
}

struct Source<'a> {
    path: &'a str,
    lines: Vec<&'a str>,
    /// The lines that are not comments, each with its index and without its indentation.
    code: Vec<(usize, &'a str)>,
    /// The index of the line with which the tests begin.
    tests_from: usize,
}

impl<'a> Source<'a> {
    fn new(path: &'a str, text: &'a str) -> Self {
        let lines: Vec<&str> = text.lines().collect();
        let tests_from = (0..lines.len()).find(|from| opens_tests(&lines[*from..]));
        let trimmed = lines.iter().map(|line| line.trim_start()).enumerate();
        let code = trimmed.filter(|(_, line)| !line.starts_with("//")).collect();
        Self { path, tests_from: tests_from.unwrap_or(lines.len()), lines, code }
    }

    /// Lines that are not comments, each with its index.
    fn code(&self) -> impl Iterator<Item = (usize, &'a str)> + '_ {
        self.code.iter().copied()
    }

    /// The lines of code that belong to a library or a program, and not to its tests.
    fn outside_tests(&self) -> impl Iterator<Item = (usize, &'a str)> + '_ {
        let is_source = self.path.contains("/src/") && !self.in_tests();
        self.code().take_while(move |(index, _)| is_source && *index < self.tests_from)
    }

    /// The lines of code that are shipped.
    fn production(&self) -> impl Iterator<Item = (usize, &'a str)> + '_ {
        let is_shipped = self.path.starts_with("crates/");
        self.outside_tests().take_while(move |_| is_shipped)
    }

    fn in_tests(&self) -> bool {
        // loom's models lie beside what they model. Helpers for tests have a crate of their own.
        self.path.contains("/tests/")
            || self.path.ends_with("/models.rs")
            || self.path.starts_with("crates/testing/")
    }

    fn at(&self, index: usize, what: &str) -> String {
        format!("{}:{}: {what}", self.path, index + 1)
    }
}

/// Whether these lines begin with a module of tests; a single item under `cfg(test)` does not end the shipped code.
fn opens_tests(lines: &[&str]) -> bool {
    let marked = lines[0].starts_with("#[cfg(test)]") || lines[0].starts_with("#[cfg(all(test");
    let item = lines.iter().find(|line| !line.starts_with("#["));
    marked && item.is_some_and(|item| item.starts_with("mod ") && item.ends_with('{'))
}

fn module_doc(source: &Source) -> Vec<String> {
    // A crate's front page may be its README.
    let begins =
        |line: &&str| line.starts_with("//!") || line.starts_with("#![doc = include_str!(");
    let missing = !source.lines.first().is_some_and(begins);
    let what = "begins without a module doc; say in a //! line what the file is for";
    missing.then(|| source.at(0, what)).into_iter().collect()
}

fn length(source: &Source) -> Vec<String> {
    let lines = source.lines.len();
    let what = format!("{lines} lines; find the seam and split it, {MAX_LINES} is the end");
    (lines > MAX_LINES).then(|| source.at(MAX_LINES, &what)).into_iter().collect()
}

// The words are split here and below so that this file does not find itself.
const UNSAFE_BLOCK: &str = concat!("unsa", "fe {");
const UNSAFE_IMPL: &str = concat!("unsa", "fe impl");
/// The start of an unsafe function. It ends with a space, because the type of a function pointer runs no code.
const UNSAFE_FN: &str = concat!("unsa", "fe fn ");

fn is_unsafe(line: &str) -> bool {
    [UNSAFE_BLOCK, UNSAFE_IMPL, UNSAFE_FN].iter().any(|mark| line.contains(mark))
}

fn unsafe_homes(source: &Source) -> Vec<String> {
    // Nothing of the benchmarks is shipped.
    let unshipped = source.in_tests() || source.path.starts_with("bench/");
    if unshipped || UNSAFE_HOMES.iter().any(|home| source.path.starts_with(home)) {
        return Vec::new();
    }
    let what = format!("unsafe outside {UNSAFE_HOMES:?}; move it there behind a safe function");
    let hits = source.code().filter(|(_, line)| is_unsafe(line));
    hits.map(|(index, _)| source.at(index, &what)).collect()
}

fn unsafe_argued(source: &Source) -> Vec<String> {
    let hits = source.code().filter(|(_, line)| is_unsafe(line));
    let unargued = hits.filter(|(index, line)| {
        let above = &source.lines[index.saturating_sub(ARGUED_WITHIN)..=*index];
        // An unsafe function states its contract in its documentation, under the heading `# Safety`.
        let contract = line.contains(UNSAFE_FN);
        !above.iter().any(|line| line.contains("SAFETY") || (contract && line.contains("# Safety")))
    });
    let what =
        "unsafe without a SAFETY argument; say in the lines above which guarantee it rests on";
    unargued.map(|(index, _)| source.at(index, what)).collect()
}

fn panics(source: &Source) -> Vec<String> {
    let calls = [concat!(".unw", "rap()"), concat!(".exp", "ect(")];
    let hits = source.production().filter(|(_, line)| calls.iter().any(|call| line.contains(call)));
    hits.map(|(index, _)| source.at(index, "may panic; turn the failure into an error")).collect()
}

fn sleeps(source: &Source) -> Vec<String> {
    if !source.in_tests() {
        return Vec::new();
    }
    let calls = [concat!("sle", "ep("), concat!("sle", "ep_until(")];
    let hits = source.code().filter(|(_, line)| calls.iter().any(|call| line.contains(call)));
    // Other processes can only be asked again, and faults come at times of their own: the line above says so.
    let argued =
        |index: usize| index > 0 && source.lines[index - 1].trim_start().starts_with("// Pause: ");
    let what = "sleeps; wait for the event instead, a time is either too short or too long. What asks another process \
        again, or is the fault itself, says so in the line above: // Pause: why";
    hits.filter(|(index, _)| !argued(*index)).map(|(index, _)| source.at(index, what)).collect()
}

fn hot_copies(source: &Source) -> Vec<String> {
    let copies = [
        concat!("copy_from_", "slice"),
        concat!(".to_", "vec()"),
        concat!("extend_from_", "slice"),
    ];
    if !HOT.contains(&source.path) {
        return Vec::new();
    }
    let hits =
        source.production().filter(|(_, line)| copies.iter().any(|copy| line.contains(copy)));
    let what = "copies on the hot path; borrow, or use straightway_buffer::copy_counted";
    hits.map(|(index, _)| source.at(index, what)).collect()
}

/// Finds calls of protobuf's parser. `deny.toml` ignores an advisory about that parser only because no input reaches it.
fn protobuf(source: &Source) -> Vec<String> {
    let calls = [
        concat!("merge_", "from"),
        concat!("merge_", "field"),
        concat!("parse_", "from_"),
        concat!("parse_", "length_delimited"),
        concat!("Coded", "InputStream"),
    ];
    let hits = source.production().filter(|(_, line)| calls.iter().any(|call| line.contains(call)));
    let what = "reads with protobuf's parser (RUSTSEC-2024-0437); use straightway_wire::raft";
    hits.map(|(index, _)| source.at(index, what)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIB: &str = "crates/a/src/b.rs";
    const SYS: &str = "crates/cache/src/sys/b.rs";
    const TEST: &str = "crates/a/tests/b.rs";

    /// Asserts that the rule finds one thing in the bad sample and nothing in the good one.
    fn tells_apart(rule: fn(&Source) -> Vec<String>, bad: (&str, &str), good: (&str, &str)) {
        let found = rule(&Source::new(bad.0, bad.1));
        assert_eq!(found.len(), 1, "{bad:?}: {found:?}");
        assert!(found[0].contains(';'), "says how to mend it: {found:?}");
        assert_eq!(rule(&Source::new(good.0, good.1)), Vec::<String>::new(), "{good:?}");
    }

    #[test]
    fn a_file_says_what_it_is_for() {
        tells_apart(module_doc, (LIB, "fn a() {}"), (LIB, "//! What.\nfn a() {}"));
        tells_apart(module_doc, (LIB, ""), (LIB, "//! What."));
        tells_apart(
            module_doc,
            (LIB, "#![doc(hidden)]"),
            (LIB, "#![doc = include_str!(\"../README.md\")]"),
        );
    }

    #[test]
    fn a_file_ends_at_600_lines() {
        tells_apart(length, (LIB, &"//! x\n".repeat(601)), (LIB, &"//! x\n".repeat(600)));
    }

    #[test]
    fn unsafe_code_lives_in_its_homes() {
        for mark in [UNSAFE_BLOCK, UNSAFE_IMPL, UNSAFE_FN] {
            tells_apart(unsafe_homes, (LIB, mark), (SYS, mark));
            tells_apart(unsafe_homes, ("xtask/src/b.rs", mark), (TEST, mark));
            tells_apart(unsafe_homes, (LIB, mark), (LIB, &format!("// {mark}")));
        }
    }

    #[test]
    fn unsafe_code_is_argued_for() {
        for mark in [UNSAFE_BLOCK, UNSAFE_IMPL, UNSAFE_FN] {
            let near = format!("// SAFETY: owned.\n{}{mark}", "\n".repeat(5));
            let far = format!("// SAFETY: owned.\n{}{mark}", "\n".repeat(6));
            tells_apart(unsafe_argued, (SYS, &far), (SYS, &near));
        }
        let block = format!("/// # Safety\n{UNSAFE_BLOCK}");
        let function = format!("/// # Safety\n{UNSAFE_FN}");
        tells_apart(unsafe_argued, (SYS, &block), (SYS, &function));
    }

    #[test]
    fn shipped_code_does_not_panic() {
        for call in [concat!("x.unw", "rap();"), concat!("x.exp", "ect(\"y\");")] {
            let tested = format!("#[cfg(test)]\n#[allow(x)]\nmod tests {{\n{call}\n}}");
            tells_apart(panics, (LIB, call), (LIB, &tested));
            let one_item = format!("#[cfg(test)]\nmod tests;\n{call}");
            tells_apart(panics, (LIB, &one_item), (TEST, call));
        }
    }

    #[test]
    fn tests_do_not_sleep() {
        for call in [concat!("thread::sle", "ep(d);"), concat!("time::sle", "ep(d).await;")] {
            tells_apart(sleeps, (TEST, call), (LIB, call));
            tells_apart(
                sleeps,
                (TEST, call),
                (TEST, &format!("// Pause: it is another process.\n{call}")),
            );
        }
    }

    #[test]
    fn the_hot_path_does_not_copy() {
        let copy = concat!("a.copy_from_", "slice(b);");
        tells_apart(hot_copies, (HOT[0], copy), (LIB, copy));
    }

    #[test]
    fn protobuf_s_parser_reads_nothing() {
        for call in
            [concat!("m.merge_", "from_bytes(b)"), concat!("Message::parse_", "from_bytes(b)")]
        {
            tells_apart(protobuf, (LIB, call), (TEST, call));
        }
    }

    #[test]
    fn every_rule_is_asked() {
        let bad = format!("{UNSAFE_BLOCK} x{} }}", concat!(".unw", "rap()"));
        assert_eq!(check(LIB, &bad).len(), 4, "doc, home, argument, panic");
    }
}
