//! Recognizes a mirror's read-only `POST` requests, and other requests specific to model hubs.
use http::Method;
use percent_encoding::percent_decode_str;
use straightway_mirrors::{GitPost, LfsObject, XET_THRESHOLD_BYTES};

use super::Route;

impl Route {
    /// Whether this `POST` looks read-only, judging by its path. Such a request may need only read permission on the node. Its body can
    /// still reveal a write, such as a Git LFS upload.
    pub fn looks_read_only(&self, method: &Method, path: &str) -> bool {
        self.is_read_only_post(method, path) || self.git_post(method, path).is_some()
    }

    /// Whether this `POST` is a query that changes nothing. It needs only read permission, both on this node and at the upstream service.
    pub(crate) fn is_read_only_post(&self, method: &Method, path: &str) -> bool {
        let (Some(mirror), Some(path)) =
            (&self.settings.mirror, path.strip_prefix(&self.settings.path))
        else {
            return false;
        };
        // Reject `..`, because a server could resolve such a path to an endpoint that writes.
        let has_no_traversal = || !percent_decode_str(path).decode_utf8_lossy().contains("..");
        method == Method::POST && mirror.preset.is_query(path) && has_no_traversal()
    }

    /// Whether this is a `whoami` request, which only asks which user a token belongs to.
    pub fn is_whoami(&self, method: &Method, path: &str) -> bool {
        let relative_path =
            path.strip_prefix(&self.settings.path).filter(|_| method == Method::GET);
        relative_path.and_then(|relative_path| self.preset()?.whoami(relative_path, "")).is_some()
    }

    /// Parses a request as a Git operation on a model hub. Returns `None` unless it is a `POST` to a Git endpoint of a hub mirror.
    pub(crate) fn git_post<'a>(&self, method: &Method, path: &'a str) -> Option<GitPost<'a>> {
        self.xet_threshold().filter(|_| method == Method::POST)?;
        GitPost::of(path.strip_prefix(&self.settings.path)?)
    }

    /// Parses a route-relative `path` as a Git LFS download, and returns the repository and the object.
    pub(crate) fn lfs_object<'a>(&self, path: &'a str) -> Option<(&'a str, LfsObject)> {
        self.xet_threshold().and_then(|_| LfsObject::of(path))
    }

    /// Returns the size in bytes above which files are offered through Xet, Hugging Face's chunked download protocol. Returns `None` if the
    /// route is not a model hub mirror.
    pub fn xet_threshold(&self) -> Option<u64> {
        let mirror = self.settings.mirror.as_ref().filter(|mirror| mirror.preset.is_hub())?;
        Some(mirror.xet_from.unwrap_or(XET_THRESHOLD_BYTES))
    }
}
