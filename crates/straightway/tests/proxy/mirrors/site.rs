//! A server of files that a test replaces, with a mirror in front of it.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use percent_encoding::percent_decode_str;

use super::node::Mirror;
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};

pub(super) struct Site {
    pub(super) origin: Origin,
    files: Arc<Mutex<HashMap<String, String>>>,
}

impl Site {
    /// It ignores queries and spellings, and answers every write with 200.
    pub(super) fn start() -> Self {
        let files = Arc::new(Mutex::new(HashMap::<String, String>::new()));
        let shared = files.clone();
        let origin = Origin::answering(move |asked| {
            let path = percent_decode_str(asked.target.split('?').next().unwrap());
            let path = path.decode_utf8_lossy().replace("/./", "/");
            let is_read = matches!(&*asked.method, "GET" | "HEAD");
            let Some(body) = shared.lock().unwrap().get(&path).cloned().filter(|_| is_read) else {
                return Reply::status(if is_read { 404 } else { 200 });
            };
            let tag = format!("\"v{}\"", &sha256(body.as_bytes())[..8]);
            let media_type = match body.as_bytes() {
                [b'<', ..] => "text/html",
                [b'{', ..] => "application/json",
                _ => "application/octet-stream",
            };
            let is_known = asked.field("if-none-match") == Some(&tag);
            let reply = if is_known { Reply::status(304) } else { Reply::ok(body) };
            reply.with(format!("etag: {tag}")).with(format!("content-type: {media_type}"))
        });
        Self { origin, files }
    }

    pub(super) fn put(&self, path: &str, body: &str) {
        self.files.lock().unwrap().insert(path.to_owned(), body.to_owned());
    }

    pub(super) fn fail(&self) {
        self.origin.otherwise(|_| Reply::status(503));
    }

    /// The number of requests whose target has this part.
    pub(super) fn requests(&self, part: &str) -> usize {
        self.origin.count(|asked| asked.target.contains(part))
    }

    /// The table of a mirror. Further keys may follow.
    pub(super) fn route(&self, kind: &str) -> String {
        format!("[[route]]\nmirror = '{kind}'\norigin = '{}'\n", self.origin.url())
    }

    pub(super) fn mirror(&self, kind: &str, keys: &str) -> Mirror {
        Mirror::start(&(self.route(kind) + keys), &["--size", "64MiB"])
    }
}

/// A project's page with one link.
pub(super) fn page(link: &str, body: &str) -> String {
    format!("<a href=\"{link}#sha256={}\">a</a>", sha256(body.as_bytes()))
}

/// The first link on a page of the mirror.
pub(super) fn link_on(mirror: &Mirror, page: &str, fields: &[&str]) -> String {
    mirror.text(page, fields).split(['"', '#']).nth(1).unwrap().to_owned()
}
