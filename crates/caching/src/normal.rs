//! Normalises request header values, so that equivalent values compare equal when matching `Vary` (RFC 9111 §4.1).
//!
//! Whitespace around commas is always ignored. For content negotiation headers (RFC 9110 §12.5), so are case, `q=1` and whitespace around
//! `;` and `=`. Order is ignored only in `Accept-Encoding`, because some origins treat the order of languages and media types as a
//! preference. Other headers have an unknown syntax, so their list members are compared byte for byte.
use http::HeaderName;
use http::header::{ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE};

use crate::structured::{members, split};

/// Maximum length of a list that is compared regardless of order. Longer lists are compared in order, so that a request cannot make the
/// comparison slow.
const MAX_UNORDERED_MEMBERS: usize = 16;

/// The normalisation rules for a header: which differences between two values to ignore.
#[derive(Debug, Clone, Copy)]
struct Rules {
    /// Whether the header is `Accept`, `Accept-Encoding` or `Accept-Language`. If so, comparisons ignore spaces around `;` and `=`, the
    /// case of names, `q=1` and empty list members.
    negotiates: bool,
    unordered: bool,
}

impl Rules {
    fn for_header(name: &HeaderName) -> Self {
        let unordered = *name == ACCEPT_ENCODING;
        Self { negotiates: unordered || *name == ACCEPT || *name == ACCEPT_LANGUAGE, unordered }
    }

    fn members(self, value: &[u8]) -> impl Iterator<Item = &[u8]> {
        members(value).filter(move |member| !self.negotiates || !member.is_empty())
    }
}

/// Whether two values of a field have the same meaning. Allocates nothing.
pub(crate) fn is_equal(name: &HeaderName, left: &[u8], right: &[u8]) -> bool {
    let rules = Rules::for_header(name);
    let mut left = rules.members(left);
    let mut right = rules.members(right);
    let same = |left: &[u8], right: &[u8]| is_same_member(left, right, rules.negotiates);
    if rules.unordered {
        let mut lists = [[&b""[..]; MAX_UNORDERED_MEMBERS]; 2];
        let lens = [fill(&mut lists[0], &mut left), fill(&mut lists[1], &mut right)];
        if lens[0] != lens[1] {
            return false;
        }
        let [list, other_list] = [&lists[0][..lens[0]], &lists[1][..lens[1]]];
        if !list.iter().zip(other_list).all(|(left, right)| same(left, right)) {
            let count = |list: &[&[u8]], member| list.iter().filter(|m| same(m, member)).count();
            return list.iter().all(|m| count(list, m) == count(other_list, m))
                && left.next().is_none()
                && right.next().is_none();
        }
    }
    loop {
        match (left.next(), right.next()) {
            (None, None) => return true,
            (Some(left), Some(right)) if same(left, right) => {}
            _ => return false,
        }
    }
}

fn fill<'a>(list: &mut [&'a [u8]], members: &mut impl Iterator<Item = &'a [u8]>) -> usize {
    let mut len = 0;
    for (place, member) in list.iter_mut().zip(members) {
        *place = member;
        len += 1;
    }
    len
}

/// Appends the normalised `value` to `to`, one list member per line. This is unambiguous, because header values cannot contain newlines.
pub(crate) fn write(name: &HeaderName, value: &[u8], to: &mut Vec<u8>) {
    let rules = Rules::for_header(name);
    let members = rules.members(value);
    let written = |member: &[u8]| {
        if rules.negotiates { normal_form(member).collect() } else { member.to_vec() }
    };
    let mut members: Vec<Vec<u8>> = members.map(written).collect();
    if rules.unordered && members.len() <= MAX_UNORDERED_MEMBERS {
        members.sort_unstable();
    }
    to.extend(members.join(&b'\n'));
}

fn is_same_member(left: &[u8], right: &[u8], negotiates: bool) -> bool {
    let is_plain = |text: &[u8]| !text.iter().any(|byte| matches!(byte, b';' | b'=' | b'"'));
    if left == right || !negotiates {
        left == right
    } else if is_plain(left) && is_plain(right) {
        left.eq_ignore_ascii_case(right)
    } else {
        normal_form(left).eq(normal_form(right))
    }
}

/// Normalises one list member of an `Accept*` header: removes spaces around `;` and `=`, drops `q=1`, and lowercases names. Parameter
/// values keep their case, because it matters for some media types.
fn normal_form(member: &[u8]) -> impl Iterator<Item = u8> {
    split(without_default_weight(member), b';').enumerate().flat_map(move |(index, part)| {
        let semicolon = (index > 0).then_some(b';');
        let sides = split(part, b'=').enumerate().flat_map(move |(index, side)| {
            let is_name = index == 0 && !side.contains(&b'"');
            let bytes = side.trim_ascii().iter();
            let bytes =
                bytes.map(move |byte| if is_name { byte.to_ascii_lowercase() } else { *byte });
            (index > 0).then_some(b'=').into_iter().chain(bytes)
        });
        semicolon.into_iter().chain(sides)
    })
}

/// Removes `;q=1` from the end (RFC 9110 §12.4.2).
fn without_default_weight(member: &[u8]) -> &[u8] {
    let Some((last, part)) = split(member, b';').enumerate().last() else { return member };
    let weight = part.trim_ascii();
    let value = weight.strip_prefix(b"q").or_else(|| weight.strip_prefix(b"Q"));
    let value = value.and_then(|value| value.trim_ascii_start().strip_prefix(b"="));
    match value.map(<[u8]>::trim_ascii) {
        Some(b"1" | b"1." | b"1.0" | b"1.00" | b"1.000") if last > 0 && member[0] != b';' => {
            &member[..member.len() - part.len() - 1]
        }
        _ => member,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    fn normal_form_of(name: &HeaderName, value: &str) -> String {
        let mut normal = Vec::new();
        write(name, value.as_bytes(), &mut normal);
        String::from_utf8_lossy(&normal).into_owned()
    }

    fn equal(name: &'static str, left: &str, right: &str) -> bool {
        let name = HeaderName::from_static(name);
        let found = is_equal(&name, left.as_bytes(), right.as_bytes());
        let normal = [left, right].map(|value| normal_form_of(&name, value));
        assert_eq!(found, normal[0] == normal[1], "{name}: {left:?} {right:?}");
        found
    }

    #[test]
    fn equal_meanings_have_one_form() {
        for (name, left, right, expected) in [
            ("a", "1, 2", "1,2", true),
            ("a", "x;b=1,2", "x;b=1 , 2", true),
            ("a", "x = y", "x=y", false),
            ("a", "x ;y", "x;y", false),
            ("accept", "x;b = 1,2", "x ; b=1 , 2", true),
            ("a", "1, 2", "2, 1", false),
            ("a", "x", "X", false),
            ("a", "x;q=1", "x", false),
            ("a", "\"1 , 2\"", "\"1,2\"", false),
            ("a", "1 2", "12", false),
            ("a", "1,,2", "1,2", false),
            ("accept-encoding", "gzip, br", "BR;q=1.0,gzip", true),
            ("accept-encoding", "gzip, br", "br , gzip", true),
            ("accept-encoding", "gzip, br", "gzip", false),
            ("accept-encoding", "gzip, gzip, br", "gzip, br, br", false),
            ("accept-encoding", "gzip", "gzip;q=0.5", false),
            ("accept-encoding", "gzip;q=0.5", "GZIP ; Q = 0.5", true),
            ("accept-language", "en, de", "EN,,de;q=1", true),
            ("accept-language", "en, de", "de, en", false),
            ("accept-language", "en", "en-US", false),
            ("accept", "Text/HTML; q=1", "text/html", true),
            ("accept", "text/html;LEVEL=a", "text/html;level=a", true),
            ("accept", "text/html;level=A", "text/html;level=a", false),
            ("accept", "text/html;q=1;level=a", "text/html;level=a", false),
        ] {
            assert_eq!(equal(name, left, right), expected, "{name}: {left:?} {right:?}");
        }
        let ordered: Vec<_> =
            (0..=MAX_UNORDERED_MEMBERS).map(|coding| format!("x{coding}")).collect();
        let mut turned = ordered.clone();
        turned.swap(0, 1);
        let long = ordered.join(",");
        let turned = turned.join(",");
        assert!(equal("accept-encoding", &long, &long.replace(',', " , ")));
        assert!(!equal("accept-encoding", &long, &turned), "long lists keep their order");
        assert!(!equal("accept-encoding", &long, &format!("{long},y")));
        assert!(!equal("accept-encoding", &long, "x0"));
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn comparison_and_normal_form_agree(left in "[aB;=,q1. \"]{0,12}", right in "[aB;=,q1. \"]{0,12}") {
            for name in ["a", "accept", "accept-encoding", "accept-language"] {
                equal(name, &left, &right);
                prop_assert!(equal(name, &left, &left));
            }
        }

        #[test]
        fn normalisation_is_idempotent(value in "[a-zB;=, *.1]{0,30}") {
            for name in ["a", "accept", "accept-encoding", "accept-language"] {
                let normal = normal_form_of(&HeaderName::from_static(name), &value);
                prop_assert!(equal(name, &value, &normal.replace('\n', ",")), "{}", normal);
            }
        }
    }
}
