//! The former names of renamed repositories.
//!
//! The node follows the service's redirect, and stores the content under the former name. So each response states the present name, and the
//! rules of each tier judge it. In an outage, the node redirects a model's alias to its recorded name, as the hub would.
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, LOCATION};
use http::{HeaderValue, Response, StatusCode};
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{HubRepository, HubRequest, Preset, UpstreamLocation};

use super::reader::MirrorReader;
use super::recorded::RecordReader;
use super::steps::StepSource;
use super::visit::known::to_stale_response;
use crate::cache::response::ProxyResponse;
use crate::reason::served::ProxyCacheOutcome;
use crate::route::Route;
use crate::upstream::FollowedResponse;
use crate::upstream::refusal::PRESENT_NAME_HEADER;

const NO_REPOSITORY: &str =
    "this names a file or folder of a repository without an owner, and no stored repository";

/// Returns the other repository to which the request for `place` was redirected, by the service or behind a centre.
pub(super) fn stated_name(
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
pub(super) fn denial(
    route: &Route,
    place: &UpstreamLocation,
    present_name: &HeaderValue,
) -> Option<String> {
    let version = route.preset()?.subject(place)?.version;
    route.denial(present_name.to_str().ok()?, version.as_deref())
}

impl MirrorReader<'_> {
    /// Returns the present name of the repository of `place`, if the node knows that it was renamed. `answer` is the response for it, if any.
    pub(super) async fn present_name(
        self,
        place: &UpstreamLocation,
        answer: Option<(&Response<()>, ProxyCacheOutcome)>,
    ) -> Option<HeaderValue> {
        let route = &self.client_request.route;
        let headers = answer.map(|(head, _)| head.headers());
        let stated = headers.and_then(|headers| headers.get(PRESENT_NAME_HEADER)).cloned();
        let Some(hub) = route.preset().filter(|preset| preset.is_hub()) else { return stated };
        // Imported and generated responses state no name, nor do those from before the renaming.
        let known_names = &self.mirrors.redirects.present_names;
        let key = (route.name(), hub.subject(place)?.repository);
        if let Some(name) = stated {
            known_names.insert(key, HeaderValue::from_bytes(name.as_bytes()).ok()?);
            return Some(name);
        }
        // The hub may give a former name to a new repository.
        if let Some((head, ProxyCacheOutcome::Miss | ProxyCacheOutcome::Revalidated)) = answer
            && head.status() == StatusCode::OK
            && !matches!(self.source, StepSource::DryRun(_))
        {
            known_names.remove(&key);
        }
        if let Some((name, _)) = known_names.get(key) {
            return Some(name);
        }
        // Large records are slow to read, but an offline centre is the only source of the name for its offices.
        if !route.has_denials() && !self.client_request.is_offline() {
            return None;
        }
        Box::pin(self.recorded_name(place, headers.and_then(HubRequest::commit_of))).await
    }

    /// Returns the present name in the description of a version that was recorded under a former name.
    async fn recorded_name(
        self,
        place: &UpstreamLocation,
        commit: Option<&str>,
    ) -> Option<HeaderValue> {
        let records = RecordReader::load(self, place).await?;
        let repository = HubRepository::from_name(&records.name.repository);
        let versions = records.all().into_iter().map(|record| &record.artifact);
        versions
            .filter(|it| !it.aliases.is_empty() && commit.is_none_or(|commit| commit == it.version))
            .find_map(|version| {
                let fields = version.description.as_ref()?.fields();
                let name = repository.name_for(fields.get("id")?.as_str()?)?;
                version.aliases.get(&name)?.try_into().ok()
            })
    }

    /// Redirects a request for a model's alias to the model's real name. Returns `None` if the name is not an alias, or if this client may
    /// not read the model.
    pub(super) async fn redirect_of_alias(self, request: &HubRequest) -> Option<ProxyResponse> {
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
        response.head.headers_mut().insert(LOCATION, location.try_into().ok()?);
        Some(response)
    }

    /// Returns a 404 if the requested `OWNER/NAME` is really a file or folder in a model without an owner. For example, `HfFileSystem`
    /// first treats `gpt2/config.json` as a repository, and tries `gpt2` only after this 404.
    pub(super) async fn not_found_if_entry(self, request: &HubRequest) -> Option<ProxyResponse> {
        let (ownerless_request, entry) = request.without_owner()?;
        if !RecordReader::load_for_model(self, &request.repository).await?.all().is_empty() {
            return None;
        }
        let model =
            self.model_with_alias(&ownerless_request).await.unwrap_or(ownerless_request.repository);
        let has_entry = |record: &ArtifactRecord| {
            record.files.iter().any(|file| file.name.split('/').next() == Some(entry))
        };
        if !RecordReader::load_for_model(self, &model).await?.may_see_any(has_entry).await {
            return None;
        }
        let mut not_found = self.client_request.preset()?.absence(&model.api_path(), NO_REPOSITORY);
        not_found.headers_mut().insert("x-error-code", HeaderValue::from_static("RepoNotFound"));
        Some(to_stale_response(self.client_request, not_found))
    }

    async fn model_with_alias(self, request: &HubRequest) -> Option<HubRepository> {
        // Never redirect a name that has its own artifact records. Every redirect target has records, so redirects cannot loop.
        let alias_records = RecordReader::load_for_model(self, &request.repository)
            .await
            .filter(|records| records.all().is_empty())?;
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
            let records =
                RecordReader::load_for_model(self, &HubRepository::from_name(&name)).await?;
            if last_resolved.as_ref().is_none_or(|(_, commit)| records.has_version(commit))
                && let Some(record) = records.version(&version).await
            {
                return Some(HubRepository::from_name(&record.artifact.repository));
            }
        }
        None
    }
}
