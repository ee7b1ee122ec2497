//! Collects the cookies and rate-limit headers that the origin sends for one client, including those in responses that the client never
//! sees.
use http::header::{HeaderMap, SET_COOKIE};
use http::{HeaderName, HeaderValue};
use parking_lot::Mutex;

use crate::upstream::is_rate_limit;

/// Maximum number of cookie and rate-limit header lines collected for one request.
const MAX_LINES: usize = 64;

/// The latest `Set-Cookie` and rate-limit headers that the origin sent for one client request. They are collected because one request can
/// cause several origin responses (a 304, a slice, an error), and the origin may set a cookie only once.
#[derive(Debug, Default)]
pub(crate) struct PerClientHeaders(Mutex<Vec<(HeaderName, HeaderValue)>>);

impl PerClientHeaders {
    /// Saves the `Set-Cookie` headers of `response` for this client, replacing saved cookies with the same name.
    pub(crate) fn note_cookies(&self, response: &HeaderMap) {
        let mut saved_headers = self.0.lock();
        let new = response.get_all(SET_COOKIE);
        saved_headers.retain(|(name, old)| {
            name != SET_COOKIE || new.iter().all(|new| cookie_name(new) != cookie_name(old))
        });
        add_lines(&mut saved_headers, &SET_COOKIE, new);
    }

    /// Removes the rate-limit headers from `response` and saves them for this client. If cached, they would be wrong for later clients.
    pub(crate) fn take_rate_limits(&self, response: &mut HeaderMap) {
        while let Some(name) = response.keys().find(|name| is_rate_limit(name)).cloned() {
            let mut saved_headers = self.0.lock();
            saved_headers.retain(|(saved_name, _)| *saved_name != name);
            add_lines(&mut saved_headers, &name, response.get_all(&name));
            response.remove(name);
        }
    }

    /// Appends the collected header lines that `response` does not already have.
    pub(crate) fn add_to(&self, response: &mut HeaderMap) {
        for (name, value) in self.0.lock().iter() {
            if !response.get_all(name).iter().any(|line| line == value) {
                response.append(name, value.clone());
            }
        }
    }
}

fn add_lines<'a>(
    saved_headers: &mut Vec<(HeaderName, HeaderValue)>,
    name: &HeaderName,
    lines: impl IntoIterator<Item = &'a HeaderValue>,
) {
    // Copy the values, because the originals are slices of the connection's read buffer and would keep it alive.
    let copies = lines.into_iter().filter_map(|line| HeaderValue::from_bytes(line.as_bytes()).ok());
    let remaining = MAX_LINES - saved_headers.len();
    saved_headers.extend(copies.take(remaining).map(|line| (name.clone(), line)));
}

fn cookie_name(line: &HeaderValue) -> Option<&[u8]> {
    line.as_bytes().split(|byte| *byte == b'=').next()
}
