//! Forwards raft-rs log messages from `slog` to `tracing`.
use std::fmt::Write as _;

use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

/// Returns a slog logger that forwards raft-rs messages to `tracing`. Warnings and errors are logged as `warn`, info as `debug`, and the
/// rest as `trace`.
pub(super) fn tracing_logger() -> Logger {
    Logger::root(TracingDrain, slog::o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Warning) {
            tracing::warn!(target: "raft", "{}", Line(record));
        } else if record.level().is_at_least(Level::Info) {
            tracing::debug!(target: "raft", "{}", Line(record));
        } else {
            tracing::trace!(target: "raft", "{}", Line(record));
        }
        Ok(())
    }
}

struct Line<'a, 'r>(&'a Record<'r>);

impl std::fmt::Display for Line<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0.msg())?;
        let mut pairs = KeyValueText(String::new());
        if self.0.kv().serialize(self.0, &mut pairs).is_ok() {
            f.write_str(&pairs.0)?;
        }
        Ok(())
    }
}

struct KeyValueText(String);

impl Serializer for KeyValueText {
    fn emit_arguments(&mut self, key: Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}").map_err(slog::Error::from)
    }
}
