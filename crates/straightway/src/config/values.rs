//! Parses setting values, such as addresses, booleans, numbers and tokens, from flags, environment variables and files.
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use http::HeaderValue;
use http::uri::Authority;

use super::encoding;
use super::settings::{HostHeader, OriginAddress, RouteSettings, Secret, has_host_characters};
use super::units::{size, trim_space_and_bom};

/// Reads where to listen: `127.0.0.1:8080`, `[::1]:8080`, `localhost:8080`, or `:8080` for all addresses of the machine.
pub(super) fn parse_listener(text: &str) -> Result<SocketAddr, String> {
    let (host, port) = trim_space_and_bom(text).rsplit_once(':').unwrap_or_default();
    match port.parse() {
        // Use `[::]` for all addresses. On a system without IPv6, the listener falls back to all IPv4 addresses.
        Ok(port) if matches!(host, "" | "*") => {
            Ok(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port))
        }
        _ => parse_address(text),
    }
}

/// Reads the address of a machine: `127.0.0.1:8080`, `[::1]:8080` or `localhost:8080`.
pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let text = trim_space_and_bom(text);
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let localhost_parts =
        text.rsplit_once(':').filter(|(host, _)| host.eq_ignore_ascii_case("localhost"));
    if let Some(port) = localhost_parts.and_then(|(_, port)| port.parse().ok()) {
        return Ok(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port));
    }
    let port = if text.parse::<u16>().is_ok() { text } else { "8080" };
    Err(format!(
        "{text:?} is not an address; write IP:PORT, such as 127.0.0.1:{port} or [::1]:{port}"
    ))
}

/// Reads a whole number.
pub(super) fn parse_count(text: &str) -> Result<usize, String> {
    trim_space_and_bom(text)
        .parse()
        .map_err(|_| format!("{text:?} is not a number; write a whole number"))
}

/// Parses `fill_connections`, the maximum number of concurrent origin requests for one response body.
pub(super) fn parse_fill_connections(text: &str) -> Result<usize, String> {
    let is_allowed = |count: &usize| (1..=64).contains(count);
    parse_count(text)
        .ok()
        .filter(is_allowed)
        .ok_or_else(|| format!("{text:?} is not a number from 1 to 64"))
}

/// Parses a size in bytes. Fails if it does not fit in `T`.
pub(super) fn parse_size<T: TryFrom<u64, Error: Display>>(text: &str) -> Result<T, String> {
    T::try_from(size(text)?).map_err(|error| error.to_string())
}

/// Parses a boolean such as `yes` or `false`, ignoring case.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match &*trim_space_and_bom(text).to_ascii_lowercase() {
        "yes" | "true" | "on" | "1" | "y" => Ok(true),
        "no" | "false" | "off" | "0" | "n" => Ok(false),
        _ => Err(format!("{text:?} is neither yes nor no")),
    }
}

/// Looks up `text` in `names`, ignoring case, hyphens and underscores. `description` names the value in the error message.
pub(super) fn parse_choice<T: Copy>(
    text: &str,
    description: &str,
    names: &[(&str, T)],
) -> Result<T, String> {
    let normalize =
        |text: &str| trim_space_and_bom(text).to_ascii_lowercase().replace(['-', '_'], "");
    let input = normalize(text);
    if let Some((_, value)) = names.iter().find(|(name, _)| normalize(name) == input) {
        return Ok(*value);
    }
    let names: Vec<&str> = names.iter().map(|(name, _)| *name).collect();
    let (last, others) = names.split_last().unwrap_or((&"", &[]));
    Err(format!("{text:?} is no {description}; choose {} or {last}", others.join(", ")))
}

/// Parses `text` as a boolean or as one of `names`. A false value such as `no` gives `off_value`, and a true value gives `on_value`. If
/// `on_value` is `None`, a true value is looked up in `names` like any other text.
pub(super) fn parse_choice_or_bool<T: Copy>(
    text: &str,
    description: &str,
    names: &[(&str, T)],
    off_value: T,
    on_value: Option<T>,
) -> Result<T, String> {
    match (parse_bool(text), on_value) {
        (Ok(false), _) => Ok(off_value),
        (Ok(true), Some(on_value)) => Ok(on_value),
        _ => parse_choice(text, description, names),
    }
}

/// Parses the setting for the `Host` header sent to an origin: `origin`, `client` or a host name.
pub(super) fn parse_host_header(text: &str) -> Result<HostHeader, String> {
    let name = match &*text.to_ascii_lowercase() {
        "origin" => return Ok(HostHeader::Origin),
        "client" => return Ok(HostHeader::Client),
        _ => text.parse::<Authority>().ok().filter(|_| has_host_characters(text)),
    };
    name.filter(|name| !name.host().is_empty())
        .and_then(|name| HeaderValue::from_str(name.as_str()).ok())
        .map(HostHeader::Fixed)
        .ok_or_else(|| format!("{text:?} is no host; write \"origin\", \"client\" or a name such as \"files.example\""))
}

/// Parses a path. Strips a trailing carriage return left by Windows line endings, unless a file with that exact name exists.
pub(crate) fn parse_path(text: &str) -> PathBuf {
    let trimmed = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if trimmed == text || Path::new(text).exists() { text.into() } else { trimmed.into() }
}

/// Reads a text file.
pub(super) fn read_text(path: &Path) -> Result<String, String> {
    let name = path.display();
    let bytes = std::fs::read(path).map_err(|error| format!("{name} cannot be read: {error}"))?;
    let text = encoding::text(&bytes).map_err(|fault| format!("{name}:{}: {fault}", fault.line))?;
    Ok(text.into_owned())
}

/// Reads the token in a file: its text without the white space around it.
pub(super) fn load_token(path: &Path) -> Result<Secret, String> {
    let name = path.display();
    match read_text(path)?.trim() {
        "" => Err(format!("{name} is empty; put a token of your choice in it")),
        token if token.chars().any(char::is_control) => {
            Err(format!("{name} holds more than one line; put one token in it"))
        }
        token => Ok(Secret::new(token)),
    }
}

/// Creates the route for the mirror kind `name`, such as `huggingface`. If `origins` is empty, uses that kind's default origin, or a
/// placeholder if the kind has no default.
pub(super) fn mirror_route(
    name: &str,
    origins: Vec<OriginAddress>,
) -> Result<RouteSettings, String> {
    let preset = straightway_mirrors::find_preset(name).ok_or_else(|| {
        let names: Vec<_> =
            straightway_mirrors::PRESETS.iter().map(|preset| preset.about().name).collect();
        format!("{name:?} is no kind of mirror; write one of {}", names.join(", "))
    })?;
    RouteSettings::for_mirror(preset, origins)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let read = |text| parse_listener(text).map(|address| address.to_string());
        for (text, expected) in [
            ("127.0.0.1:80", "127.0.0.1:80"),
            ("[::1]:80", "[::1]:80"),
            ("0.0.0.0:80\r", "0.0.0.0:80"),
            ("LocalHost:80", "127.0.0.1:80"),
            (":80", "[::]:80"),
            ("*:80", "[::]:80"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text:?}");
        }
        for text in ["", ":", "80", "localhost", "127.0.0.1", "::1:80:", "host:80", ":99999"] {
            assert!(read(text).is_err_and(|why| why.contains("IP:PORT")), "{text:?}");
        }
        assert!(read("9000").is_err_and(|why| why.contains("127.0.0.1:9000")));
        assert!(parse_address(":80").is_err(), "nothing can be sent to all addresses");
    }

    #[test]
    fn names_are_found_whatever_their_capitals_and_hyphens() {
        let names = [("io_uring", 1), ("standard", 2), ("auto", 3)];
        for (text, expected) in
            [("io_uring", 1), ("io-uring", 1), ("IO_URING", 1), ("Standard\r", 2), ("auto", 3)]
        {
            assert_eq!(parse_choice(text, "backend", &names), Ok(expected), "{text:?}");
        }
        let refused = parse_choice("magic", "backend", &names);
        assert!(refused.is_err_and(|why| why.ends_with("choose io_uring, standard or auto")));
        for (text, expected) in [("TRUE", true), ("Yes", true), ("OFF", false), ("0\r\n", false)] {
            assert_eq!(parse_bool(text), Ok(expected), "{text:?}");
        }
        assert!(parse_bool("").is_err() && parse_bool("maybe").is_err());
    }

    #[test]
    fn a_carriage_return_is_no_part_of_a_path_unless_it_exists() {
        let dir = tempfile::tempdir().expect("a folder");
        let typed = format!("{}/a.cache\r", dir.path().display());
        assert_eq!(parse_path(&typed), dir.path().join("a.cache"));
        std::fs::write(&typed, "").expect("written");
        assert_eq!(parse_path(&typed), Path::new(&typed));
    }

    #[test]
    fn tokens_are_read_as_editors_and_shells_save_them() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("token");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).expect("written");
            load_token(&file).map(|token| token.expose().to_owned())
        };
        let windows: Vec<u8> =
            "\u{feff}s3cret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [b"s3cret", &b"\xef\xbb\xbfs3cret\r\n"[..], &windows] {
            assert_eq!(read(bytes).expect("a token"), "s3cret");
        }
        for (bytes, words) in
            [(&b"a\xff"[..], "token:1: "), (b"a\nb\n", "more than one line"), (b"\r\n", "is empty")]
        {
            let refused = read(bytes).expect_err("refused");
            assert!(refused.contains(words), "{refused}");
        }
    }
}
