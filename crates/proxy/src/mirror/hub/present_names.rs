//! Remembers the present names of a hub's renamed repositories, for the responses that state none.
use http::{HeaderValue, Response, StatusCode};
use straightway_mirrors::{Family, HubRepository, HubRequest, UpstreamLocation};

use super::reader::HubReader;
use crate::mirror::entries::{RecordReader, StepSource};
use crate::reason::served::ProxyCacheOutcome;
use crate::route::PRESENT_NAME_HEADER;

impl HubReader<'_> {
    /// Returns the present name of the repository of `place`, if the node knows that it was renamed. `answer` is the response for it, if any.
    pub(crate) async fn present_name(
        self,
        place: &UpstreamLocation,
        answer: Option<(&Response<()>, ProxyCacheOutcome)>,
    ) -> Option<HeaderValue> {
        let route = &self.client_request.route;
        let headers = answer.map(|(head, _)| head.headers());
        let stated = headers.and_then(|headers| headers.get(PRESENT_NAME_HEADER)).cloned();
        let Some(hub) = route.preset().filter(|preset| preset.family() == Family::Hub) else {
            return stated;
        };
        // Imported and generated responses state no name, nor do those from before the renaming.
        let known_names = &self.hub.present_names;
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
        let records = RecordReader::load(*self, place).await?;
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
}
