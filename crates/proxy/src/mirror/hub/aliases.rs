//! In an outage, redirects a model's alias to its recorded name, as the hub would. The rules for that name then judge the next request.
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, LOCATION};
use http::{HeaderValue, Response, StatusCode};
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{HubRepository, HubRequest};

use super::reader::HubReader;
use crate::cache::response::ProxyResponse;
use crate::mirror::responses::to_stale_response;

const NO_REPOSITORY: &str =
    "this names a file or folder of a repository without an owner, and no stored repository";

impl HubReader<'_> {
    /// Redirects a request for a model's alias to the model's real name. Returns `None` if the name is not an alias, or if this client may
    /// not read the model.
    pub(crate) async fn redirect_of_alias(self, request: &HubRequest) -> Option<ProxyResponse> {
        let route = &self.client_request.route;
        let model = self.model_with_alias(request).await?;
        let target = self
            .client_request
            .original
            .path_and_query
            .as_str()
            .strip_prefix(&route.settings.path)?;
        let replace_prefix = |prefix_of: fn(&HubRepository) -> String| {
            Some(prefix_of(&model) + target.strip_prefix(&prefix_of(&request.repository))?)
        };
        let new_path = replace_prefix(HubRepository::api_path)
            .or_else(|| replace_prefix(HubRepository::full_name))?;
        let redirect = Response::builder()
            .status(StatusCode::TEMPORARY_REDIRECT)
            .header(CACHE_CONTROL, "private, no-cache")
            .header(CONTENT_LENGTH, "0");
        let mut response =
            to_stale_response(self.client_request, redirect.body(String::new()).ok()?);
        // Set `Location` after building the response, because the constructor would treat it as a path on the origin.
        let location = format!("{}{new_path}", route.settings.path);
        response.head.headers_mut().insert(LOCATION, location.into_bytes().try_into().ok()?);
        Some(response)
    }

    /// Returns a 404 if the requested `OWNER/NAME` is really a file or folder in a model without an owner. For example, `HfFileSystem`
    /// first treats `gpt2/config.json` as a repository, and tries `gpt2` only after this 404.
    pub(crate) async fn not_found_if_entry(self, request: &HubRequest) -> Option<ProxyResponse> {
        let (ownerless_request, entry) = request.without_owner()?;
        if !self.records(&request.repository).await?.all().is_empty() {
            return None;
        }
        let model =
            self.model_with_alias(&ownerless_request).await.unwrap_or(ownerless_request.repository);
        let has_entry = |record: &ArtifactRecord| {
            record.files.iter().any(|file| file.name.split('/').next() == Some(entry))
        };
        if !self.records(&model).await?.may_see_any(has_entry).await {
            return None;
        }
        let mut not_found = self.client_request.preset()?.absence(&model.api_path(), NO_REPOSITORY);
        not_found.headers_mut().insert("x-error-code", HeaderValue::from_static("RepoNotFound"));
        Some(to_stale_response(self.client_request, not_found))
    }

    async fn model_with_alias(self, request: &HubRequest) -> Option<HubRepository> {
        // Never redirect a name that has its own artifact records. Every redirect target has records, so redirects cannot loop.
        let alias_records =
            self.records(&request.repository).await.filter(|records| records.all().is_empty())?;
        let versions = alias_records
            .source
            .versions_with_alias(&alias_records.name, &self.client_request.route.root()?);
        if versions.is_empty() {
            return None;
        }
        // The hub may have reassigned the alias to another repository. So redirect only to a model that has the commit that the hub last
        // reported, if any.
        let last_resolved = Box::pin(self.resolve_stored_revision(request)).await;
        for (name, version) in versions.into_iter().rev() {
            let records = self.records(&HubRepository::from_name(&name)).await?;
            if last_resolved.as_ref().is_none_or(|(_, commit)| records.has_version(commit))
                && let Some(record) = records.version(&version).await
            {
                return Some(HubRepository::from_name(&record.artifact.repository));
            }
        }
        None
    }
}
