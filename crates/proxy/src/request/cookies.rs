//! The cookies that the origin has set for one client, also in responses that the client does not get.
use http::HeaderValue;
use http::header::{HeaderMap, SET_COOKIE};
use parking_lot::Mutex;

/// Most cookies that are kept for one request.
const MAX_COOKIES: usize = 64;

/// The latest `Set-Cookie` lines for each name. One request can cause several responses, such as a 304, a slice or an error, and an
/// origin may set a cookie only once.
#[derive(Debug, Default)]
pub(crate) struct Cookies(Mutex<Vec<HeaderValue>>);

impl Cookies {
    /// Keeps the cookies of a response that the client has caused.
    pub(crate) fn note(&self, response: &HeaderMap) {
        let (mut kept, new) = (self.0.lock(), response.get_all(SET_COOKIE));
        kept.retain(|old| new.iter().all(|new| name(new) != name(old)));
        let room = MAX_COOKIES - kept.len();
        // Copies, because the originals are slices of the connection's read buffer.
        let copies = new.iter().filter_map(|new| HeaderValue::from_bytes(new.as_bytes()).ok());
        kept.extend(copies.take(room));
    }

    /// Appends those that the client's response lacks.
    pub(crate) fn add_to(&self, response: &mut HeaderMap) {
        for cookie in self.0.lock().iter() {
            if !response.get_all(SET_COOKIE).iter().any(|line| line == cookie) {
                response.append(SET_COOKIE, cookie.clone());
            }
        }
    }
}

fn name(line: &HeaderValue) -> Option<&[u8]> {
    line.as_bytes().split(|byte| *byte == b'=').next()
}
