//! The errors and warnings in a configuration file, with their line and column.
use std::fmt;
use std::ops::Range;

use serde::Serialize;

use crate::config::encoding::NotText;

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

impl From<NotText> for ConfigFinding {
    fn from(fault: NotText) -> Self {
        let message = fault.to_string();
        let NotText { line, column } = fault;
        Self { line, column, message, is_warning: false, setting: None }
    }
}

/// Collects the errors and warnings while a configuration file is parsed.
#[derive(Debug)]
pub(super) struct ConfigFindings<'a> {
    text: &'a str,
    all: Vec<ConfigFinding>,
}

impl<'a> ConfigFindings<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, all: Vec::new() }
    }

    /// Records an error at the byte range `at` of the file.
    pub(super) fn add_error(&mut self, at: &Range<usize>, message: impl Into<String>) {
        self.add_finding(at, message.into(), false, None);
    }

    /// Records that the value of a setting is wrong.
    pub(super) fn add_setting_error(&mut self, at: &Range<usize>, name: &str, message: String) {
        self.add_finding(at, message, false, Some(name.to_owned()));
    }

    /// Records a warning at the byte range `at` of the file.
    pub(super) fn add_warning(&mut self, at: &Range<usize>, message: impl Into<String>) {
        self.add_finding(at, message.into(), true, None);
    }

    /// Records that the setting `name` caused the errors and warnings at the byte range `at`. They are discarded if a flag or environment
    /// variable overrides that setting.
    pub(super) fn attribute_to_setting(&mut self, at: &Range<usize>, name: &str) {
        let place = self.line_and_column(at.start);
        let here = |finding: &&mut ConfigFinding| (finding.line, finding.column) == place;
        self.all
            .iter_mut()
            .filter(here)
            .for_each(|finding| finding.setting = Some(name.to_owned()));
    }

    fn add_finding(
        &mut self,
        at: &Range<usize>,
        message: String,
        is_warning: bool,
        setting: Option<String>,
    ) {
        let (line, column) = self.line_and_column(at.start);
        self.all.push(ConfigFinding { line, column, message, is_warning, setting });
    }

    /// Returns the number of errors recorded so far, excluding warnings.
    pub(super) fn error_count(&self) -> usize {
        self.all.iter().filter(|finding| !finding.is_warning).count()
    }

    /// Returns the number of the line in which the byte range `at` starts.
    pub(super) fn line(&self, at: &Range<usize>) -> usize {
        self.line_and_column(at.start).0
    }

    /// Returns all errors and warnings, sorted by their position in the file.
    pub(super) fn finish(mut self) -> Vec<ConfigFinding> {
        self.all.sort_by_key(|finding| (finding.line, finding.column));
        self.all
    }

    /// Line and column of an offset in the text.
    pub(super) fn line_and_column(&self, offset: usize) -> (usize, usize) {
        let before = self.text.get(..offset).unwrap_or(self.text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        (before.matches('\n').count() + 1, before[line_start..].chars().count() + 1)
    }
}
