//! Requests of a mirror that only read, although their method is `POST`.
use http::Method;
use percent_encoding::percent_decode_str;

use super::Route;

impl Route {
    /// Whether a request with this path needs no more rights than a `GET`, at the node and at the service.
    pub fn is_query(&self, method: &Method, path: &str) -> bool {
        let (Some(mirror), Some(path)) =
            (&self.settings.mirror, path.strip_prefix(&self.settings.path))
        else {
            return false;
        };
        // No server must resolve the path to that of a change.
        let is_plain = || !percent_decode_str(path).decode_utf8_lossy().contains("..");
        method == Method::POST && mirror.preset.is_query(path) && is_plain()
    }
}
