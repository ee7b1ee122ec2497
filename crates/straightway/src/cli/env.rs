//! `env`: prints the settings of all clients as a script for a POSIX shell.
mod login_file;

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners::build_client;
use super::local_node::LocalNode;
use super::output::{escape_controls, print_json, print_line};
use super::typed_path::path_parser;
use crate::certificate::is_self_issued;
use crate::client::{Client, ClientError};
use crate::client_script::Script;
use crate::config::options::ConfigError;
use crate::config::secret_text::node_token;
use crate::config::settings::Secret;
use crate::config::{pem, token_file};
use crate::http::command::{COMMAND_HEADER, COMMAND_MIRRORS};
use crate::mirror_list::ReadableMirrors;

const MAX_ANSWER_BYTES: usize = 1 << 20;

/// Arguments of `env`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  eval \"$(straightway env)\"
  eval \"$(straightway env --url https://cache.example:8443 --token-file team.token --ca-file ca.pem)\"")]
pub(super) struct EnvArgs {
    /// File with the token for the clients, which is printed if a mirror needs it [default: the read token of ./straightway.toml]
    // `STRAIGHTWAY_TOKEN_FILE` is not read, because it usually names an admin token.
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

impl EnvArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let mut global = global.clone();
        // Clients must not get the admin token that other commands take from the settings.
        if let Some(Ok(node)) = &mut global.local {
            node.token_file = None;
        }
        let local_node = global.local.as_ref().and_then(|node| node.as_ref().ok());
        let local_node = local_node.filter(|node| node.listens_at(&global.url));
        let tokens = match &self.token_file {
            Some(file) => read_tokens(file)?,
            None => local_node.and_then(local_read_tokens).unwrap_or_default(),
        };
        let (answer, token) = ask_with_newest_token(&global, tokens).await?;
        let certificate = local_node.and_then(self_issued_certificate);
        let ca_file = global.ca_file.as_deref().or(certificate).map(absolute_text).transpose()?;
        let mut script = Script::new(&answer.mirrors, token.as_ref(), ca_file.as_deref());
        let warn = |warning: &str| {
            if !global.quiet {
                eprintln!("warning: {}", escape_controls(warning));
            }
        };
        if !answer.is_complete {
            warn("some mirrors are left out; give a token that may read them with --token-file");
        }
        for login in script.take_login_files() {
            match login_file::save(&login) {
                Ok(file) => script.set(login.path_variable, absolute_text(&file)?),
                Err(error) => warn(&format!("{} get no login: {error}", login.clients)),
            }
        }
        if global.json {
            print_json(&script)?;
        } else {
            print_line(&script.lines().join("\n"))?;
        }
        Ok(())
    }
}

/// Reads all tokens of a file, oldest first.
fn read_tokens(file: &Path) -> Result<Vec<Secret>, ConfigError> {
    let text = token_file::read(file)
        .map_err(|message| ConfigError::Value { key: "token_file", message })?;
    Ok(token_file::tokens(&text).map(|line| Secret::new(node_token(line))).collect())
}

/// Returns `None` if the settings have no usable read token. That is no error, because the mirrors may need none.
fn local_read_tokens(node: &LocalNode) -> Option<Vec<Secret>> {
    read_tokens(&node.trusted_token_path(node.read_token_file.as_ref()?).ok()?).ok()
}

/// Returns the node's certificate if it is its own authority. Clients cannot use any other one as the root of their trust.
fn self_issued_certificate(node: &LocalNode) -> Option<&Path> {
    let file = node.certificate.as_deref()?;
    is_self_issued(pem::read_certificates(file).ok()?.first()?).then_some(file)
}

fn absolute_text(file: &Path) -> io::Result<String> {
    std::path::absolute(file)?.into_os_string().into_string().map_err(|path| {
        io::Error::other(format!("the path {} is not UTF-8; move the file", path.display()))
    })
}

/// Asks for the mirrors with the last of `tokens` that the node knows, and returns that token too. During a rotation, the first token is
/// about to be withdrawn, and the last one is valid only after a reload.
async fn ask_with_newest_token(
    global: &GlobalOptions,
    mut tokens: Vec<Secret>,
) -> Result<(ReadableMirrors, Option<Secret>), CommandFailure> {
    loop {
        let token = tokens.pop();
        match ask(&build_client(global, &global.url, token.clone())?).await {
            Err(ClientError::Refused { status: StatusCode::UNAUTHORIZED, .. })
                if !tokens.is_empty() => {}
            answer => return Ok((answer?, token)),
        }
    }
}

async fn ask(client: &Client) -> Result<ReadableMirrors, ClientError> {
    let mut headers = HeaderMap::new();
    headers.insert(COMMAND_HEADER, HeaderValue::from_static(COMMAND_MIRRORS));
    let reply = client.expect_success(Method::OPTIONS, "/", "/", headers, None).await?;
    let invalid = |reason| ClientError::Answer { reason };
    let answer: ReadableMirrors = serde_json::from_str(&reply.text(MAX_ANSWER_BYTES).await)
        .map_err(|_| invalid("it has no list of mirrors, so the node may be too old for env"))?;
    let uses_tls = client.url_of("/").is_some_and(|url| url.scheme_str() == Some("https"));
    for mirror in &answer.mirrors {
        let is_plain = mirror.url.starts_with("http://");
        if !(is_plain || mirror.url.starts_with("https://"))
            || !mirror.url.bytes().all(|byte| byte.is_ascii_graphic())
        {
            return Err(invalid("the URL of a mirror is malformed"));
        }
        if is_plain && uses_tls && mirror.needs_token {
            return Err(invalid(
                "it would have clients send the token without TLS, so a node behind a proxy needs public_url",
            ));
        }
    }
    Ok(answer)
}
