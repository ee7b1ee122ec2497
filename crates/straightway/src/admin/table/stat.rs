//! One statistic, and how a table of them becomes JSON or Markdown.
use serde_json::{Map, Value};

/// The metric type of a statistic: a counter or a gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only grows while the node runs.
    Counter,
    /// A current value, which can go up and down.
    Gauge,
}

/// Describes one statistic, and how to read its value from a snapshot of type `S`.
#[derive(Debug)]
pub struct Stat<S: 'static> {
    /// Name within its group, as `/api/stats` shows it.
    pub name: &'static str,
    /// Unit of the number; empty for plain counts.
    pub unit: &'static str,
    /// Whether the statistic is a counter or a gauge.
    pub kind: Kind,
    /// The description shown in `/metrics` and in the documentation.
    pub help: &'static str,
    /// Reads the value from a snapshot.
    pub read: fn(&S) -> u64,
}

pub(super) fn group_json<S>(table: &[Stat<S>], stats: &S) -> Map<String, Value> {
    // Insert in a loop to limit code size. `collect` sorts the entries, and that sort would be compiled again for each type `S`.
    let mut values = Map::new();
    for stat in table {
        values.insert(stat.name.to_owned(), Value::from((stat.read)(stats)));
    }
    values
}

/// Converts `(reason, count)` pairs to a JSON object.
pub(super) fn counts_json(counts: &[(&'static str, u64)]) -> Value {
    counts.iter().map(|(reason, count)| ((*reason).to_owned(), Value::from(*count))).collect()
}

pub(super) fn write_rows<S>(out: &mut String, prefix: &str, path: &str, table: &[Stat<S>]) {
    write_labelled_rows(out, prefix, path, "", table);
}

/// Appends a Markdown row for each statistic in `table`, with its metric name `straightway_{prefix}_{name}` and its JSON path
/// `{path}.{name}.{label}`. `label` is a placeholder for the label value, such as `REASON`, or empty if there is no label.
pub(super) fn write_labelled_rows<S>(
    out: &mut String,
    prefix: &str,
    path: &str,
    label: &str,
    table: &[Stat<S>],
) {
    let dot = if label.is_empty() { "" } else { "." };
    for Stat { name, unit, kind, help, .. } in table {
        let (kind, suffix) = match kind {
            Kind::Counter => ("counter", "_total"),
            Kind::Gauge => ("gauge", ""),
        };
        let row = format!(
            "| `straightway_{prefix}_{name}{suffix}` | `{path}.{name}{dot}{label}` | {kind} | {unit} | {help} |\n"
        );
        out.push_str(&row);
    }
}
