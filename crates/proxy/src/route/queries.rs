//! Requests of a mirror that only read although their method is `POST`, and what else is special about a model hub.
use http::Method;
use percent_encoding::percent_decode_str;
use straightway_mirrors::{GitPost, LfsObject, XET_FROM};

use super::Route;

impl Route {
    /// Whether a request with this path needs no more rights at the node than a `GET`, unless its body says otherwise.
    pub fn may_only_read(&self, method: &Method, path: &str) -> bool {
        self.is_query(method, path) || self.git_post(method, path).is_some()
    }

    /// Whether a request with this path needs no more rights than a `GET`, at the node and at the service.
    pub(crate) fn is_query(&self, method: &Method, path: &str) -> bool {
        let (Some(mirror), Some(path)) =
            (&self.settings.mirror, path.strip_prefix(&self.settings.path))
        else {
            return false;
        };
        // No server must resolve the path to that of a change.
        let is_plain = || !percent_decode_str(path).decode_utf8_lossy().contains("..");
        method == Method::POST && mirror.preset.is_query(path) && is_plain()
    }

    /// Whether a request only asks whose token it has.
    pub fn is_whoami(&self, method: &Method, path: &str) -> bool {
        let below = path.strip_prefix(&self.settings.path).filter(|_| method == Method::GET);
        below.and_then(|below| self.preset()?.whoami(below, "")).is_some()
    }

    /// The Git operation that a `POST` to this path asks of a model hub, if any.
    pub(crate) fn git_post<'a>(&self, method: &Method, path: &'a str) -> Option<GitPost<'a>> {
        self.xet_from().filter(|_| method == Method::POST)?;
        GitPost::of(path.strip_prefix(&self.settings.path)?)
    }

    /// The repository and the object of Git LFS that a path below the mirror's stands for.
    pub(crate) fn lfs_object<'a>(&self, path: &'a str) -> Option<(&'a str, LfsObject)> {
        self.xet_from().and_then(|_| LfsObject::of(path))
    }

    /// The length above which files are offered by Xet. `None`: the route mirrors no model hub.
    pub fn xet_from(&self) -> Option<u64> {
        let mirror = self.settings.mirror.as_ref().filter(|mirror| mirror.preset.is_hub())?;
        Some(mirror.xet_from.unwrap_or(XET_FROM))
    }
}
