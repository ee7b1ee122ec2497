//! Parses an origin address: a URL, a host with a port, or a folder.
use std::net::IpAddr;
use std::str::FromStr;

use http::uri::{Authority, PathAndQuery, Scheme};
use percent_encoding::percent_decode_str;

use super::hosts::has_host_characters;
use super::settings::OriginAddress;

impl OriginAddress {
    /// The name under which the requests to this origin are counted: scheme, host and port, or the folder.
    #[doc(hidden)]
    pub fn name_in_statistics(&self) -> String {
        match self {
            Self::Server { scheme, authority, .. } => {
                let default_port = if scheme.as_str() == "https" { 443 } else { 80 };
                format!(
                    "{scheme}://{}:{}",
                    authority.host(),
                    authority.port_u16().unwrap_or(default_port)
                )
            }
            Self::Folder(folder) => folder.to_string_lossy().into_owned(),
        }
    }
}

impl FromStr for OriginAddress {
    type Err = String;

    /// Reads `http://127.0.0.1:3000`, `127.0.0.1:3000`, `https://host/path/`, `./files` or `/srv/files`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Err(
                "is empty; write a URL such as http://127.0.0.1:3000, or a folder such as ./files"
                    .into(),
            );
        }
        if text.starts_with('/')
            || text.split('/').next().is_some_and(|first| matches!(first, "." | ".."))
        {
            return parse_folder(text);
        }
        if text.starts_with('~') {
            return Err(format!(
                "{text:?} begins with ~, which only a shell replaces; write the whole path of the folder"
            ));
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return parse_without_scheme(text);
        };
        match scheme.to_ascii_lowercase().as_str() {
            "http" => parse_server(Scheme::HTTP, rest),
            "https" => parse_server(Scheme::HTTPS, rest),
            "file" => match percent_decode_str(rest).decode_utf8() {
                Ok(path) if path.starts_with('/') => parse_folder(&path),
                _ => Err(format!(
                    "{text:?} is no folder of this machine; write file:///srv/files or /srv/files"
                )),
            },
            _ => Err(format!(
                "{scheme}:// cannot be fetched from; write http://, https:// or a folder"
            )),
        }
    }
}

/// Parses a folder origin. The path is made absolute, because it becomes part of the cache keys.
fn parse_folder(text: &str) -> Result<OriginAddress, String> {
    std::path::absolute(text)
        .map(OriginAddress::Folder)
        .map_err(|error| format!("the folder {text:?} has no absolute path: {error}"))
}

fn parse_without_scheme(text: &str) -> Result<OriginAddress, String> {
    let authority = text.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| is_number(port));
    let is_ip_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if has_port || is_ip_address || host.eq_ignore_ascii_case("localhost") {
        return parse_server(Scheme::HTTP, text);
    }
    let text = &text[authority.len() - host.len()..];
    Err(format!(
        "{text:?} may be a server or a folder; write https://{text}, http://{text} or ./{text}"
    ))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses the part of an origin URL after `scheme://`. Error messages never include a password.
fn parse_server(scheme: Scheme, rest: &str) -> Result<OriginAddress, String> {
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if authority.contains('@') {
        return Err("the URL holds a user name or password; leave it out, and set the Authorization header of a \
                    [[route]] in straightway.toml instead"
            .into());
    }
    if path.contains('#') {
        return Err(format!(
            "{scheme}://{rest} has a fragment (#), which no server is sent; leave it out"
        ));
    }
    if path.contains('?') {
        return Err(format!(
            "{scheme}://{rest} has a query (?), but the query is the client's; leave it out"
        ));
    }
    Ok(OriginAddress::Server {
        authority: normalize_authority(&scheme, authority)?,
        path: (!path.is_empty()).then(|| checked_path(path)).transpose()?,
        scheme,
    })
}

/// Parses and normalizes `host[:port]`: lowercases the host and drops the scheme's default port.
fn normalize_authority(scheme: &Scheme, text: &str) -> Result<Authority, String> {
    let invalid_host = || {
        format!(
            "{text:?} is no host; write a name or address, and a port if need be, such as files.example:8080"
        )
    };
    let authority: Authority = text.parse().map_err(|_| invalid_host())?;
    let host = authority.host().to_ascii_lowercase();
    let port = match &authority.as_str()[host.len()..] {
        "" => None,
        port => {
            Some(port[1..].parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(invalid_host)?)
        }
    };
    let default_port = if *scheme == Scheme::HTTPS { 443 } else { 80 };
    let normalized = match port {
        Some(port) if port != default_port => format!("{host}:{port}"),
        _ => host.clone(),
    };
    normalized
        .parse()
        .ok()
        .filter(|_| !host.is_empty() && has_host_characters(&host))
        .ok_or_else(invalid_host)
}

fn checked_path(path: &str) -> Result<String, String> {
    if path.parse::<PathAndQuery>().is_err() || !path.is_ascii() {
        return Err(format!(
            "the path {path:?} holds characters that no URL has; percent-encode them, a space as %20"
        ));
    }
    let is_dot_segment = |segment: &str| {
        let segment = percent_decode_str(segment).decode_utf8_lossy();
        segment == "." || segment == ".."
    };
    if path.split('/').any(is_dot_segment) {
        return Err(format!(
            "the path {path:?} holds . or .. as a folder; write the path that it leads to"
        ));
    }
    Ok(path.to_owned())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn servers_are_read_as_people_write_them() {
        for (text, expected) in [
            ("http://127.0.0.1:3000", "http 127.0.0.1:3000 -"),
            (" 127.0.0.1:3000 ", "http 127.0.0.1:3000 -"),
            ("localhost:3000", "http localhost:3000 -"),
            ("localhost", "http localhost -"),
            ("[::1]:3000/a/", "http [::1]:3000 /a/"),
            ("[::1]", "http [::1] -"),
            ("https://host/", "https host /"),
            ("HTTPS://Host.Example:443/Pool", "https host.example /Pool"),
            ("https://host:80", "https host:80 -"),
            ("http://host:0080", "http host -"),
            ("backend:8080", "http backend:8080 -"),
        ] {
            let address =
                text.parse::<OriginAddress>().unwrap_or_else(|error| panic!("{text}: {error}"));
            let OriginAddress::Server { scheme, authority, path } = address else {
                panic!("{text}: a folder")
            };
            assert_eq!(
                format!("{scheme} {authority} {}", path.as_deref().unwrap_or("-")),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn folders_are_kept_by_their_absolute_path() {
        let here = std::env::current_dir().expect("a folder");
        for (text, expected) in [
            ("/srv/files", PathBuf::from("/srv/files")),
            ("/srv/files/", PathBuf::from("/srv/files")),
            ("file:///srv/my%20files", PathBuf::from("/srv/my files")),
            ("./files", here.join("files")),
            (".", here.clone()),
        ] {
            let address = text.parse::<OriginAddress>();
            let Ok(OriginAddress::Folder(path)) = address else { panic!("{text}: {address:?}") };
            assert_eq!(path, expected, "{text}");
        }
    }

    #[test]
    fn an_invalid_origin_is_refused_with_a_reason() {
        for (text, words) in [
            ("", "is empty"),
            ("http://user:secret@host/", "user name or password"),
            ("user:secret@host:80", "user name or password"),
            ("http://host/?a=b", "query"),
            ("http://host?a=b", "query"),
            ("http://host/#top", "fragment"),
            ("http://", "no host"),
            ("http://:80", "no host"),
            ("http://host:99999", "no host"),
            ("http://host:0", "no host"),
            ("http://host:", "no host"),
            ("http://a b", "no host"),
            ("http://$upstream", "no host"),
            ("http://host/a b", "%20"),
            ("http://host/a/../b", "leads to"),
            ("http://host/a/%2E%2e", "leads to"),
            ("ftp://host", "ftp://"),
            ("file://srv/files", "file:///"),
            ("files", "./files"),
            ("example.org/pool", "https://example.org/pool"),
            ("~/files", "whole path"),
        ] {
            let error = text.parse::<OriginAddress>().expect_err(text);
            assert!(error.contains(words) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
