//! Patterns in the path of a route: `*` within a segment, `**` across segments.
use std::fmt;

/// Maximum number of characters and wildcards in a pattern. Each needs one bit of the matcher's `u128` state, and one more bit marks a
/// complete match.
const MAX_STEPS: usize = u128::BITS as usize - 1;

/// A compiled wildcard pattern for the part of a route's path after its literal prefix.
///
/// Matching uses the shift-and algorithm, so it takes one step per byte of the path.
#[derive(Clone, PartialEq, Eq)]
pub struct PathPattern {
    /// The pattern's text, starting at the last slash of the literal prefix.
    text: String,
    /// For each byte value, a bit mask of the pattern positions that match this byte literally.
    literals: Box<[u128; 256]>,
    stars: u128,
    double_stars: u128,
    /// A bit mask of the positions where `**` is a whole segment. Such a wildcard may match zero segments, which skips the following slash.
    optional_segments: u128,
    accept_mask: u128,
}

impl PathPattern {
    /// Splits a route's `path` setting into its literal prefix and an optional wildcard pattern for the rest.
    ///
    /// # Errors
    /// Returns a user-facing message if the pattern is invalid.
    pub fn split(text: &str) -> Result<(String, Option<Self>), String> {
        let Some(star_offset) = text.find('*') else { return Ok((text.to_owned(), None)) };
        let (prefix, mut rest) = match text[..star_offset].rfind('/') {
            Some(slash) if text.starts_with('/') => (&text[..=slash], text[slash..].to_owned()),
            _ if text.contains('/') => {
                return Err(format!(
                    "a pattern without a slash at its start fits only the last segment; write \"/**/{text}\""
                ));
            }
            _ => ("", format!("/**/{text}")),
        };
        if rest.contains("***") {
            return Err(
                "three stars mean nothing; write * within a segment, or ** across segments".into(),
            );
        }
        if rest.contains(['%', ';', '\\']) {
            return Err(
                "origins read %, ; and \\ in different ways, so a segment with a wildcard and later ones cannot hold them; write * in their place".into(),
            );
        }
        while rest.contains("/**/**/") {
            rest = rest.replace("/**/**/", "/**/");
        }
        let pattern = if rest == "/**" { None } else { Some(Self::new(rest)?) };
        Ok((prefix.to_owned(), pattern))
    }

    /// Builds a pattern that matches `parts` in order, with any text between them.
    pub(super) fn from_parts(parts: &[&str]) -> Result<Self, String> {
        let mut text = format!("/{}", parts.join("**"));
        while text.contains("***") || text.contains("/**/**/") {
            text = text.replace("***", "**").replace("/**/**/", "/**/");
        }
        Self::new(text)
    }

    /// The pattern's text, starting at the last slash of the literal prefix.
    pub(super) fn as_str(&self) -> &str {
        &self.text
    }

    fn new(text: String) -> Result<Self, String> {
        let mut literals = Box::new([0; 256]);
        let mut stars = 0;
        let mut double_stars = 0;
        let mut optional_segments = 0;
        let bytes = text.as_bytes();
        let mut offset = 0;
        let mut steps = 0;
        while let Some(&byte) = bytes.get(offset) {
            if steps == MAX_STEPS {
                return Err(format!(
                    "the pattern has more than {MAX_STEPS} characters; shorten it"
                ));
            }
            let state = 1_u128 << steps;
            if bytes[offset..].starts_with(b"**") {
                double_stars |= state;
                if bytes[..offset].ends_with(b"/") && bytes.get(offset + 2) == Some(&b'/') {
                    optional_segments |= state;
                }
                offset += 1;
            } else if byte == b'*' {
                stars |= state;
            } else {
                literals[usize::from(byte)] |= state;
            }
            offset += 1;
            steps += 1;
        }
        Ok(Self { text, literals, stars, double_stars, optional_segments, accept_mask: 1 << steps })
    }

    /// Whether the pattern matches `rest`, the part of a path after the literal prefix and its final slash.
    pub fn fits(&self, rest: &[u8]) -> bool {
        let step = |states: u128, byte: &u8| {
            let entered_states = (states & self.literals[usize::from(*byte)]) << 1;
            let looping_states = if *byte == b'/' { 0 } else { self.stars } | self.double_stars;
            let states = entered_states
                | ((entered_states & self.optional_segments) << 2)
                | (states & looping_states);
            states | ((states & (self.stars | self.double_stars)) << 1)
        };
        b"/".iter().chain(rest).fold(1, step) & self.accept_mask != 0
    }

    /// Whether this pattern is certain to match every path that `other` matches. `is_deeper` means that the literal prefix of `other` is a
    /// subfolder of this pattern's prefix.
    pub(super) fn covers(&self, other: &Self, is_deeper: bool) -> bool {
        match self.text.strip_prefix("/**").filter(|suffix| suffix.starts_with('/')) {
            Some(suffix) => other.text.ends_with(suffix),
            None => !is_deeper && self.text == other.text,
        }
    }
}

impl fmt::Debug for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::{RouteSettings, Routes};

    fn route(text: &str) -> RouteSettings {
        let mut route = RouteSettings::new(vec!["http://origin".parse().expect("an origin")]);
        (route.path, route.pattern) = PathPattern::split(text).expect("a pattern");
        route
    }

    #[test]
    fn one_star_stays_in_its_segment() {
        for (pattern, prefix, fitting, others) in [
            (
                "*.deb",
                "",
                &["/a.deb", "/a/b/.deb", "/a.deb.deb"][..],
                &["/a.deb/", "/a.debs", "*"][..],
            ),
            ("In*", "", &["/InRelease", "/a/In"], &["/aIn", "/In/a"]),
            ("/dists/**", "/dists/", &["/dists/", "/dists/a/b"], &["/dists", "/a/dists/b"]),
            ("/a/*", "/a/", &["/a/", "/a/b"], &["/a/b/", "/b/a"]),
            ("/a/**/*.deb", "/a/", &["/a/x.deb", "/a/b/c/x.deb"], &["/x.deb", "/a/x.deb/y"]),
            ("/a/**/**/b", "/a/", &["/a/b", "/a/x/y/b"], &["/a/xb", "/a/b/x"]),
            ("/a/v*/b**c", "/a/", &["/a/v1/bc", "/a/v/b/x/c"], &["/a/v/1/bc", "/a/1/bc"]),
        ] {
            let route = route(pattern);
            assert_eq!(route.path, prefix);
            assert!(fitting.iter().all(|path| route.takes("", path)), "{pattern}");
            assert!(!others.iter().any(|path| route.takes("", path)), "{pattern}");
        }
        for bad in ["a/*.deb", "*/a", "/***", "/*%2B", "/*;a", &"/*a".repeat(43)] {
            assert!(PathPattern::split(bad).is_err(), "{bad}");
        }
        assert!(!route(&"/**a".repeat(40)).takes("", &("/a".repeat(30_000) + "b")));
    }

    #[test]
    fn a_path_that_fits_in_only_some_readings_goes_to_no_route() {
        let routes = Routes::new(vec![route("*.deb"), route("")]);
        let is_package = |path| Some(routes.choose("", path).ok()??.settings.pattern.is_some());
        for path in
            ["/a%2Edeb", "/a.de%62", "/a.deb;x", "/Release;.deb", "/a.deb/x/..%2f..%2fb.deb;"]
        {
            assert_eq!(is_package(path), None, "{path}");
        }
        assert_eq!(is_package("/pool/g%2b%2b.deb"), Some(true));
        assert_eq!(is_package("/x.deb/.."), Some(false));
    }

    #[test]
    fn a_pattern_hides_only_routes_that_it_covers() {
        for (earlier, later, expected) in [
            ("*.deb", "", false),
            ("*.deb", "/pool/", false),
            ("*.deb", "*.rpm", false),
            ("*.deb", "/pool/**/*.deb", true),
            ("/pool/**", "/pool/*.deb", true),
            ("/", "*.deb", true),
            ("/*.deb", "/pool/*.deb", false),
            ("/pool/*.deb", "/pool/*.deb", true),
        ] {
            assert_eq!(route(earlier).takes_all_of(&route(later)), expected, "{earlier} {later}");
        }
    }
}
