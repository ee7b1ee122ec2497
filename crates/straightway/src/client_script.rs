//! [`Script`]: the variables and comments that `env` prints, and that the dashboard shows.
use std::collections::BTreeMap;

use serde::Serialize;
use straightway_mirrors::{ClientSetting, ClientToken, LoginFile, Preset, find_preset};

use crate::config::settings::Secret;
use crate::mirror_list::ReadableMirror;
use crate::shown::escape_controls;

/// The settings of all clients. This is also the output of `--json`.
#[derive(Default, Serialize)]
pub(crate) struct Script {
    variables: BTreeMap<&'static str, String>,
    /// The settings that the user has to make. They never contain the token.
    comments: Vec<String>,
    #[serde(skip)]
    login_files: Vec<LoginFile>,
}

impl Script {
    pub(crate) fn new(
        mirrors: &[ReadableMirror],
        token: Option<&Secret>,
        ca_file: Option<&str>,
    ) -> Self {
        let mut script = Self::default();
        for mirror in mirrors {
            let mut comments = Vec::new();
            match find_preset(&mirror.kind) {
                Some(preset) if is_main(mirror, preset, mirrors) => {
                    comments = script.configure(mirror, preset, token, ca_file);
                }
                Some(preset) => {
                    let setup = preset.client_setup(&mirror.url, ClientToken::Placeholder);
                    let login = setup.login.first().filter(|_| mirror.needs_token);
                    comments
                        .extend(setup.address.iter().take(1).chain(login).map(ToString::to_string));
                }
                None => comments.push("upgrade straightway to see its settings".to_owned()),
            }
            if !comments.is_empty() {
                script.comments.push(format!("{} at {}", mirror.kind, mirror.url));
                script.comments.extend(comments.iter().map(|comment| format!("  {comment}")));
            }
        }
        script
    }

    pub(crate) fn set(&mut self, name: &'static str, value: String) {
        self.variables.insert(name, value);
    }

    /// Takes the files that the clients of mirrors with a token need.
    pub(crate) fn take_login_files(&mut self) -> Vec<LoginFile> {
        std::mem::take(&mut self.login_files)
    }

    /// The lines for a shell. `eval $(...)` without quotes joins them, so each command ends with a semicolon, and all comments come last.
    pub(crate) fn lines(&self) -> Vec<String> {
        let exports = self
            .variables
            .iter()
            .map(|(name, value)| format!("export {name}='{}';", value.replace('\'', r"'\''")));
        let comments = self.comments.iter().map(|text| format!("# {}", escape_controls(text)));
        exports.chain(comments).collect()
    }

    /// Sets the variables of a mirror's clients, and returns the instructions for its other clients.
    fn configure(
        &mut self,
        mirror: &ReadableMirror,
        preset: &dyn Preset,
        token: Option<&Secret>,
        ca_file: Option<&str>,
    ) -> Vec<String> {
        let token = token.filter(|_| mirror.needs_token).map(|it| ClientToken::Secret(it.expose()));
        let setup = preset.client_setup(&mirror.url, token.unwrap_or(ClientToken::Placeholder));
        let login = setup.login.into_iter().filter(|_| token.is_some());
        let mut instructions = Vec::new();
        for setting in setup.address.into_iter().chain(login) {
            match setting {
                ClientSetting::Variables(variables) => self.variables.extend(variables),
                ClientSetting::File(file) => self.login_files.push(file),
                ClientSetting::Manual(instruction) => instructions.push(instruction),
            }
        }
        if let Some(ca_file) = ca_file.filter(|_| mirror.url.starts_with("https:")) {
            self.variables.extend(setup.ca_variables.iter().map(|name| (*name, ca_file.into())));
        }
        instructions
    }
}

/// Whether `mirror` gets the variables of its kind: the one at the usual path, or else the first. No other one becomes an extra index,
/// because pip would then take a package from whichever index has the higher version.
fn is_main(mirror: &ReadableMirror, preset: &dyn Preset, mirrors: &[ReadableMirror]) -> bool {
    let same_kind = mirrors.iter().filter(|other| other.kind == mirror.kind);
    same_kind.min_by_key(|other| other.path != preset.about().path) == Some(mirror)
}
