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
pub(crate) struct OwnFields(Mutex<Vec<(HeaderName, HeaderValue)>>);

impl OwnFields {
    /// Saves the `Set-Cookie` headers of `response` for this client, replacing saved cookies with the same name.
    pub(crate) fn note_cookies(&self, response: &HeaderMap) {
        let mut kept = self.0.lock();
        let new = response.get_all(SET_COOKIE);
        kept.retain(|(field, old)| {
            field != SET_COOKIE || new.iter().all(|new| cookie_name(new) != cookie_name(old))
        });
        add_lines(&mut kept, &SET_COOKIE, new);
    }

    /// Removes the rate-limit headers from `response` and saves them for this client. If cached, they would be wrong for later clients.
    pub(crate) fn take_rate_limits(&self, response: &mut HeaderMap) {
        while let Some(field) = response.keys().find(|field| is_rate_limit(field)).cloned() {
            let mut kept = self.0.lock();
            kept.retain(|(old, _)| *old != field);
            add_lines(&mut kept, &field, response.get_all(&field));
            response.remove(field);
        }
    }

    /// Appends the collected header lines that `response` does not already have.
    pub(crate) fn add_to(&self, response: &mut HeaderMap) {
        for (field, value) in self.0.lock().iter() {
            if !response.get_all(field).iter().any(|line| line == value) {
                response.append(field, value.clone());
            }
        }
    }
}

fn add_lines<'a>(
    kept: &mut Vec<(HeaderName, HeaderValue)>,
    field: &HeaderName,
    lines: impl IntoIterator<Item = &'a HeaderValue>,
) {
    // Copy the values, because the originals are slices of the connection's read buffer and would keep it alive.
    let copies = lines.into_iter().filter_map(|line| HeaderValue::from_bytes(line.as_bytes()).ok());
    let room = MAX_LINES - kept.len();
    kept.extend(copies.take(room).map(|line| (field.clone(), line)));
}

fn cookie_name(line: &HeaderValue) -> Option<&[u8]> {
    line.as_bytes().split(|byte| *byte == b'=').next()
}
