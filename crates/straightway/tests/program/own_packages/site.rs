//! A node with own names at a Python and an npm mirror, in front of a service that accepts every upload.
use std::fs;
use std::process::Command;

use straightway_testing::Node;
use straightway_testing::http::Answer;
use tempfile::TempDir;

use crate::origins::{Origin, Reply};

/// Each token's secret is its name.
pub(super) const TOKENS: &str = "private = '/secret/'
[[token]]\nname = 'admin'\nfile = 'admin'\naccess = 'admin'
[[token]]\nname = 'writer'\nfile = 'writer'\naccess = 'write'
[[token]]\nname = 'reader'\nfile = 'reader'\naccess = 'read'
[[token]]\nname = 'narrow'\nfile = 'narrow'\naccess = 'write'\npath = '/pypi/packages/acme_ui-'
";

pub(super) struct Site {
    pub(super) node: Node,
    pub(super) service: Origin,
    pub(super) folder: TempDir,
}

impl Site {
    pub(super) fn start(more_settings: &str) -> Self {
        let service =
            Origin::answering(|asked| Reply::status(if asked.method == "GET" { 404 } else { 202 }));
        Self::in_front_of(service, more_settings)
    }

    pub(super) fn in_front_of(service: Origin, more_settings: &str) -> Self {
        let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let url = service.url();
        let settings = format!(
            "{more_settings}
            [[route]]\nmirror = 'pypi'\norigin = '{url}/python/simple/'\nown_names = ['acme-*']
            [[route]]\nmirror = 'npm'\norigin = '{url}/node/'\nown_names = ['@acme/*']
            [[route]]\nmirror = 'pypi'\npath = '/plain/'\norigin = '{url}/plain/simple/'"
        );
        for token in ["admin", "writer", "reader", "narrow"] {
            fs::write(folder.path().join(token), token).unwrap();
        }
        fs::write(folder.path().join("straightway.toml"), settings).unwrap();
        let mut command = Node::command(&folder.path().join("cache"), &["--size", "64MiB"]);
        command.current_dir(&folder);
        Self { node: Node::spawn(command).unwrap(), service, folder }
    }

    /// All that a command prints, as an error if it fails.
    pub(super) fn run(&self, words: &[&str]) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["--url", &self.node.data.to_string()]);
        command.args(["--admin-url", &self.node.admin.to_string()]).args(words);
        let output =
            command.env("STRAIGHTWAY_TOKEN_FILE", "admin").current_dir(&self.folder).output();
        let output = output.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Changes the settings, and returns what `reload` prints.
    pub(super) fn edit_settings(&self, edit: impl FnOnce(&str) -> String) -> String {
        let file = self.folder.path().join("straightway.toml");
        fs::write(&file, edit(&fs::read_to_string(&file).unwrap())).unwrap();
        self.run(&["reload"]).unwrap()
    }

    /// Sends the bearer token `login`, unless that is empty.
    pub(super) fn get_as(&self, login: &str, path: &str) -> Answer {
        let bearer = format!("Bearer {login}");
        let headers = Vec::from_iter((!login.is_empty()).then_some(("authorization", &*bearer)));
        self.node.client().request("GET", path, &headers, None).unwrap()
    }

    pub(super) fn get(&self, path: &str) -> Answer {
        self.node.client().get(path).unwrap()
    }
}
