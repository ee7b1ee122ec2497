//! Lists the objects under a path in a storage bucket, for `warm`.
use percent_encoding::percent_decode_str;
use straightway_proxy::BucketObject;

use crate::client::error::WarmError;
use crate::client::listing::WantedResponse;
use crate::client::requests::{ClientRequest, WarmClient};
use crate::client::retry::RetryState;
use crate::client::selection::FileSelection;

/// Maximum number of bucket objects listed under one path.
const MAX_OBJECTS: usize = 1_000_000;
/// Maximum number of pages in a bucket listing. The object limit alone would not stop an endless series of empty pages.
const MAX_PAGES: usize = 2_000;

/// Lists the bucket objects under `folder` that match `selection`. Returns `None` if the path is not routed to a bucket.
pub(super) async fn list(
    requests: WarmClient<'_>,
    retries: &RetryState<'_>,
    folder: &str,
    selection: &FileSelection,
) -> Result<Option<Vec<WantedResponse>>, WarmError> {
    let mut objects = Vec::new();
    let mut next_page = None;
    for _ in 0..MAX_PAGES {
        let Some(page) = retries.run(|| requests.bucket_page(folder, next_page.as_deref())).await?
        else {
            let error = WarmError::unusable(folder, "no longer leads to a bucket; warm it again");
            return if next_page.is_none() { Ok(None) } else { Err(error) };
        };
        objects.extend(page.objects.into_iter().filter_map(|object| {
            let name = percent_decode_str(object.path.strip_prefix(folder)?).decode_utf8_lossy();
            Some((name.into_owned(), object))
        }));
        next_page = page.next;
        if objects.len() > MAX_OBJECTS {
            break;
        } else if next_page.is_none() {
            let selected_objects = selection.choose(folder, objects, |(name, _)| name)?;
            return Ok(Some(
                selected_objects
                    .into_iter()
                    .map(|(_, object)| to_wanted_response(object))
                    .collect(),
            ));
        }
    }
    let reason = format!(
        "has more than {MAX_OBJECTS} objects, or {MAX_PAGES} pages of them; name the folders below it"
    );
    Err(WarmError::unusable(folder, reason))
}

fn to_wanted_response(object: BucketObject) -> WantedResponse {
    WantedResponse::file(ClientRequest::get(object.path, None), Some(object.bytes))
}
