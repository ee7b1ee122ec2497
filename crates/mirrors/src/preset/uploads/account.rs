//! [`AccountRequest`]: a request in which a client sends a password or a token outside `Authorization`.
use std::io::Read as _;

use flate2::read::MultiGzDecoder;
use http::StatusCode;
use serde_json::Value;

/// Maximum length of the body of an [`AccountRequest`], as it is sent and unpacked. Clients send less than 1 KiB.
pub const MAX_ACCOUNT_BYTES: usize = 256 << 10;

/// A request about the client's account at a registry.
pub trait AccountRequest: Send {
    /// Returns the status and JSON of the node's own answer if the path or any string in `text` is one of its tokens. Otherwise the request may go on.
    fn answer(&self, text: &[u8], is_token: &dyn Fn(&str) -> bool) -> Option<(StatusCode, Value)>;
}

/// Returns the text of a body in gzip, or `None` if it is damaged or too long.
pub fn unpack_account_body(body: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    MultiGzDecoder::new(body).take(MAX_ACCOUNT_BYTES as u64 + 1).read_to_end(&mut text).ok()?;
    (text.len() <= MAX_ACCOUNT_BYTES).then_some(text)
}
