//! The errors and warnings in a configuration file, with their line and column.
use std::fmt;
use std::ops::Range;

use serde::Serialize;

use crate::config::encoding::TextDecodeError;

/// One error or warning in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ConfigFinding {
    /// The line number, starting at 1.
    pub(crate) line: usize,
    /// The column in characters, starting at 1.
    pub(crate) column: usize,
    /// Describes the problem and how to correct it.
    pub(crate) message: String,
    /// Whether this is only a warning, which leaves the file usable.
    #[serde(skip)]
    pub(crate) is_warning: bool,
    /// The setting that causes the problem, if a flag or environment variable can override it. Overriding that setting discards this
    /// finding.
    #[serde(skip)]
    pub(crate) setting: Option<String>,
}

impl fmt::Display for ConfigFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let warning = if self.is_warning { "warning: " } else { "" };
        write!(f, "{}:{}: {warning}{}", self.line, self.column, self.message)
    }
}

impl From<TextDecodeError> for ConfigFinding {
    fn from(fault: TextDecodeError) -> Self {
        let message = fault.to_string();
        let TextDecodeError { line, column } = fault;
        Self { line, column, message, is_warning: false, setting: None }
    }
}

/// Collects the errors and warnings while a configuration file is parsed.
#[derive(Debug)]
pub(super) struct ConfigFindings<'a> {
    text: &'a str,
    entries: Vec<ConfigFinding>,
}

impl<'a> ConfigFindings<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, entries: Vec::new() }
    }

    /// Records an error at the byte range `span` of the file.
    pub(super) fn add_error(&mut self, span: &Range<usize>, message: impl Into<String>) {
        self.add_finding(span, message.into(), false, None);
    }

    /// Records that the value of a setting is wrong.
    pub(super) fn add_setting_error(&mut self, span: &Range<usize>, name: &str, message: String) {
        self.add_finding(span, message, false, Some(name.to_owned()));
    }

    /// Records a warning at the byte range `span` of the file.
    pub(super) fn add_warning(&mut self, span: &Range<usize>, message: impl Into<String>) {
        self.add_finding(span, message.into(), true, None);
    }

    /// Records that the setting `name` caused the errors and warnings at the byte range `span`. They are discarded if a flag or environment
    /// variable overrides that setting.
    pub(super) fn attribute_to_setting(&mut self, span: &Range<usize>, name: &str) {
        let position = self.line_and_column(span.start);
        let is_at_position =
            |finding: &&mut ConfigFinding| (finding.line, finding.column) == position;
        self.entries
            .iter_mut()
            .filter(is_at_position)
            .for_each(|finding| finding.setting = Some(name.to_owned()));
    }

    fn add_finding(
        &mut self,
        span: &Range<usize>,
        message: String,
        is_warning: bool,
        setting: Option<String>,
    ) {
        let (line, column) = self.line_and_column(span.start);
        self.entries.push(ConfigFinding { line, column, message, is_warning, setting });
    }

    /// Returns the number of errors recorded so far, excluding warnings.
    pub(super) fn error_count(&self) -> usize {
        self.entries.iter().filter(|finding| !finding.is_warning).count()
    }

    /// Returns the number of the line in which the byte range `span` starts.
    pub(super) fn line(&self, span: &Range<usize>) -> usize {
        self.line_and_column(span.start).0
    }

    /// Returns all errors and warnings, sorted by their position in the file.
    pub(super) fn finish(mut self) -> Vec<ConfigFinding> {
        self.entries.sort_by_key(|finding| (finding.line, finding.column));
        self.entries
    }

    /// Line and column of an offset in the text.
    pub(super) fn line_and_column(&self, offset: usize) -> (usize, usize) {
        let preceding_text = self.text.get(..offset).unwrap_or(self.text);
        let line_start = preceding_text.rfind('\n').map_or(0, |newline| newline + 1);
        (preceding_text.matches('\n').count() + 1, preceding_text[line_start..].chars().count() + 1)
    }
}
