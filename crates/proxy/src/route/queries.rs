//! Recognizes a mirror's read-only `POST` requests, and other requests specific to model hubs.
use http::{Method, Uri};
use percent_encoding::percent_decode_str;
use straightway_mirrors::{Family, LfsObject, ReadOnlyPost, XET_THRESHOLD_BYTES};

use super::Route;

impl Route {
    /// Whether this is a `POST` that may need only read permission on the node. Its body can still reveal a write, such as a Git LFS
    /// upload.
    pub fn looks_read_only(&self, method: &Method, uri: &Uri) -> bool {
        // A query can select another operation, as `?:action=file_upload` does at a Python index.
        self.read_only_post(method, uri.path())
            .is_some_and(|post| uri.query().is_none() || post == ReadOnlyPost::PathsInfo)
    }

    /// Classifies a request as a `POST` with which the mirror's clients read.
    pub(crate) fn read_only_post<'a>(
        &self,
        method: &Method,
        path: &'a str,
    ) -> Option<ReadOnlyPost<'a>> {
        let path = path.strip_prefix(&self.settings.path).filter(|_| method == Method::POST)?;
        let post = self.preset()?.read_only_post(path)?;
        // Reject dot segments, because a server could resolve such a path to an endpoint that writes.
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        (!decoded.contains("..") && !decoded.contains("/./")).then_some(post)
    }

    /// Whether this is a `whoami` request, which only asks which user a token belongs to.
    pub fn is_whoami(&self, method: &Method, path: &str) -> bool {
        let relative_path =
            path.strip_prefix(&self.settings.path).filter(|_| method == Method::GET);
        relative_path.and_then(|relative_path| self.preset()?.whoami(relative_path, "")).is_some()
    }

    /// Parses a route-relative `path` as a Git LFS download, and returns the repository and the object.
    pub(crate) fn lfs_object<'a>(&self, path: &'a str) -> Option<(&'a str, LfsObject)> {
        self.xet_threshold().and_then(|_| LfsObject::of(path))
    }

    /// Returns the size in bytes above which files are offered through Xet, Hugging Face's chunked download protocol. Returns `None` if the
    /// route is not a model hub mirror.
    pub fn xet_threshold(&self) -> Option<u64> {
        let mirror =
            self.settings.mirror.as_ref().filter(|mirror| mirror.preset.family() == Family::Hub)?;
        Some(mirror.xet_from.unwrap_or(XET_THRESHOLD_BYTES))
    }
}
