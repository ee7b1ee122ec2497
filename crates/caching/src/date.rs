//! HTTP dates (RFC 9110 §5.6.7): the three forms that a recipient must accept, and nothing more lenient.
use crate::Timestamp;

/// Length in bytes of an IMF-fixdate, the preferred HTTP date format: `Sun, 06 Nov 1994 08:49:37 GMT`.
const FIXDATE_BYTES: usize = 29;
/// Days from 0000-03-01, the start of a 400-year calendar cycle, to the Unix epoch.
const DAYS_TO_EPOCH: u64 = 719_468;
const DAYS_IN_400_YEARS: u64 = 146_097;
const SECONDS_PER_DAY: u64 = 86_400;
const LAST_SECOND_OF_9999: u64 = 253_402_300_799;

const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
/// The length of the longest weekday name, `Wednesday`.
const MAX_WEEKDAY_LEN: usize = 9;
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Parses an HTTP date, without regard to case (RFC 9111 §4.2). Dates before 1970 become the Unix epoch.
///
/// The current time gives the century of a two-digit year. The name of the weekday must be valid, but need not match the date.
///
/// ```
/// use straightway_caching::{Timestamp, date};
///
/// let now = Timestamp::from_unix_ms(1_700_000_000_000);
/// for text in [
///     "Sun, 06 Nov 1994 08:49:37 GMT",
///     "Sunday, 06-Nov-94 08:49:37 GMT",
///     "Sun Nov  6 08:49:37 1994",
/// ] {
///     let time = date::parse(text.as_bytes(), now);
///     assert_eq!(time, Some(Timestamp::from_unix_ms(784_111_777_000)));
/// }
/// assert_eq!(date::parse(b"Sun, 06 Nov 1994 08:49:37 CET", now), None);
/// ```
pub fn parse(text: &[u8], now: Timestamp) -> Option<Timestamp> {
    let text = text.trim_ascii();
    let seconds = if text.len() == FIXDATE_BYTES && text.get(3) == Some(&b',') {
        parse_fixdate(text)
    } else {
        parse_asctime(text).or_else(|| parse_rfc850(text, now))
    };
    Some(Timestamp::from_unix_ms(seconds?.saturating_mul(1000)))
}

/// Formats a time as an IMF-fixdate, rounded down to the second.
///
/// ```
/// use straightway_caching::{Timestamp, date};
///
/// let time = Timestamp::from_unix_ms(784_111_777_999);
/// assert_eq!(date::format(time), "Sun, 06 Nov 1994 08:49:37 GMT");
/// ```
pub fn format(time: Timestamp) -> String {
    let seconds = (time.unix_ms() / 1000).min(LAST_SECOND_OF_9999);
    let days = seconds / SECONDS_PER_DAY;
    let second = seconds % SECONDS_PER_DAY;
    let (year, month, day) = date_of(days);
    // The epoch was a Thursday.
    let weekday = &name_at(&WEEKDAYS, (days + 4) % 7)[..3];
    let month = name_at(&MONTHS, month - 1);
    let hour = second / 3600;
    let minute = second / 60 % 60;
    let second = second % 60;
    // Build the string by hand. `format!` would take 2 % of the time of a cache miss that has to add a `Date` header.
    let mut text = String::with_capacity(FIXDATE_BYTES);
    let push = |text: &mut String, number: u64, after: &str| {
        text.extend([number / 10, number].map(|rest| char::from(b'0' + (rest % 10) as u8)));
        text.push_str(after);
    };
    text.extend([weekday, ", "]);
    push(&mut text, day, " ");
    text.extend([month, " "]);
    for (number, after) in
        [(year / 100, ""), (year, " "), (hour, ":"), (minute, ":"), (second, " GMT")]
    {
        push(&mut text, number, after);
    }
    text
}

fn name_at(names: &[&'static str], index: u64) -> &'static str {
    usize::try_from(index).ok().and_then(|index| names.get(index)).copied().unwrap_or("???")
}

/// Parses `Sun, 06 Nov 1994 08:49:37 GMT` into seconds since the Unix epoch.
fn parse_fixdate(text: &[u8]) -> Option<u64> {
    let mut input = DateParser(text);
    input.weekday(3)?;
    input.literal(b", ")?;
    let day = input.number(2)?;
    input.literal(b" ")?;
    let month = input.month()?;
    input.literal(b" ")?;
    let year = input.number(4)?;
    input.literal(b" ")?;
    let second = input.time_of_day()?;
    input.end(b" GMT")?;
    seconds_since_epoch(year, month, day, second)
}

/// Parses `Sunday, 06-Nov-94 08:49:37 GMT` into seconds since the Unix epoch.
fn parse_rfc850(text: &[u8], now: Timestamp) -> Option<u64> {
    let mut input = DateParser(text);
    input.weekday(MAX_WEEKDAY_LEN)?;
    input.literal(b", ")?;
    let day = input.number(2)?;
    input.literal(b"-")?;
    let month = input.month()?;
    input.literal(b"-")?;
    let year = input.number(2)?;
    input.literal(b" ")?;
    let second = input.time_of_day()?;
    input.end(b" GMT")?;
    // A date more than 50 years ahead is in the past century (RFC 9110 §5.6.7).
    let now = now.unix_ms() / 1000;
    let (this_year, ..) = date_of(now / SECONDS_PER_DAY);
    let latest = now + 50 * DAYS_IN_400_YEARS * SECONDS_PER_DAY / 400;
    let century = this_year / 100;
    let mut candidates = [century + 1, century, century.saturating_sub(1)]
        .into_iter()
        .filter_map(|century| seconds_since_epoch(century * 100 + year, month, day, second));
    candidates.find(|seconds| *seconds <= latest)
}

/// Parses a date in the format of C's `asctime` into seconds since the Unix epoch.
fn parse_asctime(text: &[u8]) -> Option<u64> {
    let mut input = DateParser(text);
    input.weekday(3)?;
    input.literal(b" ")?;
    let month = input.month()?;
    input.literal(b" ")?;
    let day = if input.literal(b" ").is_some() { input.number(1)? } else { input.number(2)? };
    input.literal(b" ")?;
    let second = input.time_of_day()?;
    input.literal(b" ")?;
    let year = input.number(4)?;
    input.end(b"")?;
    seconds_since_epoch(year, month, day, second)
}

/// The unparsed remainder of a date. Each method consumes a prefix.
struct DateParser<'a>(&'a [u8]);

impl DateParser<'_> {
    fn literal(&mut self, expected: &[u8]) -> Option<()> {
        let (found, rest) = self.0.split_at_checked(expected.len())?;
        found.eq_ignore_ascii_case(expected).then(|| self.0 = rest)
    }

    fn end(mut self, expected: &[u8]) -> Option<()> {
        self.literal(expected)?;
        self.0.is_empty().then_some(())
    }

    fn number(&mut self, digits: usize) -> Option<u64> {
        let (found, rest) = self.0.split_at_checked(digits)?;
        self.0 = rest;
        found.iter().try_fold(0, |sum, digit| {
            digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'))
        })
    }

    /// Consumes the name of a weekday, abbreviated to at most `len` letters.
    fn weekday(&mut self, len: usize) -> Option<()> {
        let mut names = WEEKDAYS.iter().map(|name| name.get(..len).unwrap_or(name));
        names.find_map(|name| self.literal(name.as_bytes()))
    }

    /// Consumes the name of a month, and returns its number, from 1.
    fn month(&mut self) -> Option<u64> {
        (1..).zip(MONTHS).find_map(|(month, name)| self.literal(name.as_bytes()).map(|()| month))
    }

    /// Consumes a time such as `08:49:37`, and returns the seconds since midnight.
    fn time_of_day(&mut self) -> Option<u64> {
        let hour = self.number(2)?;
        self.literal(b":")?;
        let minute = self.number(2)?;
        self.literal(b":")?;
        let second = self.number(2)?;
        // 60 is a leap second. Use the second before it, because a date must not be rounded up (RFC 9111 §4.2).
        let valid = hour < 24 && minute < 60 && second <= 60;
        valid.then(|| hour * 3600 + minute * 60 + second.min(59))
    }
}

fn seconds_since_epoch(year: u64, month: u64, day: u64, second: u64) -> Option<u64> {
    let leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let days_in_month = match month {
        2 => 28 + u64::from(leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    if !(1..=days_in_month).contains(&day) {
        return None;
    }
    // Count years from March, so that a leap day is the last day of its year.
    let (year, month) =
        if month > 2 { (year, month - 3) } else { (year.checked_sub(1)?, month + 9) };
    let leap_days = year / 4 - year / 100 + year / 400;
    let days = year * 365 + leap_days + (153 * month + 2) / 5 + day - 1;
    Some(days.checked_sub(DAYS_TO_EPOCH).map_or(0, |days| days * SECONDS_PER_DAY + second))
}

/// Converts days since the Unix epoch to year, month and day. Month and day count from 1.
fn date_of(days: u64) -> (u64, u64, u64) {
    let days = days + DAYS_TO_EPOCH;
    let cycle = days / DAYS_IN_400_YEARS;
    let day = days % DAYS_IN_400_YEARS;
    // Subtract the leap days so far in this 400-year cycle, so that dividing by 365 gives the year.
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (year * 365 + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, next_year) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (cycle * 400 + year + next_year, month, day)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    /// 2023-11-14.
    const NOW: Timestamp = Timestamp::from_unix_ms(1_700_000_000_000);

    fn seconds(text: &str) -> Option<u64> {
        parse(text.as_bytes(), NOW).map(|time| time.unix_ms() / 1000)
    }

    #[test]
    fn all_three_forms_are_read_without_regard_to_case() {
        for (text, expected) in [
            ("Thu, 01 Jan 1970 00:00:00 GMT", 0),
            ("Tue, 29 Feb 2000 23:59:59 GMT", 951_868_799),
            ("tHU, 29 fEB 2024 12:00:00 gmt", 1_709_208_000),
            ("Thursday, 29-Feb-24 12:00:00 GMT", 1_709_208_000),
            ("THURSDAY, 29-FEB-24 12:00:00 GMT", 1_709_208_000),
            ("Thu Feb 29 12:00:00 2024", 1_709_208_000),
            ("Thu Feb  1 12:00:00 2024", 1_706_788_800),
            ("Wed, 31 Dec 9999 23:59:59 GMT", LAST_SECOND_OF_9999),
            // The weekday says nothing that the date does not say.
            ("Mon, 29 Feb 2024 12:00:00 GMT", 1_709_208_000),
            ("Fri, 31 Dec 2016 23:59:60 GMT", 1_483_228_799),
            ("Wed, 31 Dec 1969 23:59:59 GMT", 0),
        ] {
            assert_eq!(seconds(text), Some(expected), "{text}");
        }
    }

    #[test]
    fn two_digit_years_lie_at_most_50_years_ahead() {
        for (text, expected) in [
            ("Monday, 13-Nov-73 00:00:00 GMT", "Mon, 13 Nov 2073 00:00:00 GMT"),
            ("Monday, 01-Jan-74 00:00:00 GMT", "Tue, 01 Jan 1974 00:00:00 GMT"),
            ("Monday, 01-Jan-99 00:00:00 GMT", "Fri, 01 Jan 1999 00:00:00 GMT"),
            ("Monday, 01-Jan-00 00:00:00 GMT", "Sat, 01 Jan 2000 00:00:00 GMT"),
        ] {
            assert_eq!(seconds(text), seconds(expected), "{text}");
        }
        let in_2090 = Timestamp::from_unix_ms(3_800_000_000_000);
        let date = parse(b"Monday, 01-Jan-05 00:00:00 GMT", in_2090).map(format);
        assert_eq!(date.as_deref(), Some("Thu, 01 Jan 2105 00:00:00 GMT"));
    }

    #[test]
    fn nothing_else_is_a_date() {
        for text in [
            "",
            "0",
            "-1",
            "Sun 06 Nov 1994 08:49:37 GMT",
            "Sun, 06-Nov-1994 08:49:37 GMT",
            "Sun, 06-Nov-94 08:49:37 GMT",
            "Sunday, 06 Nov 1994 08:49:37 GMT",
            "Tuesda, 06-Nov-94 08:49:37 GMT",
            "Wednesd, 06-Nov-94 08:49:37 GMT",
            "Sun, 6 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 8:49:37 GMT",
            "Sun, 06 Nov 1994 08:49 GMT",
            "Sun, 06 Nov 94 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 UTC",
            "Sun, 06 Nov 1994 08:49:37 +0000",
            "Sun, 06 Nov 1994 08:49:37",
            "Sun, 06 Nov 1994  08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 GMT, x",
            "Sat, 01 Jan 0000 00:00:00 GMT",
            "Sun, 31 Nov 1994 08:49:37 GMT",
            "Sun, 29 Feb 1900 08:49:37 GMT",
            "Sun, 00 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 24:00:00 GMT",
            "Sun, 06 Nov 1994 08:60:00 GMT",
            "Sun, 06 Nov 1994 08:49:61 GMT",
            "Son, 06 Nov 1994 08:49:37 GMT",
            "Sun, 06 Okt 1994 08:49:37 GMT",
            "Sun Nov 6 08:49:37 1994",
            "Sun Nov 06 08:49:37 1994 GMT",
            "1994-11-06T08:49:37Z",
        ] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn formatted_dates_are_read_back(second in 0..=LAST_SECOND_OF_9999) {
            let text = format(Timestamp::from_unix_ms(second * 1000 + 999));
            prop_assert_eq!(text.len(), FIXDATE_BYTES);
            prop_assert_eq!(seconds(&text), Some(second));
            // The two older forms say the same.
            let weekday = &text[..3];
            let day = &text[5..7];
            let month = &text[8..11];
            let year = &text[12..16];
            let time = &text[17..25];
            let asctime = format!("{weekday} {month} {day} {time} {year}");
            prop_assert_eq!(seconds(&asctime), Some(second));
        }

        #[test]
        fn any_text_is_a_date_or_none(text in "[A-Za-z]{3,9},? [0-9A-Za-z :-]{0,30}") {
            let _ = seconds(&text);
        }

        #[test]
        fn two_digit_years_are_read_at_any_time(now in any::<u64>(), year in 0..100) {
            let text = format!("Monday, 01-Jan-{year:02} 00:00:00 GMT");
            let time = parse(text.as_bytes(), Timestamp::from_unix_ms(now));
            prop_assert!(time.is_some());
        }

        #[test]
        fn any_bytes_are_a_date_or_none(text in any::<Vec<u8>>(), now in any::<u64>()) {
            let _ = parse(&text, Timestamp::from_unix_ms(now));
        }
    }
}
