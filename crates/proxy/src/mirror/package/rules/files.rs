//! Judges one version or file by its date.
use std::time::Duration;

use http::header::AGE;
use http::{HeaderMap, Method, StatusCode};
use straightway_mirrors::ReleaseDate;
use tokio::time::timeout;

use super::RuledRequest;
use crate::clock::now_ms;
use crate::mirror::entries::{MirrorResult, RecordReader};
use crate::mirror::lookup::SILENT_ORIGIN_TIMEOUT;
use crate::mirror::responses::{local_response, refuse};
use crate::reason::Reason;
use crate::request::mirrored::{MirrorStep, parse_header};
use crate::route::Release;

const UNLISTED_MESSAGE: &str =
    "the registry lists no such version for this client, so min_age has no date for it";

impl RuledRequest<'_> {
    /// Returns the answer that the client gets in place of the requested file, or of the document of `version`.
    pub(crate) async fn refusal_of(
        &self,
        version: Option<&str>,
        entry: Option<&str>,
    ) -> Option<MirrorResult> {
        if let Err(refusal) = self.rules.judge(Release { version, ..Release::default() }, now_ms())
        {
            return Some(refuse(self.client, &refusal.message));
        }
        let entry = entry?;
        let route = &self.client.route;
        let key = (route.table_id, route.name(), &self.subject.repository, entry);
        let old_enough = &self.state.old_enough;
        if !self.rules.has_min_age() || old_enough.get(key).is_some() {
            return None;
        }
        let records = RecordReader::load(self.reader(), self.place).await;
        if self.spared_entries(records.as_ref()).contains(&entry)
            || self.state.own_names.is_about_own_name(self.client).await
        {
            return None;
        }
        let refusal = self.refusal_by_date(version, entry).await;
        if refusal.is_none() && !self.is_dry_run() {
            old_enough.insert(key, ());
        }
        refusal
    }

    /// Dates never change, so anything stored can allow a file. Only a current page can refuse one.
    async fn refusal_by_date(&self, version: Option<&str>, entry: &str) -> Option<MirrorResult> {
        let verdict = |date, binaries: &[String]| {
            let release = Release { version, date: Some(date), binaries };
            (self.rules.judge(release, now_ms()), self.rules.needs_date(release, now_ms()))
        };
        let paths = self.page_paths();
        let mut known = None;
        let mut forms = vec![self.releases.dated_form(), self.releases.undated_form()];
        forms.dedup();
        'stored: for path in &paths {
            for accept in &forms {
                let Some(list) = self.stored_list(path, accept).await.filter(|it| it.knows(entry))
                else {
                    continue;
                };
                let binaries = &list.binaries_of(entry);
                let release = Release { version, date: Some(list.date_of(entry)), binaries };
                let needs_date = self.rules.needs_date(release, now_ms());
                if !needs_date && self.rules.judge(release, now_ms()).is_ok() {
                    return None;
                } else if !needs_date {
                    known = Some(list);
                    break 'stored;
                }
            }
        }
        let stored_since = self.stored_since().await;
        let (without_page, needs_page) =
            verdict(stored_since.map_or(ReleaseDate::Unknown, ReleaseDate::Before), &[]);
        if known.is_none() && (self.is_dry_run() || stored_since.is_some() && !needs_page) {
            return None;
        }
        let mut failure = None;
        // An excepted file needs its page only for its binaries, and must not fail with it.
        let patience = if without_page.is_ok() { SILENT_ORIGIN_TIMEOUT } else { Duration::MAX };
        for path in paths.iter().filter(|_| !self.is_dry_run()) {
            match timeout(patience, self.dated_list(path, &[entry])).await {
                Ok(Ok(dated)) if dated.knows(entry) => {
                    if verdict(dated.date_of(entry), &[]).0.is_err() {
                        self.note_if_undated(path, &dated);
                    }
                    known = Some(dated);
                    break;
                }
                Ok(Err(answer)) if !is_absent(&answer) => failure = failure.or(Some(*answer)),
                Ok(_) => {}
                Err(_) => break,
            }
        }
        let refusal = match &known {
            Some(list) => verdict(list.date_of(entry), &list.binaries_of(entry)).0.err()?,
            None => without_page.err()?,
        };
        // Clients retry after a failure of the service, and log in after its 401.
        if let Some(failure) = failure.filter(|_| known.is_none() && !self.client.is_offline()) {
            return Some(failure);
        }
        // With one index, every version is on its package's page.
        if known.is_none() && stored_since.is_none() && self.kind.index_folder().is_none() {
            let absence = self.preset.absence(&self.place.path, UNLISTED_MESSAGE);
            return Some(Ok(local_response(self.client, self.preset, absence, Reason::OwnAnswer)));
        }
        Some(refuse(self.client, &refusal.message))
    }

    /// The pages that may list the file, beginning with those that clients have received.
    fn page_paths(&self) -> Vec<String> {
        if self.kind.index_folder().is_none() {
            return vec![self.package_path()];
        }
        let served =
            self.state.indexes.index_versions.served_indexes(self.client, &self.subject.repository);
        let route_path = &self.client.route.settings.path;
        let served = served.iter().filter_map(|index| index.page.target.strip_prefix(route_path));
        let mut paths: Vec<_> = served.map(str::to_owned).collect();
        let lookups = self.kind.index_paths(&self.place.path).into_iter().map(|it| it.path);
        // An index in a folder of the origin, such as that of PyTorch, has its files beside or below the project's page.
        let (folder, _) = self.place.path.rsplit_once('/').unwrap_or_default();
        let project = &self.subject.repository;
        let parent = folder.strip_suffix(project).map_or(format!("{folder}/"), str::to_owned);
        let beside = (self.place.host.is_none() && !folder.is_empty())
            .then(|| format!("{parent}{}", self.package_path()));
        for path in lookups.chain(beside) {
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
        paths
    }

    /// A time at which the requested file existed, if it is stored.
    async fn stored_since(&self) -> Option<u64> {
        let reader = self.reader().anonymous();
        let path = self.client.uri.path().strip_prefix(&self.client.route.settings.path)?;
        // A tag's document is older than the version that it names.
        let path = reader.locate_anywhere(path).filter(|_| self.subject.version.is_some())?;
        let request = reader.request(&path, MirrorStep::Whole, Method::HEAD, HeaderMap::new());
        let stored =
            reader.get_stored_for(request).await.filter(|it| it.head.status().is_success())?;
        let age_s: u64 = parse_header(stored.head.headers(), &AGE).unwrap_or_default();
        Some(now_ms().saturating_sub(age_s.saturating_mul(1000)))
    }
}

/// Whether the service has no such page, or not in the form with dates.
pub(super) fn is_absent(answer: &MirrorResult) -> bool {
    let absent = [StatusCode::NOT_FOUND, StatusCode::NOT_ACCEPTABLE, StatusCode::GONE];
    answer.as_ref().is_ok_and(|response| absent.contains(&response.head.status()))
}
