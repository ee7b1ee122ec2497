//! The `--include` and `--exclude` filters, which behave like those of `hf download`.
use std::str::FromStr;

use glob::Pattern;

use super::error::WarmError;

/// Maximum number of example file names in an error message.
const MAX_EXAMPLES: usize = 3;

/// A glob pattern with the syntax of Python's `fnmatch`, where `*` also matches slashes. A trailing slash selects all files in a folder.
#[derive(Debug, Clone)]
pub struct FilePattern(Pattern);

/// The `--include` and `--exclude` filters that select which files to process.
#[derive(Debug, Default)]
pub struct FileSelection {
    /// The patterns of the files to include. An empty list includes all files.
    pub include: Vec<FilePattern>,
    /// The patterns of the files to leave out. They override `include`.
    pub exclude: Vec<FilePattern>,
}

impl FromStr for FilePattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut chars: Vec<char> = text.chars().chain(text.ends_with('/').then_some('*')).collect();
        // Collapse `**` to `*`, because the `glob` crate treats `**` specially and `fnmatch` does not.
        chars.dedup_by(|current, previous| *current == '*' && *previous == '*');
        let pattern = Pattern::new(&String::from_iter(chars));
        pattern.map(Self).map_err(|error| format!("{}; write [[] for a bracket", error.msg))
    }
}

impl FileSelection {
    /// Whether all files are selected, because there are no include or exclude patterns.
    pub fn is_everything(&self) -> bool {
        self.include.is_empty() && self.exclude.is_empty()
    }

    /// Filters `files` by the include and exclude patterns. Fails if no file remains, using `name` in the error message.
    pub(crate) fn choose<T>(
        &self,
        name: &str,
        files: Vec<T>,
        path_of: impl Fn(&T) -> &str,
    ) -> Result<Vec<T>, WarmError> {
        let (selected_files, excluded_files): (Vec<T>, Vec<T>) =
            files.into_iter().partition(|file| self.matches(path_of(file)));
        if !selected_files.is_empty() {
            return Ok(selected_files);
        }
        let examples: Vec<_> = excluded_files.iter().take(MAX_EXAMPLES).map(path_of).collect();
        let reason = match examples.join(", ") {
            names if names.is_empty() => "has no files".to_owned(),
            example_names => format!(
                "has no file that --include and --exclude select; it has files such as {example_names}"
            ),
        };
        Err(WarmError::unusable(name, reason))
    }

    pub(crate) fn matches(&self, path: &str) -> bool {
        let is_included = self.include.iter().any(|pattern| pattern.0.matches(path));
        (self.include.is_empty() || is_included) && !self.excludes(path)
    }

    pub(crate) fn excludes(&self, path: &str) -> bool {
        self.exclude.iter().any(|pattern| pattern.0.matches(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_the_hubs_client() {
        let files = [".hidden", "a.json", "onnx/a.json", "onnx/b/c.onnx", "m-1.GGUF"];
        let patterns = |text: &str| text.split_whitespace().flat_map(str::parse).collect();
        for (include, exclude, expected) in [
            ("*.json", "", "a.json onnx/a.json"),
            ("**/*.json", "", "onnx/a.json"),
            ("onnx/ *n", "**.json", ".hidden onnx/b/c.onnx"),
            ("", "onnx/* ?.json", ".hidden m-1.GGUF"),
            ("m-[!2].GGUF", "*.gguf", "m-1.GGUF"),
        ] {
            let selection =
                FileSelection { include: patterns(include), exclude: patterns(exclude) };
            let chosen = selection.choose("m", files.to_vec(), |path| path).expect(include);
            assert_eq!(chosen.join(" "), expected);
        }
        assert!("a[".parse::<FilePattern>().is_err());
    }
}
