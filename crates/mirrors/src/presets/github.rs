//! Release assets and source archives of GitHub. An asset can be replaced, so none is immutable.
use crate::preset::{About, Preset, Service};
use crate::resource::Resource;

#[derive(Debug)]
pub(super) struct GitHub;

impl Preset for GitHub {
    fn about(&self) -> &'static About {
        &About {
            name: "github",
            path: "/github/",
            has_fixed_path: false,
            service: Service::Public { origin: "https://github.com", hosts: &[] },
            has_large_files: false,
            kept_headers: &[],
        }
    }

    fn client_setting(&self, url: &str) -> String {
        format!("{url}/ in place of https://github.com/ in the URLs of releases")
    }

    fn ignores_case(&self) -> bool {
        true
    }

    fn changed_by(&self, path: &str) -> Vec<String> {
        let pushed = path.strip_suffix("/git-receive-pack");
        pushed.map(|name| format!("{}/", name.trim_end_matches(".git"))).into_iter().collect()
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        match path.split('/').collect::<Vec<_>>()[..] {
            [_, _, "releases", "download", _, _, ..]
            | [_, _, "releases", "latest", "download", _]
            | [_, _, "archive", _, ..] => Some(Resource::changing_file()),
            _ => None,
        }
    }
}
