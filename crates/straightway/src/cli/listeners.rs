//! Which node a command talks to, and with which token.
use std::path::PathBuf;

use http::{HeaderMap, Method};
use tokio::net::TcpStream;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::typed_path::clean_path;
use crate::client::{Client, ClientError, address_of, admin_url_of, authority_of, is_https};
use crate::config::options::{ConfigError, read_token};
use crate::config::settings::Secret;

/// The default address of a node's admin listener.
const DEFAULT_ADMIN: &str = "127.0.0.1:8081";
const TOKEN_VARIABLE: &str = "STRAIGHTWAY_TOKEN_FILE";
const ADMIN_ADVICE: &str = "other machines reach the admin API only if the node has a setting such as admin_tls = \":8444\", with a \
                            certificate and a token; name that listener with --admin-url https://HOST:8444";
const DATA_ADVICE: &str = "this command also needs the node's data listener; name it with --url";

/// Creates a data listener client for a command that modifies objects.
pub(super) fn data_client(
    global: &GlobalOptions,
    token_file: Option<&PathBuf>,
) -> Result<Client, CommandFailure> {
    let token = token_file.map(|path| read_token(path)).transpose()?;
    Ok(build_client(global, &global.url, token)?.with_connect_advice(data_advice(global)))
}

/// Creates a data listener client for a read-only command.
pub(super) fn data_read_client(
    global: &GlobalOptions,
    token_file: Option<&PathBuf>,
) -> Result<Client, CommandFailure> {
    let token = load_read_token(token_file)?;
    let client = build_client(global, &global.url, token)?;
    Ok(client.with_connect_advice(data_advice(global)).keep_token_back())
}

/// Creates an admin listener client for a command that makes changes.
pub(super) async fn admin_client(
    global: &GlobalOptions,
    token_file: Option<&PathBuf>,
) -> Result<Client, CommandFailure> {
    let token = token_file.map(|path| read_token(path)).transpose()?;
    Box::pin(build_admin_client(global, token)).await
}

/// Creates an admin listener client for a read-only command.
pub(super) async fn admin_read_client(
    global: &GlobalOptions,
    token_file: Option<&PathBuf>,
) -> Result<Client, CommandFailure> {
    let token = load_read_token(token_file)?;
    Ok(Box::pin(build_admin_client(global, token)).await?.keep_token_back())
}

/// Creates a client for the admin listener. If that may be the one of `admin_tls` although its URL has no `https`, a request without the
/// token finds out first, so that the token does not travel in plain text to a listener with TLS.
async fn build_admin_client(
    global: &GlobalOptions,
    token: Option<Secret>,
) -> Result<Client, CommandFailure> {
    let mut url = admin_url(global, DEFAULT_ADMIN).await;
    let is_derived_from_https = global.admin_url.is_none() && is_https(&global.url);
    let is_configured = matches!(&global.local, Some(Ok(node)) if node.listens_at(&url));
    if is_configured || is_on_loopback(&url) && !is_derived_from_https && !is_https(&url) {
        return build_client(global, &url, token);
    }
    if !is_https(&url) {
        let has_scheme = global.admin_url.as_ref().is_some_and(|url| url.contains("://"));
        let https_url = format!("https://{}", authority_of(&url).unwrap_or_default());
        let probe = Client::new(&url, None, None)?.with_connect_advice(Some(ADMIN_ADVICE));
        match probe.send(Method::GET, "/health/live", HeaderMap::new(), None).await {
            Err(ClientError::Broken { .. }) if has_scheme => {
                let reason =
                    format!("{url} does not answer plain HTTP; try --admin-url {https_url}");
                return Err(CommandFailure::Error(reason.into()));
            }
            Err(ClientError::Broken { .. }) => url = https_url,
            // The listener that comes up meanwhile may be one with TLS.
            Err(ClientError::Connect { .. }) if is_derived_from_https => url = https_url,
            Ok(_) if is_derived_from_https && token.is_some() && !is_on_loopback(&url) => {
                if !global.quiet {
                    eprintln!(
                        "warning: {url} has no TLS, so the network can read the token; set admin_tls at the node"
                    );
                }
            }
            Ok(_) | Err(ClientError::Connect { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(build_client(global, &url, token)?.with_connect_advice(Some(ADMIN_ADVICE)))
}

/// Advice for a user who has named only the admin listener of another machine.
fn data_advice(global: &GlobalOptions) -> Option<&'static str> {
    let has_tls_admin = global.admin_url.as_deref().is_some_and(is_https);
    (has_tls_admin && !is_https(&global.url) && is_on_loopback(&global.url)).then_some(DATA_ADVICE)
}

fn is_on_loopback(url: &str) -> bool {
    address_of(url)
        .is_some_and(|address| address.ip().is_loopback() || address.ip().is_unspecified())
}

/// Creates a client for `url`. If `token` is `None` and `url` points to the node in the local configuration file, uses that file's token.
pub(super) fn build_client(
    global: &GlobalOptions,
    url: &str,
    mut token: Option<Secret>,
) -> Result<Client, CommandFailure> {
    let ca_file = global.ca_file.as_deref();
    let node = match &global.local {
        Some(Ok(node)) if node.listens_at(url) => node,
        Some(Err(reason)) => {
            return Ok(Client::new(url, token, ca_file)?.with_note(Some(reason.as_str())));
        }
        _ => return Ok(Client::new(url, token, ca_file)?),
    };
    let mut note = format!("the address is that of {}", node.label);
    if let Some(file) = node.token_file.as_ref().filter(|_| token.is_none()) {
        // An unreadable token file is not an error yet, because many commands need no token. Mention it in the note for later errors.
        let token_result = node.load_token(file);
        note = match &token_result {
            Ok(_) => format!("{note}, and the token that of {}", file.display()),
            Err(reason) => format!("{note}, but {reason}"),
        };
        token = token_result.ok();
    }
    if let Some(file) = node.certificate.as_ref().filter(|_| url.starts_with("https:")) {
        let file = file.display();
        note = if ca_file.is_some() {
            format!("{note}; without --ca-file, the command trusts {file} under any name")
        } else {
            format!("{note}; if {file} is new, run straightway reload")
        };
    }
    // Pin the node's configured certificate. It may list only the public host name, so normal verification would fail for the listener's IP
    // address.
    let certificate = node.certificate.as_ref().filter(|_| ca_file.is_none());
    let client =
        match certificate.map(|file| Client::with_pinned_certificate(url, token.clone(), file)) {
            Some(Ok(client)) => client,
            _ => Client::new(url, token, ca_file)?,
        };
    Ok(client.with_note(Some(note.as_str())))
}

/// Loads the token for a read-only command. Such commands rarely need a token, so an unreadable `token_file` is ignored if its path came
/// from the environment.
fn load_read_token(token_file: Option<&PathBuf>) -> Result<Option<Secret>, ConfigError> {
    let Some(path) = token_file else { return Ok(None) };
    let is_from_env =
        std::env::var_os(TOKEN_VARIABLE).is_some_and(|file| clean_path(file.into()) == *path);
    match read_token(path) {
        Err(_) if is_from_env => Ok(None),
        token => token.map(Some),
    }
}

/// Returns the admin URL that the user gave, or else derives it from the data listener's URL by adding 1 to the port.
///
/// If the derived address is on loopback and refuses connections, but the `default_address` address accepts them, returns the URL of
/// `default_address`. This finds a node that was started with `--listen` but without `--admin`.
async fn admin_url(global: &GlobalOptions, default_address: &str) -> String {
    if let Some(url) = &global.admin_url {
        return url.clone();
    }
    let default_url = format!("http://{default_address}");
    let Some(derived_url) = admin_url_of(&global.url) else { return default_url };
    let address = derived_url.trim_start_matches("http://");
    let is_loopback =
        ["127.0.0.1:", "localhost:", "[::1]:"].iter().any(|host| address.starts_with(host));
    let use_default = is_loopback
        && address != default_address
        && TcpStream::connect(address).await.is_err()
        && TcpStream::connect(default_address).await.is_ok();
    if use_default { default_url } else { derived_url }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn the_admin_listener_is_beside_the_data_listener_or_where_it_is_by_default() {
        let default = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let default = default.local_addr().expect("an address").to_string();
        // A port that is taken and does not answer.
        let silent = TcpSocket::new_v4().expect("a socket");
        silent.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let next = silent.local_addr().expect("an address").port();
        let mut global = GlobalOptions {
            url: format!("http://127.0.0.1:{}", next - 1),
            admin_url: None,
            ca_file: None,
            json: false,
            quiet: false,
            local: None,
        };
        assert_eq!(admin_url(&global, &default).await, format!("http://{default}"));
        let silent = silent.listen(1).expect("it listens");
        assert_eq!(admin_url(&global, &default).await, format!("http://127.0.0.1:{next}"));
        drop(silent);
        global.admin_url = Some("http://node".into());
        assert_eq!(admin_url(&global, &default).await, "http://node");
    }
}
