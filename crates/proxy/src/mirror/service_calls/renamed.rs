//! The former names of renamed repositories.
//!
//! The node follows the service's redirect, and stores the content under the former name. So each response states the present name, and the
//! rules of each tier judge it.
use http::HeaderValue;
use straightway_mirrors::{Preset, UpstreamLocation};

use crate::route::{PRESENT_NAME_HEADER, Route};
use crate::upstream::FollowedResponse;

/// Returns the other repository to which the request for `place` was redirected, by the service or behind a centre.
pub(crate) fn stated_name(
    preset: &dyn Preset,
    place: &UpstreamLocation,
    followed: &FollowedResponse,
) -> Option<HeaderValue> {
    let names = followed.first_server_headers().filter_map(|hop| hop.get(PRESENT_NAME_HEADER));
    let name = names.last().filter(|_| place.host.is_none())?;
    if *name == preset.subject(place)?.repository {
        return None;
    }
    // A clone would keep the connection's read buffer alive.
    HeaderValue::from_bytes(name.as_bytes()).ok()
}

/// Returns the message with which the rules would refuse `place` under its repository's present name.
pub(crate) fn denial(
    route: &Route,
    place: &UpstreamLocation,
    present_name: &HeaderValue,
) -> Option<String> {
    let version = route.preset()?.subject(place)?.version;
    route.denial(present_name.to_str().ok()?, version.as_deref())
}
