//! [`Header`]: what the `Release` of a suite says about the suite itself.
use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

pub(super) const ARCHITECTURES: &str = "Architectures";
pub(super) const COMPONENTS: &str = "Components";
pub(super) const DATE: &str = "Date";
pub(super) const SUITE: &str = "Suite";
/// The fields that travel. apt pins by them, and stops updating if some of them change. Others, such as `Valid-Until`, `Acquire-By-Hash`
/// and `Signed-By`, are true only of the archive's own files.
const FIELDS: [&str; 12] = [
    "Origin",
    "Label",
    "Archive",
    SUITE,
    "Version",
    "Codename",
    DATE,
    "NotAutomatic",
    "ButAutomaticUpgrades",
    ARCHITECTURES,
    COMPONENTS,
    "Description",
];
const MAX_VALUE_BYTES: usize = 4096;

/// Each value is one line without control characters.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Header(BTreeMap<&'static str, String>);

impl Header {
    /// Reads a `Release`, an `InRelease`, or a header in a record. Returns `None` if the text has none of the fields.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut header = Self::default();
        // A signature may have a `Version` of its own.
        let lines = text.lines().take_while(|line| !line.starts_with("-----BEGIN PGP SIGNATURE"));
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            if let Some(name) = FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(name)) {
                header.set(name, value);
            }
        }
        (!header.0.is_empty()).then_some(header)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn set(&mut self, name: &'static str, value: &str) {
        let value = value.replace(char::is_control, " ");
        if (1..=MAX_VALUE_BYTES).contains(&value.trim().len()) {
            self.0.insert(name, value.trim().to_owned());
        }
    }

    pub(super) fn date(&self) -> Option<Timestamp> {
        // Ubuntu pads an hour with a space.
        let padded = |word: &str| {
            if word.find(':') == Some(1) { format!("0{word}") } else { word.to_owned() }
        };
        let words: Vec<_> = self.get(DATE)?.split_whitespace().map(padded).collect();
        DateTimeParser::new().relaxed_weekday(true).parse_timestamp(words.join(" ")).ok()
    }
}

impl fmt::Display for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = FIELDS.into_iter().filter_map(|name| Some((name, self.get(name)?)));
        fields.try_for_each(|(name, value)| writeln!(f, "{name}: {value}"))
    }
}
