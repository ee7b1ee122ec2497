//! [`ReleaseDate`]: when a version or a file was published.
use jiff::tz::TimeZone;

/// No real date is this late. A generated page uses such a date for a version whose age is unknown.
const UNKNOWN_FROM_YEAR: i16 = 9000;

/// What a page says about the age of an entry, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseDate {
    /// It was published at this time.
    At(u64),
    /// It existed at this time, and may be any older.
    Before(u64),
    /// Nothing bounds its age.
    Unknown,
}

/// Parses a time of RFC 3339, or a day, into Unix milliseconds. Without an offset, it is in UTC.
pub fn parse_time(text: &str) -> Option<u64> {
    let without_offset = || TimeZone::UTC.to_timestamp(text.parse()?);
    let time = text.parse().or_else(|_| without_offset()).ok()?;
    let is_real = TimeZone::UTC.to_datetime(time).year() < UNKNOWN_FROM_YEAR;
    u64::try_from(time.as_millisecond()).ok().filter(|_| is_real)
}
