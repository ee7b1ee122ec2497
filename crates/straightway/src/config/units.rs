//! Sizes and durations as people write and read them.
use std::time::Duration;

/// Reads a size in bytes: `4096`, `64KiB`, `16 MiB`, `1.5GiB`. `1G` is the same as `1GiB`, and `1GB` is 10^9 bytes.
///
/// ```
/// # use straightway::config::units::size;
/// assert_eq!(size("1GiB"), Ok(1 << 30));
/// assert_eq!(size("1 GB"), Ok(1_000_000_000));
/// assert!(size("1XB").is_err());
/// ```
pub fn size(text: &str) -> Result<u64, String> {
    let (number, unit) = split_number(trim_space_and_bom(text));
    if unit.starts_with(['K', 'M', 'G', 'T']) && unit.ends_with('b') {
        let unit = unit.to_uppercase().replace('I', "i");
        return Err(format!("{text:?} may mean bits; write {number}{unit} for bytes"));
    }
    let bytes = match byte_factor(unit) {
        // Reject a fractional number of bytes, such as `1.5`, as a typing mistake.
        Some(1) if number.contains('.') => None,
        Some(factor) => scale_decimal(number, factor),
        None => None,
    };
    bytes.ok_or_else(|| {
        format!(
            "{text:?} is not a size; write a number of bytes, KiB, MiB, GiB or TiB, such as 64MiB or 1.5GiB \
             (KB, MB, GB and TB are powers of ten)"
        )
    })
}

/// Parses a percentage from `1%` to `99%`. Returns `None` if `text` does not end in a percent sign.
pub(crate) fn parse_percent(text: &str) -> Result<Option<u8>, String> {
    let Some(number) = trim_space_and_bom(text).strip_suffix('%') else { return Ok(None) };
    let percent = number.trim().parse().ok().filter(|percent| (1..=99).contains(percent));
    percent
        .map(Some)
        .ok_or_else(|| format!("{text:?} is not a share; write a whole number from 1% to 99%"))
}

fn byte_factor(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    let power = match unit.chars().next() {
        Some('k') => 1,
        Some('m') => 2,
        Some('g') => 3,
        Some('t') => 4,
        _ => return matches!(&*unit, "" | "b" | "byte" | "bytes").then_some(1),
    };
    match &unit[1..] {
        "" | "i" | "ib" => Some(1 << (10 * power)),
        "b" => Some(1000_u64.pow(power)),
        _ => None,
    }
}

/// Reads a duration: `250ms`, `30s`, `5m`, `10min`, `12h`, `7d`, `1h30m`. A number without a unit means seconds.
///
/// ```
/// # use straightway::config::units::duration;
/// # use std::time::Duration;
/// assert_eq!(duration("5m"), Ok(Duration::from_mins(5)));
/// assert_eq!(duration("1h 30min"), Ok(Duration::from_mins(90)));
/// assert!(duration("5x").is_err());
/// ```
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_compound_ms(trim_space_and_bom(text)).map(Duration::from_millis).ok_or_else(|| {
        format!(
            "{text:?} is not a duration; write a number of ms, s, m, h or d, such as 30s or 1h30m"
        )
    })
}

/// Parses a compound duration such as `1h30m` into milliseconds. The units must be in descending order.
fn parse_compound_ms(mut rest: &str) -> Option<u64> {
    let mut total_ms: u64 = 0;
    let mut previous_factor = u64::MAX;
    loop {
        let (number, after_number) = split_number(rest);
        let unit_len =
            after_number.find(|c: char| !c.is_alphabetic()).unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_len);
        let factor = match unit {
            // A number without a unit means seconds, but only if it stands alone. Reject `1h30`, where the user probably means minutes.
            "" if previous_factor == u64::MAX => 1000,
            unit => ms_factor(unit)?,
        };
        if factor >= previous_factor {
            return None;
        }
        total_ms = total_ms.checked_add(scale_decimal(number, factor)?)?;
        previous_factor = factor;
        rest = after_unit.trim_start();
        if rest.is_empty() {
            return Some(total_ms);
        }
    }
}

fn ms_factor(unit: &str) -> Option<u64> {
    // Reject `M`, which often means months. The case-insensitive match below would read it as minutes.
    if unit == "M" {
        return None;
    }
    Some(match &*unit.to_ascii_lowercase() {
        "ms" | "msec" | "msecs" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    })
}

/// Trims white space and byte order marks, which editors and shells leave behind, especially on Windows.
pub(crate) fn trim_space_and_bom(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Splits `text` into its leading number and the rest.
fn split_number(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    (&text[..end], text[end..].trim_start())
}

/// Multiplies the decimal `number` by `factor` and rounds down. Returns `None` for invalid input. Also returns `None` if a positive value
/// would round to 0, because many settings treat 0 as "disabled".
fn scale_decimal(number: &str, factor: u64) -> Option<u64> {
    let (integer_part, fraction) = number.split_once('.').unwrap_or((number, ""));
    if number.ends_with('.') || fraction.len() > 9 {
        return None;
    }
    let digits: u128 = format!("{integer_part}{fraction}").parse().ok()?;
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    let product = digits.checked_mul(factor.into())? / scale;
    u64::try_from(product).ok().filter(|product| *product > 0 || digits == 0)
}

/// Formats a size in bytes with three significant digits and a binary unit.
///
/// ```
/// # use straightway::config::units::human_bytes;
/// assert_eq!(human_bytes(1536), "1.50 KiB");
/// assert_eq!(human_bytes(999), "999 B");
/// ```
pub fn human_bytes(bytes: u64) -> String {
    straightway_artifacts::human_bytes(bytes)
}

/// Formats a duration in its largest unit, rounded down: `45 s`, `10 min`, `2 h`, `3 d`. [`duration`] can parse the result.
pub(crate) fn human_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..86_400 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The parser of the first version: a whole number and one of these units.
    fn first_version(text: &str, units: &[(&str, u64)]) -> Option<u64> {
        let text = text.trim();
        let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let factor = units.iter().find(|(name, _)| *name == text[end..].trim())?.1;
        text[..end].parse::<u64>().ok()?.checked_mul(factor)
    }

    const SIZES: [(&str, u64); 6] =
        [("", 1), ("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
    const DURATIONS: [(&str, u64); 5] =
        [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

    proptest! {
        #[test]
        fn sizes_read_what_they_mean(number in 0..1u64 << 20, unit in 0..4usize) {
            let names = ["", "KiB", "MiB", "GiB"];
            prop_assert_eq!(size(&format!("{number}{}", names[unit])), Ok(number << (10 * unit)));
            prop_assert_eq!(size(&format!(" {number} {} ", names[unit])), Ok(number << (10 * unit)));
        }

        #[test]
        fn anything_else_is_refused_and_named(text in "[^0-9 ][a-zA-Z]{0,5}") {
            let quoted = format!("{text:?}");
            prop_assert!(size(&text).is_err_and(|message| message.contains(&quoted)));
            prop_assert!(duration(&text).is_err());
        }

        #[test]
        fn values_accepted_by_the_first_version_keep_their_meaning(
            text in "[ \t\u{a0}]?[0-9]{1,21}[ \t\u{a0}]?(|B|KiB|MiB|GiB|TiB|ms|s|m|h|d)[ \r\n]?",
        ) {
            if let Some(bytes) = first_version(&text, &SIZES) {
                prop_assert_eq!(size(&text), Ok(bytes));
            }
            if let Some(ms) = first_version(&text, &DURATIONS) {
                prop_assert_eq!(duration(&text), Ok(Duration::from_millis(ms)));
            }
        }

        #[test]
        fn parts_of_a_duration_add_up(h in 0..1000u64, m in 0..100u64, s in 0..100u64) {
            let expected = Ok(Duration::from_secs(h * 3600 + m * 60 + s));
            prop_assert_eq!(duration(&format!("{h}h{m}m{s}s")), expected.clone());
            prop_assert_eq!(duration(&format!("{h} hours {m} min {s}sec\r")), expected);
        }

        #[test]
        fn fractions_are_exact(whole in 0..1000u64, quarters in 1..4u64) {
            let text = format!("{whole}.{:02}", quarters * 25);
            prop_assert_eq!(size(&(text.clone() + "GiB")), Ok((whole * 4 + quarters) << 28));
            prop_assert_eq!(duration(&(text + "h")), Ok(Duration::from_mins((whole * 4 + quarters) * 15)));
        }

        #[test]
        fn no_text_panics(text in "\\PC{0,12}", number in "[0-9.]{0,30}[a-zA-Z ]{0,4}") {
            for text in [text, number] {
                let _ = (size(&text), duration(&text));
            }
        }
    }

    #[test]
    fn people_write_sizes_in_many_ways() {
        for (text, bytes) in [
            ("1G", 1 << 30),
            ("500M", 500 << 20),
            ("64k", 64 << 10),
            ("1gib", 1 << 30),
            ("2Ti", 2 << 40),
            ("1 GB", 1_000_000_000),
            ("1.5 gb", 1_500_000_000),
            ("1.5GiB", 3 << 29),
            ("\u{feff}1GiB\r", 1 << 30),
            ("512 bytes", 512),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text:?}");
        }
        for text in ["", "GiB", "1.5", "1,5GiB", "1.GiB", "1.2.3GiB", "0.0001K", "-1", "1 2", "1GG"]
        {
            assert!(size(text).is_err(), "{text:?}");
        }
        assert!(size("10Mb").is_err_and(|message| message.contains("write 10MB")));
        assert!(size("1Gib").is_err_and(|message| message.contains("write 1GiB")));
    }

    #[test]
    fn people_write_durations_in_many_ways() {
        for (text, ms) in [
            ("90", 90_000),
            ("10min", 600_000),
            ("1h30m", 5_400_000),
            ("1 Day 12 hours", 129_600_000),
            ("0.5s", 500),
            ("2w", 1_209_600_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text:?}");
        }
        for text in ["", "s", "1h30", "30m1h", "5m5m", "5M", "0.1ms", "1h,30m", "-5s", "1y"] {
            assert!(duration(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn durations_are_written_as_they_can_be_read() {
        for (seconds, text) in
            [(0, "0 s"), (59, "59 s"), (60, "1 min"), (7200, "2 h"), (864_000, "10 d")]
        {
            let time = Duration::from_secs(seconds);
            assert_eq!((human_duration(time), duration(text)), (text.to_owned(), Ok(time)));
        }
    }

    #[test]
    fn overflow_is_an_error() {
        assert!(size("99999999999TiB").is_err());
        assert!(duration("99999999999999999999s").is_err());
        assert_eq!(duration("0"), Ok(Duration::ZERO));
    }
}
