//! Go module proxies, with the checksum database that they pass on. go checks the unpacked files itself.
use crate::preset::{About, Preset, decoded};
use crate::resource::Resource;

#[derive(Debug)]
pub(super) struct Go;

impl Preset for Go {
    fn about(&self) -> &'static About {
        const { &About::registry("go", "/go/", "`go env GOPROXY` prints it") }
    }

    fn client_setting(&self, url: &str) -> String {
        format!("GOPROXY={url}")
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        let path = decoded(path);
        if let Some(rest) = path.strip_prefix("sumdb/") {
            let is_full_tile = rest.split('/').nth(1) == Some("tile") && !rest.contains(".p/");
            return Some(if is_full_tile { Resource::package() } else { Resource::index(None) });
        }
        let Some((_, name)) = path.split_once("/@v/") else {
            return path.ends_with("/@latest").then(|| Resource::index(None));
        };
        match name.rsplit_once('.') {
            Some((version, "info" | "mod" | "zip")) if is_canonical(version) => {
                Some(Resource::package())
            }
            Some((_, "info" | "mod" | "zip")) => Some(Resource::changing_file()),
            _ => (name == "list").then(|| Resource::index(None)),
        }
    }
}

/// Whether this is a whole version such as `v1.2.3-pre`, and not a branch or a prefix such as `v1.2`, whose meaning changes.
fn is_canonical(version: &str) -> bool {
    let core = version.strip_prefix('v').and_then(|rest| rest.split(['-', '+']).next());
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    core.is_some_and(|core| core.split('.').count() == 3 && core.split('.').all(is_number))
}
