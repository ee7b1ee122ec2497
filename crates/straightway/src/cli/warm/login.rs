//! Credentials for model hubs and image registries. They are formatted as the official clients send them, because the node's cache entries
//! depend on that format.
use std::path::Path;

use http::HeaderValue;

use crate::cli::list_file::read_text;
use crate::config::options::ConfigError;
use crate::config::secret_text::Credentials;
use crate::config::units::trim_space_and_bom;

const HUB_VARIABLE: &str = "HF_TOKEN";
const REGISTRY_VARIABLE: &str = "STRAIGHTWAY_LOGIN";

/// Returns the `Authorization` header for downloading models from a hub, if the user has a token.
pub(super) fn for_hub() -> Result<Option<HeaderValue>, ConfigError> {
    let Some(text) = variable(HUB_VARIABLE) else { return Ok(None) };
    header(HUB_VARIABLE, &parse_credentials(HUB_VARIABLE, &text)?.to_header()).map(Some)
}

/// Returns the `Authorization` header for pulling images from a registry, if the user has credentials.
pub(super) fn for_registry(file: Option<&Path>) -> Result<Option<HeaderValue>, ConfigError> {
    let (key, text) = match (file, variable(REGISTRY_VARIABLE)) {
        (Some(file), _) => {
            let key = "--login-file";
            (key, read_text(file).map_err(|message| ConfigError::Value { key, message })?)
        }
        (None, Some(text)) => (REGISTRY_VARIABLE, text),
        (None, None) => return Ok(None),
    };
    let login = parse_credentials(key, &text)?;
    if let Credentials::Token(_) = login {
        return Err(ConfigError::Value { key, message: "write USER:PASSWORD on one line".into() });
    }
    header(key, &login.to_header()).map(Some)
}

fn parse_credentials<'a>(key: &'static str, text: &'a str) -> Result<Credentials<'a>, ConfigError> {
    Credentials::parse(text)
        .map_err(|reason| ConfigError::Value { key, message: format!("it {reason}") })
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?;
    Some(trim_space_and_bom(&value.to_string_lossy()).to_owned()).filter(|value| !value.is_empty())
}

fn header(key: &'static str, text: &str) -> Result<HeaderValue, ConfigError> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| ConfigError::Value {
        key,
        message: "holds a line break or another control character; take it out".into(),
    })?;
    value.set_sensitive(true);
    Ok(value)
}
