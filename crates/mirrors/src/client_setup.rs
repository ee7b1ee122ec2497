//! [`ClientSetup`]: the settings that make the clients of one kind of service use a mirror.
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All characters except the unreserved ones of RFC 3986.
const PASSWORD_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The settings of a mirror's clients. In `address` and `login`, the first setting is for the usual clients, and is the one to show where
/// there is room for only one line.
#[derive(Debug)]
pub struct ClientSetup {
    /// The settings that point clients at the mirror.
    pub address: Vec<ClientSetting>,
    /// The further settings for a mirror that needs a token. A variable here replaces one of the same name in `address`.
    pub login: Vec<ClientSetting>,
    /// The variables in which these clients look for a file of trusted certificates.
    pub ca_variables: &'static [&'static str],
}

/// One setting of a client.
#[derive(Debug)]
pub enum ClientSetting {
    /// Environment variables with their values, which are not quoted.
    Variables(Vec<(&'static str, String)>),
    /// A login that clients read only from a file.
    File(LoginFile),
    /// An instruction for a client that no variable can configure. It never contains the token.
    Manual(String),
}

/// A file with one line, `KEY=TOKEN`.
#[derive(Debug)]
pub struct LoginFile {
    /// The key whose value is the token. It contains the mirror's URL, so it is not valid as the name of a shell variable.
    pub key: String,
    /// The file's extension. After a dot, it is also the usual name of such a file.
    pub extension: &'static str,
    /// The variable that names the file.
    pub path_variable: &'static str,
    /// The variable from which the file takes the token.
    pub token_variable: &'static str,
    /// The clients that read the file, for a message.
    pub clients: &'static str,
}

/// The token in the variables of a [`ClientSetup`].
#[derive(Debug, Clone, Copy)]
pub enum ClientToken<'a> {
    /// `$TOKEN`, for settings that are shown to users.
    Placeholder,
    /// The token itself.
    Secret(&'a str),
}

impl ClientSetup {
    /// The setup of clients that no variable can configure.
    pub(crate) fn manual(address: String, login: String) -> Self {
        Self {
            address: vec![ClientSetting::Manual(address)],
            login: vec![ClientSetting::Manual(login)],
            ca_variables: &[],
        }
    }
}

impl ClientSetting {
    pub(crate) fn variable(name: &'static str, value: impl Into<String>) -> Self {
        Self::Variables(vec![(name, value.into())])
    }
}

impl fmt::Display for ClientSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variables(variables) => {
                let pairs = variables.iter().map(|(name, value)| {
                    let quote = if value.contains(' ') { "\"" } else { "" };
                    format!("{name}={quote}{value}{quote}")
                });
                f.write_str(&pairs.collect::<Vec<_>>().join(" "))
            }
            Self::File(LoginFile { key, extension, .. }) => {
                write!(f, "in .{extension}: {key}=${{TOKEN}}")
            }
            Self::Manual(instruction) => f.write_str(instruction),
        }
    }
}

impl<'a> ClientToken<'a> {
    pub(crate) fn text(self) -> &'a str {
        match self {
            Self::Placeholder => "$TOKEN",
            Self::Secret(token) => token,
        }
    }

    /// Returns `url` with the token as its password.
    pub(crate) fn in_url(self, url: &str) -> String {
        let password = match self {
            Self::Placeholder => self.text().to_owned(),
            Self::Secret(token) => utf8_percent_encode(token, PASSWORD_ENCODE_SET).to_string(),
        };
        url.replacen("://", &format!("://team:{password}@"), 1)
    }
}

/// Returns the host and port of `url`, or `None` if it uses TLS.
pub(crate) fn plain_http_authority(url: &str) -> Option<&str> {
    url.strip_prefix("http://")?.split('/').next()
}
