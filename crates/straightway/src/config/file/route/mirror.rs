//! Validates the settings of a mirror route.
use straightway_mirrors::{PlainFiles, SigningKey, XET_THRESHOLD_BYTES};
use toml::de::DeTable;

use super::{Value, parse_into};
use crate::config::file::findings::ConfigFindings;
use crate::config::pem;
use crate::config::settings::{HostHeader, RouteSettings};
use crate::config::units::size;
use crate::config::values::parse_path;

/// Configuration keys that a mirror route cannot set, because its preset (the built-in rules for a service such as npm) determines that
/// behaviour.
const DECIDED_BY_PRESET: &[&str] = &[
    "cache",
    "query",
    "ignore_query",
    "keep_set_cookie",
    "match_language",
    "follow_redirects",
    "immutable",
    "unkeyed_query",
];

/// Reports configuration keys that do not apply to a mirror route, and normalizes the route's path.
pub(super) fn check(
    route: &mut RouteSettings,
    table: &DeTable<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    let Some(preset_info) = route.mirror.as_ref().map(|mirror| mirror.preset.about()) else {
        return;
    };
    if !route.path.ends_with('/') {
        route.path.push('/');
    }
    for (key, value) in table {
        let name: &str = key.get_ref();
        if DECIDED_BY_PRESET.contains(&name) {
            findings.add_error(
                &key.span(),
                format!("the preset of a mirror decides on {name}; leave it out"),
            );
        } else if name == "path" && value.get_ref().as_str().is_some_and(|path| path.contains('*'))
        {
            findings.add_error(
                &value.span(),
                "the path of a mirror is a prefix; write it without a star",
            );
        } else if name == "path" && preset_info.has_fixed_path && route.path != preset_info.path {
            let message = format!(
                "clients ask a {} mirror only at {}; leave the path out, and tell several of them apart by host",
                preset_info.name, preset_info.path
            );
            findings.add_error(&value.span(), message);
        } else if name == "host_header" && route.host_header == HostHeader::Client {
            findings.add_error(&value.span(), "a mirror asks its origin under one name for all clients; write that name, or leave it out");
        }
    }
}

/// Parses `xet_from`, the file size threshold for using Hugging Face's Xet transfer protocol. Rejects values above [`XET_THRESHOLD_BYTES`].
pub(super) fn parse_xet_from(text: &str) -> Result<Option<u64>, String> {
    match size(text)? {
        len @ ..=XET_THRESHOLD_BYTES => Ok(Some(len)),
        _ => Err(format!(
            "the hub's client refuses files above {XET_THRESHOLD_BYTES} bytes without Xet; write at most that"
        )),
    }
}

/// Reads the key that `signing_key_file` names.
pub(super) fn read_signing_key(
    route: &mut RouteSettings,
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    const ADVICE: &str = "make one with `openssl genpkey -algorithm ed25519 -out FILE`";
    let mirror = route
        .mirror
        .as_mut()
        .filter(|mirror| mirror.preset.family().plain_files().is_some_and(PlainFiles::can_sign));
    let Some(mirror) = mirror else {
        return findings
            .add_error(&value.span(), "signing_key_file needs mirror = \"apt\"; leave it out");
    };
    parse_into(&mut mirror.signing_key, value, findings, |file| {
        let key = pem::read_private_key(&parse_path(file))
            .map_err(|error| format!("{file} cannot be used as a key: {error}; {ADVICE}"))?;
        let key = SigningKey::from_pkcs8(key.secret_der());
        key.map(Some).ok_or_else(|| format!("{file} holds no Ed25519 key; {ADVICE}"))
    });
}
