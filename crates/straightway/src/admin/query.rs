//! The parameters in the query of a request to the admin listener.
use http::StatusCode;
use percent_encoding::percent_decode_str;

use crate::http::problem::Problem;

/// Each parameter's name with its decoded value. A name without `=` has an empty value.
pub(super) fn parameters(query: &str) -> impl Iterator<Item = Result<(&str, String), Problem>> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        // HTML forms encode a space as a plus sign.
        let value = value.replace('+', " ");
        let value = percent_decode_str(&value).decode_utf8();
        Ok((name, value.map_err(|_| bad_request("a value is not UTF-8"))?.into_owned()))
    })
}

pub(super) fn parse_number(name: &str, value: &str) -> Result<usize, Problem> {
    value.parse().map_err(|_| bad_request(format!("{name} is not a number")))
}

pub(super) fn parse_bool(name: &str, value: &str) -> Result<bool, Problem> {
    value.parse().map_err(|_| bad_request(format!("{name} is true or false")))
}

/// Builds the error response for the unknown query parameter `name`. `valid_names` lists the accepted ones.
pub(super) fn unknown_parameter(name: &str, valid_names: &str) -> Problem {
    bad_request(format!("{name:?} is not known here; use {valid_names}"))
}

pub(super) fn bad_request(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, detail)
}
