//! [`ListRequest`]: the parameters of both versions of ListObjects.
use data_encoding::BASE64URL_NOPAD;
use percent_encoding::utf8_percent_encode;

use crate::error::S3Error;
use crate::key::{ModelFolder, PrefixScope};
use crate::query::{PATH_ENCODE_SET, Query};

/// Maximum number of entries per page, as in S3.
const MAX_KEYS: usize = 1000;

/// A request for one page of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    pub(crate) is_v2: bool,
    pub(crate) prefix: String,
    pub(crate) delimiter: Option<String>,
    pub(crate) max_keys: usize,
    pub(crate) encodes_keys: bool,
    /// The value of `marker` or `start-after`, after which the listing begins.
    pub(crate) start_after: String,
    /// The last entry of the previous page, decoded from the continuation token. It overrides `start_after`.
    pub(crate) continued_after: Option<String>,
}

impl ListRequest {
    /// The percent-decoded `prefix` parameter.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The prefix, percent-encoded for use in a URL path.
    pub fn encoded_prefix(&self) -> String {
        utf8_percent_encode(&self.prefix, PATH_ENCODE_SET).collect()
    }

    /// Returns the model folder in which the previous page ended, according to the continuation token (v2) or `marker` (v1). The v2
    /// parameter `start-after` is ignored, because it does not come from a previous page.
    pub fn continued_folder(&self) -> Option<ModelFolder> {
        let last_key = if self.is_v2 { self.continued_after.as_ref()? } else { &self.start_after };
        match PrefixScope::of(last_key) {
            PrefixScope::Inside(folder) => Some(folder),
            PrefixScope::Above(_) => None,
        }
    }

    pub(crate) fn from_query(query: &Query) -> Result<Self, S3Error> {
        let is_v2 = match query.non_empty("list-type") {
            None | Some("1") => false,
            Some("2") => true,
            Some(_) => return Err(S3Error::invalid_argument("list-type must be 2, or left out")),
        };
        let encoding = query.non_empty("encoding-type");
        if encoding.is_some_and(|name| !name.eq_ignore_ascii_case("url")) {
            return Err(S3Error::invalid_argument("encoding-type must be url, or left out"));
        }
        let Ok(max_keys) = query.non_empty("max-keys").map_or(Ok(MAX_KEYS), str::parse) else {
            return Err(S3Error::invalid_argument("max-keys must be a whole number, 0 or more"));
        };
        let start_after = query.value(if is_v2 { "start-after" } else { "marker" });
        let token = query.non_empty("continuation-token").filter(|_| is_v2);
        Ok(Self {
            is_v2,
            prefix: query.value("prefix").unwrap_or_default().to_owned(),
            delimiter: query.non_empty("delimiter").map(String::from),
            max_keys: max_keys.min(MAX_KEYS),
            encodes_keys: encoding.is_some(),
            start_after: start_after.unwrap_or_default().to_owned(),
            continued_after: token.map(entry_of_token).transpose()?,
        })
    }

    /// Returns the S3 common prefix that `text` is grouped under: `text` up to and including the first delimiter after the request's
    /// prefix.
    pub(crate) fn common_prefix<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (_, rest) = text.strip_prefix(&self.prefix)?.split_once(self.delimiter.as_ref()?)?;
        text.strip_suffix(rest)
    }
}

/// Returns the continuation token for the page that starts after the key `entry`. The token only encodes that key, so any cluster member
/// can accept it, and it grants no access.
pub(crate) fn token_after(entry: &str) -> String {
    BASE64URL_NOPAD.encode(entry.as_bytes())
}

fn entry_of_token(token: &str) -> Result<String, S3Error> {
    let message = "the continuation token is not from this node; begin the listing again";
    let bytes = BASE64URL_NOPAD.decode(token.as_bytes()).ok();
    let entry = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    entry.ok_or_else(|| S3Error::invalid_argument(message))
}
