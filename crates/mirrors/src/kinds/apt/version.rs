//! Orders versions as dpkg does (Debian Policy, section 5.6.12).
use std::cmp::Ordering;

pub(super) fn compare(left: &str, right: &str) -> Ordering {
    let parts = split(left).into_iter().zip(split(right));
    parts
        .fold(Ordering::Equal, |order, (left, right)| order.then_with(|| compare_part(left, right)))
}

/// Returns the one spelling of all versions without an epoch that dpkg takes for equal to `version`.
pub(super) fn normalize(mut version: &str) -> String {
    let mut text = String::new();
    while !version.is_empty() {
        text += take_until(&mut version, |character| character.is_ascii_digit());
        if !version.is_empty() {
            let (_, digits) = take_number(&mut version);
            text += if digits.is_empty() { "0" } else { digits };
        }
    }
    match text.strip_suffix("-0") {
        Some(upstream) if !upstream.contains('-') => upstream.to_owned(),
        _ => text,
    }
}

/// Returns the epoch, the upstream version and the revision. An absent part is empty, which equals 0.
fn split(version: &str) -> [&str; 3] {
    let (epoch, rest) = version.split_once(':').unwrap_or(("", version));
    let (upstream, revision) = rest.rsplit_once('-').unwrap_or((rest, ""));
    [epoch, upstream, revision]
}

fn compare_part(mut left: &str, mut right: &str) -> Ordering {
    while !left.is_empty() || !right.is_empty() {
        let order = take_text(&mut left).cmp(take_text(&mut right));
        let order = order.then(take_number(&mut left).cmp(&take_number(&mut right)));
        if order.is_ne() {
            return order;
        }
    }
    Ordering::Equal
}

/// Takes the text before the next digit, and returns its ranks. A tilde sorts before the end, and letters before other characters.
fn take_text<'a>(rest: &mut &'a str) -> impl Iterator<Item = i32> + use<'a> {
    let ranks =
        take_until(rest, |character| character.is_ascii_digit()).bytes().map(|byte| match byte {
            b'~' => -1,
            _ if byte.is_ascii_alphabetic() => i32::from(byte),
            _ => i32::from(byte) + 256,
        });
    ranks.chain([0])
}

/// Takes a number of any length, and returns a key that sorts as its value does.
fn take_number<'a>(rest: &mut &'a str) -> (usize, &'a str) {
    let digits = take_until(rest, |character| !character.is_ascii_digit()).trim_start_matches('0');
    (digits.len(), digits)
}

fn take_until<'a>(rest: &mut &'a str, is_end: fn(char) -> bool) -> &'a str {
    let (taken, remainder) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
    *rest = remainder;
    taken
}
