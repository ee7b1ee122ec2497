//! Links in Markdown, and mentions of the manual in any file, must lead to a file and to a heading in it.
use std::path::Path;

const MANUAL: &str = "docs/";
/// The extensions of the manual's files. Other paths below `docs/` are ignored, such as the keys of objects in tests.
const ENDINGS: &[&str] = &[".md", ".yml", ".json", ".png", ".svg"];

/// Finds broken links. `read` gets a path from the top of the repository, and returns `None` for a missing file and "" for a folder.
pub(super) fn check(path: &str, text: &str, read: impl Fn(&Path) -> Option<String>) -> Vec<String> {
    let mut targets: Vec<_> = mentions(text).map(|target| (Path::new(""), target)).collect();
    if Path::new(path).extension().is_some_and(|ending| ending == "md") {
        let folder = Path::new(path).parent().unwrap_or(Path::new(""));
        targets.extend(prose(text).flat_map(links).map(|target| (folder, target)));
    }
    targets.sort_unstable();
    targets.dedup();
    let findings = targets.into_iter().filter_map(|(folder, target)| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let page = if file.is_empty() { Some(text.to_owned()) } else { read(&folder.join(file)) };
        let missing = match page {
            None => "file",
            Some(page) if anchor.is_empty() || anchors(&page).any(|heading| heading == anchor) => {
                return None;
            }
            Some(_) => "heading",
        };
        Some(format!("{path}: links to {target}, but there is no such {missing}; mend the link"))
    });
    findings.collect()
}

/// The relative targets in one line of Markdown.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let inline = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let defined = line.strip_prefix('[').and_then(|rest| Some(rest.split_once("]: ")?.1));
    let targets = inline.chain(defined).filter_map(|target| target.split_whitespace().next());
    targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
}

/// Paths of the manual's files, with their anchors, as messages and comments name them.
fn mentions(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices(MANUAL).filter_map(|(start, _)| {
        let mut words = text[start..].split(|c: char| !c.is_alphanumeric() && !"/.-_#".contains(c));
        let target = words.next()?.trim_end_matches('.');
        let file = target.split('#').next()?;
        ENDINGS.iter().any(|ending| file.ends_with(ending)).then_some(target)
    })
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    prose(page).filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    })
}

/// The lines outside blocks of code.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the findings. `@` stands for the manual's folder, so that this file does not find itself.
    fn found(path: &str, text: &str) -> usize {
        let page = "## The `--size` flag, again\n```sh\n# comment\n```\n";
        let read = |path: &Path| (path == Path::new(MANUAL).join("b.md")).then(|| page.to_owned());
        check(&path.replace('@', MANUAL), &text.replace('@', MANUAL), read).len()
    }

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        for (text, expected) in [
            ("[x](gone.md#part) and [y](also-gone.md \"title\")", 2),
            ("[x]\n\n[x]: gone.md", 1),
            ("[x](b.md#gone) [y](b.md#comment) [z](#gone)", 3),
            ("# Own\n[x](b.md#the---size-flag-again) [y](b.md \"title\") [z](#own)", 0),
            ("[x](https://example.org/) [y](mailto:a@example.org)", 0),
            ("```text\n[x](gone.md)\n```\n", 0),
        ] {
            assert_eq!(found("@a.md", text), expected, "{text}");
        }
    }

    #[test]
    fn mentions_of_the_manual_are_checked_in_any_file() {
        assert_eq!(found("src/a.rs", "\"see @gone.md.\" // (@b.md#gone)"), 2);
        assert_eq!(found("a.yml", "See @b.md. GET /@unused, @*.md, calls[0](x)"), 0);
    }
}
