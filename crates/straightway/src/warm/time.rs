//! Reads the value of `--keep`.
use straightway_artifacts::warm::KeepDuration;

use crate::config::units::{duration, trim_space_and_bom};

pub(crate) fn parse_keep_time(text: &str) -> Result<KeepDuration, String> {
    let text = trim_space_and_bom(text);
    if text.eq_ignore_ascii_case("forever") {
        return Ok(KeepDuration::Forever);
    }
    // Other options read a bare number as seconds, but `--keep 30` is more likely to mean days.
    let has_unit = text.contains(char::is_alphabetic);
    match duration(text).map(|time| u64::try_from(time.as_millis())) {
        Ok(Ok(0)) => Ok(KeepDuration::Release),
        Ok(Ok(ms)) if has_unit => Ok(KeepDuration::Millis(ms)),
        _ => Err("write a time with its unit, such as 12h or 30d, or forever, or 0 to release"
            .to_owned()),
    }
}

/// Warns of a valid time such as `6m`, by which the user may mean months.
pub(crate) fn minutes_warning(text: &str) -> Option<String> {
    let number = trim_space_and_bom(text).strip_suffix('m')?.trim_end();
    let days = 30.0 * number.parse::<f64>().ok().filter(|months| *months > 0.0)?;
    Some(format!(
        "--keep {number}m means minutes, not months; write {days:.0}d for months, or {number}min to avoid this warning"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_unit() {
        let read = |text: &str| parse_keep_time(text).ok();
        assert_eq!(read(" Forever"), Some(KeepDuration::Forever));
        assert_eq!(read("1h"), Some(KeepDuration::Millis(3_600_000)));
        assert_eq!([read("0"), read("0d")], [Some(KeepDuration::Release); 2]);
        assert_eq!(["30", "-1d", "", "ever", "1M"].map(read), [None; 5]);
    }
}
