//! Loads an S3 access key from environment variables, a web identity or an AWS profile, for routes without a credentials file.
//!
//! The signing library's default credential chain is not used, because it also queries instance and container metadata endpoints, and runs
//! programs.
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, EnvCredentialProvider,
    ProfileCredentialProvider,
};
use reqsign_core::{Context, Error, FileRead, HttpSend, ProvideCredential as _, StaticEnv};
use tokio::io::AsyncReadExt as _;

use super::flaws::access_key_error;
use crate::encoding;

/// Maximum number of bytes read from an AWS profile file or token file.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Maximum number of characters logged from a credential source's error message.
const MAX_MESSAGE_CHARS: usize = 300;

/// Loads an access key from the first configured AWS credential source. The error is a message for the log. `sts` is the HTTP client for
/// web identity requests.
pub(crate) async fn load_key_from_environment(
    region: String,
    sts: impl HttpSend,
) -> Result<Credential, String> {
    let key = load_from_first_source(region, sts).await?;
    // Do not require a session token here, because a route may send one in its `request_headers`.
    let flaw = access_key_error(&key.access_key_id, &key.secret_access_key, true);
    flaw.map_or(Ok(key), |flaw| Err(format!("it {flaw}")))
}

async fn load_from_first_source(region: String, sts: impl HttpSend) -> Result<Credential, String> {
    let context = Context::new()
        .with_env(read_aws_variables())
        .with_file_read(CredentialFileReader)
        .with_http_send(sts);
    let env_var_or = |name, fallback| context.env_var(name).unwrap_or(fallback);
    let web_identity = AssumeRoleWithWebIdentityCredentialProvider::new()
        .with_regional_sts_endpoint()
        .with_region(env_var_or("AWS_REGION", region))
        .with_role_session_name(env_var_or("AWS_ROLE_SESSION_NAME", "straightway".to_owned()));
    // Stop at the first credential source that fails. The next source could supply the key of a different account.
    let both_or_neither = |first: &str, other: &str| {
        let is_consistent = context.env_var(first).is_some() == context.env_var(other).is_some();
        if is_consistent {
            Ok(())
        } else {
            Err(format!("{first} and {other} need each other; set both"))
        }
    };
    both_or_neither("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")?;
    let key = EnvCredentialProvider::new().provide_credential(&context).await;
    if let Some(key) = key.map_err(|error| format_failure("the variables give", &error))? {
        return Ok(key);
    }
    both_or_neither("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE")?;
    let key = web_identity.provide_credential(&context).await;
    if let Some(key) = key.map_err(|error| format_failure("the web identity gives", &error))? {
        return Ok(key);
    }
    let key = ProfileCredentialProvider::new().provide_credential(&context).await;
    key.map_err(|error| format_failure("the profile gives", &error))?.ok_or_else(|| {
        "no key is set up; give the route a credentials_file, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_ROLE_ARN and \
         AWS_WEB_IDENTITY_TOKEN_FILE, or AWS_PROFILE"
            .to_owned()
    })
}

/// Reads the non-empty `AWS_*` environment variables. Replaces the signing library's reader, which panics on invalid UTF-8 and treats an
/// empty variable as set.
fn read_aws_variables() -> StaticEnv {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    // Trim line endings, because an environment file saved on Windows leaves a carriage return in each value.
    let variables =
        variables.map(|(name, value)| (name, value.trim_end_matches(['\r', '\n']).to_owned()));
    let envs =
        variables.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty()).collect();
    StaticEnv { home_dir: std::env::home_dir(), envs }
}

/// Formats the log message `{source_gives} no key: {error}`, where `source_gives` is a phrase such as `the profile gives`. If the error's
/// cause comes from [`CredentialFileReader`] or the HTTP client, that cause is appended. Other causes are omitted, because a parse error could quote a
/// secret.
fn format_failure(source_gives: &str, error: &Error) -> String {
    let mut causes =
        std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<Error>());
    let cause = cause.map_or_default(|cause| format!(": {cause}"));
    let message = format!("{error}{cause}").replace(char::is_control, " ");
    format!("{source_gives} no key: {message:.MAX_MESSAGE_CHARS$}")
}

#[derive(Debug)]
struct CredentialFileReader;

impl FileRead for CredentialFileReader {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        let read_error = |error: std::io::Error| Error::config_invalid(format!("{path}: {error}"));
        let file = tokio::fs::File::open(path).await.map_err(read_error)?;
        let mut bytes = Vec::new();
        file.take(MAX_FILE_BYTES).read_to_end(&mut bytes).await.map_err(read_error)?;
        // Convert the file to UTF-8 without a byte order mark, which is all that the signing library reads. Pass undecodable bytes through
        // for the library to report, because it would treat an error from here as a missing file.
        let decoded = encoding::text(&bytes).map(|text| text.replace("\r\n", "\n").into_bytes());
        Ok(decoded.unwrap_or(bytes))
    }
}
