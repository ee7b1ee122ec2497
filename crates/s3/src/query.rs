//! [`Query`]: the parameters of a request, and the percent-encoding of S3.
use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str};

use crate::error::{ErrorCode, S3Error};

/// The bytes that are escaped in one segment of a path.
pub(crate) const SEGMENT_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The bytes that are escaped in a path.
pub(crate) const PATH_ENCODE_SET: &AsciiSet = &SEGMENT_ENCODE_SET.remove(b'/');
const MAX_PARAMETERS: usize = 64;

/// Decoded parameters, sorted by name.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the query of a URI. Rejects a repeated parameter, because its values could be reordered without invalidating the request's
    /// signature.
    pub(crate) fn from_uri(uri: &Uri) -> Result<Self, S3Error> {
        let mut pairs = Vec::new();
        for pair in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            if pairs.len() == MAX_PARAMETERS {
                let message =
                    format!("the query is too long; send at most {MAX_PARAMETERS} parameters");
                return Err(S3Error::invalid_argument(message));
            }
            let pair = pair.replace('+', " ");
            let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
            pairs.push((decode(name)?, decode(value)?));
        }
        pairs.sort_unstable();
        if pairs.windows(2).any(|adjacent| adjacent[0].0 == adjacent[1].0) {
            return Err(S3Error::invalid_argument("the query repeats a parameter; send each once"));
        }
        Ok(Self(pairs))
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(crate) fn value(&self, parameter: &str) -> Option<&str> {
        self.pairs().find(|(name, _)| *name == parameter).map(|(_, value)| value)
    }

    /// Returns the value of the parameter `name`, or `None` if it is missing or empty. Some clients send unused parameters with empty
    /// values.
    pub(crate) fn non_empty(&self, name: &str) -> Option<&str> {
        self.value(name).filter(|value| !value.is_empty())
    }
}

pub(crate) fn decode(text: &str) -> Result<String, S3Error> {
    let message = "the URL has escapes that are not UTF-8; encode keys as UTF-8";
    let text = percent_decode_str(text).decode_utf8();
    text.map(String::from).map_err(|_| S3Error::new(ErrorCode::InvalidURI, message))
}
