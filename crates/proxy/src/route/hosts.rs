//! The node's host names, and the host patterns that routes match.
use std::fmt;
use std::str::FromStr;

use http::uri::{Authority, Scheme};

/// A host name without a port, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedHost(String);

impl ServedHost {
    /// Validates and normalizes a host name. Fails if it includes a scheme or port.
    pub fn new(name: &str) -> Result<Self, String> {
        match name.parse::<Authority>() {
            Ok(authority) if authority.as_str() == authority.host() => {
                Ok(Self(name.trim_end_matches('.').to_ascii_lowercase()))
            }
            _ => Err(format!("{name:?} is not a host name; write it without scheme and port")),
        }
    }

    /// Returns the host name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A pattern for the host names that a route matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostPattern {
    /// This host, in lower case and without a port.
    Exact(String),
    /// All hosts whose names end with this text, which begins with a dot.
    Below(String),
}

/// An entry of a route's `allow_hosts` setting, which lists the servers that the route may contact besides its origins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedHost {
    /// The allowed scheme. `None` means the scheme of the route's origin.
    pub(super) scheme: Option<Scheme>,
    pub(super) host: HostPattern,
    /// The allowed port. `None` means the scheme's default port.
    pub(super) port: Option<u16>,
}

impl fmt::Display for AllowedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(scheme) = &self.scheme {
            write!(f, "{scheme}://")?;
        }
        self.host.fmt(f)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) => f.write_str(name),
            Self::Below(suffix) => write!(f, "*{suffix}"),
        }
    }
}

/// Whether `text` contains only characters that are valid in `host:port`. This is stricter than URL syntax, which also allows characters
/// such as `$`.
pub fn has_host_characters(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte))
}

impl HostPattern {
    /// Whether the pattern matches `host`, ignoring case. `host` must have no port and no trailing dot.
    pub fn fits(&self, host: &str) -> bool {
        match self {
            Self::Exact(name) => name.eq_ignore_ascii_case(host),
            Self::Below(suffix) => {
                let host = host.as_bytes();
                let suffix = suffix.as_bytes();
                host.len() > suffix.len()
                    && host[host.len() - suffix.len()..].eq_ignore_ascii_case(suffix)
            }
        }
    }
}

impl FromStr for HostPattern {
    type Err = String;

    /// Reads `example.org` or `*.example.org`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let parse_host = |name: &str| {
            ServedHost::new(name)
                .ok()
                .filter(|host| !host.as_str().is_empty() && has_host_characters(host.as_str()))
        };
        if let Some(host) = parse_host(text) {
            return Ok(Self::Exact(host.as_str().to_owned()));
        }
        if let Some(host) = text.strip_prefix("*.").and_then(parse_host) {
            return Ok(Self::Below(format!(".{}", host.as_str())));
        }
        Err(format!(
            "{text:?} is no host; write a name without scheme and port, such as example.org, or *.example.org for all hosts below it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_exact_or_begin_with_a_star() {
        for (text, expected) in [
            ("Example.org.", HostPattern::Exact("example.org".into())),
            ("[::1]", HostPattern::Exact("[::1]".into())),
            ("*.Example.org", HostPattern::Below(".example.org".into())),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        for bad in [
            "",
            "*",
            "*.",
            ".",
            "*example.org",
            "a.*.org",
            "http://a",
            "a:80",
            "a/b",
            "u@a",
            "a b",
            "*.*.a",
            "$host",
        ] {
            let error = bad.parse::<HostPattern>().expect_err(bad);
            assert!(error.contains("*.example.org"), "{error}");
        }
    }

    #[test]
    fn hosts_are_names_or_addresses_without_a_port() {
        let host = |name| ServedHost::new(name).ok().map(|host| host.as_str().to_owned());
        assert_eq!(host("Cache.Example."), Some("cache.example".into()));
        assert_eq!(host("[::1]"), Some("[::1]".into()));
        for bad in ["", "a:80", "http://a", "u@a", "a/b"] {
            assert_eq!(host(bad), None, "{bad}");
        }
    }
}
