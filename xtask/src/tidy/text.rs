//! Rules about any file: words that do not belong into the repository.

/// How a word is looked for.
#[derive(Debug, Clone, Copy)]
enum Match {
    /// Matches with exact case, also inside other words.
    Anywhere,
    /// Matches a whole word in any case.
    AnyCaseWord,
    /// Matches at the beginning of an absolute path, not in the middle of a path.
    PathStart,
}

/// The banned words, each with its kind of match and the advice to print. They are split so that this file does not find itself.
const BANNED: &[(&str, Match, &str)] = &[
    (concat!("TO", "DO"), Match::Anywhere, UNFINISHED),
    (concat!("FIX", "ME"), Match::Anywhere, UNFINISHED),
    (concat!("to", "do!"), Match::Anywhere, UNFINISHED),
    (concat!("un", "implemented!"), Match::Anywhere, UNFINISHED),
    (concat!("who", "ever"), Match::AnyCaseWord, VAGUE),
    (concat!("no", "body"), Match::AnyCaseWord, VAGUE),
    (concat!("some", "body"), Match::AnyCaseWord, VAGUE),
    (concat!("/wor", "k/"), Match::PathStart, LOCAL),
    (concat!("/roo", "t/"), Match::PathStart, LOCAL),
];
const UNFINISHED: &str = "finish it, or write an issue";
const VAGUE: &str = "name the part that is meant: the caller, the reader, the leader, the client";
const LOCAL: &str = "name the path relative to the repository; other machines do not have it";

pub(super) fn words(path: &str, text: &str) -> Vec<String> {
    // Searching each line for each word is slow, and most files have none of the words.
    let lowercase = text.to_lowercase();
    let suspects: Vec<_> = BANNED
        .iter()
        .filter(|(word, how, _)| match how {
            Match::AnyCaseWord => lowercase.contains(word),
            Match::Anywhere | Match::PathStart => text.contains(word),
        })
        .collect();
    let lines = text.lines().enumerate();
    let hits = lines.flat_map(|(index, line)| {
        let banned = suspects.iter().filter(move |(word, how, _)| occurs(line, word, *how));
        banned.map(move |(word, _, mend)| (index + 1, word, mend))
    });
    hits.map(|(number, word, mend)| {
        format!("{path}:{number}: `{word}` does not belong into the repository; {mend}")
    })
    .collect()
}

fn occurs(line: &str, word: &str, how: Match) -> bool {
    match how {
        Match::Anywhere => line.contains(word),
        Match::AnyCaseWord => {
            line.to_lowercase().split(|c| !continues(Some(c), "_")).any(|found| found == word)
        }
        Match::PathStart => line
            .match_indices(word)
            .any(|(from, _)| !continues(line[..from].chars().next_back(), "._-~})*")),
    }
}

fn continues(neighbour: Option<char>, others: &str) -> bool {
    neighbour.is_some_and(|c| c.is_alphanumeric() || others.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_that_do_not_belong_are_found() {
        let bad = [
            concat!("// TO", "DO: later"),
            concat!("FIX", "ME"),
            concat!("to", "do!()"),
            concat!("un", "implemented!()"),
            concat!("Who", "ever asks"),
            concat!("it is no", "body's"),
            concat!("for some", "body"),
            concat!("see `/wor", "k/x`"),
            concat!("file:///roo", "t/x"),
        ];
        for line in bad {
            assert_eq!(words("a.md", line).len(), 1, "{line}");
        }
        assert!(words("a.md", &format!("fine\n{}", bad[1]))[0].starts_with("a.md:2: "));
        let good = [
            concat!("has_no", "body"),
            concat!("https://a.example/wor", "k/x"),
            concat!("$HOME/wor", "k/x"),
            concat!("~/wor", "k/x"),
        ];
        for line in good {
            assert_eq!(words("a.md", line), Vec::<String>::new(), "{line}");
        }
    }
}
