//! Tells a package that an index in a bucket lacks from one that it refuses. A bucket answers 403 for both.
//!
//! After a 404, a client takes the package from its next index, where a stranger may have published that name. So the 403 stays unless
//! nothing suggests that the package exists. A refusal removes the stored page, so the node first stores a mark beside it.
use http::header::{CACHE_CONTROL, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_cache::CacheError;
use straightway_caching::{ResponseHead, Storable};
use straightway_mirrors::{PackageKind, StorageForm};

use super::EntryFetch;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorReader, RecordReader, fields, keys, path_of};
use crate::mirror::lookup::request_for_other_format;
use crate::origin::accounts::BACKGROUND_HEADER;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::store::complete::ResponseUpload;
use crate::store::responses::{ResponseStore, now};
use crate::upstream::{FollowedResponse, IMMUTABLE_LIFETIME, is_access_denied, is_bucket_refusal};

/// The mark is stored as a form of the page that no client asks for, so a purge of the page removes it.
const MARK_FORM: &str = "application/x.straightway.seen";
/// Maximum number of the forms and logins of one page that are looked at.
const MAX_FORMS: usize = 4096;

impl EntryFetch<'_> {
    /// Judges a 401 or a 403. Turns a bucket's denial of an unknown package into a 404.
    pub(super) async fn judge_bucket_denial(&self, followed: &mut FollowedResponse) {
        if !self.is_page_in_bucket() {
            return;
        }
        let reader = MirrorReader::for_step(self.entries, self.request, self.mirror_request);
        let path = path_of(self.request, self.mirror_request)
            .in_form(StorageForm::Document(None), MARK_FORM);
        let mark =
            reader.anonymous().request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        let store = &self.entries.store;
        if self.may_have_page(self.refused_keys()).await {
            store_mark(store, &mark).await.ok_or_log("a refused package cannot be remembered");
            return;
        }
        let is_absent = is_bucket_refusal(&followed.response)
            && self.is_anonymous_answer(followed)
            && !self.is_probe()
            && !self.may_have_record(reader).await
            && !self.may_have_any_page().await
            // The mark is stored before a page goes, so this order misses neither.
            && !store.may_contain(mark.key())
            && is_access_denied(&mut followed.response).await;
        if is_absent {
            *followed.response.status_mut() = StatusCode::NOT_FOUND;
        }
    }

    /// The keys of the page's forms that this refusal removes.
    fn refused_keys(&self) -> Vec<String> {
        let other_form = request_for_other_format(self.request, self.mirror_request);
        let other_key = other_form.map(|form| keys::key(self.entries, self.request, &form));
        other_key.into_iter().chain([self.request.key().to_owned()]).collect()
    }

    fn is_page_in_bucket(&self) -> bool {
        let subject = || self.preset.subject(&self.mirror_request.located.place);
        self.preset.family().package().is_some_and(PackageKind::has_indexes_in_buckets)
            && matches!(self.mirror_request.form(), StorageForm::Document(_))
            && subject().is_some_and(|subject| subject.version.is_none())
    }

    /// Whether the bucket itself has answered a request without any credentials.
    fn is_anonymous_answer(&self, followed: &FollowedResponse) -> bool {
        self.mirror_request.credentials.is_none()
            && !self.request.route.settings.has_route_scoped_keys()
            && followed.url.query().is_none()
            && followed.redirects.is_empty()
            && !fields::has_passed_node(followed.response.headers())
    }

    /// Whether the node asks if a page is public that a login has just got, and that may not be stored yet.
    fn is_probe(&self) -> bool {
        let headers = &self.request.headers;
        headers.contains_key(BACKGROUND_HEADER) && headers.contains_key(CACHE_CONTROL)
    }

    /// Also true if that cannot be told.
    async fn may_have_record(&self, reader: MirrorReader<'_>) -> bool {
        let records = RecordReader::load(reader, &self.mirror_request.located.place).await;
        records.is_none_or(|records| !records.all().is_empty())
    }

    /// Whether the page is stored or arriving in any form and for any login. Also true while the keys cannot be listed, as after a start.
    async fn may_have_any_page(&self) -> bool {
        let prefix = format!("{}#", self.mirror_request.key());
        if self.entries.in_flight.has_arriving_success(|key| key.starts_with(&prefix)) {
            return true;
        }
        match self.entries.store.try_sorted_keys(&prefix, MAX_FORMS).await {
            Ok(keys) => keys.len() == MAX_FORMS || self.may_have_page(keys).await,
            Err(_) => true,
        }
    }

    /// Whether one of `keys` has a page, or cannot be read.
    async fn may_have_page(&self, keys: Vec<String>) -> bool {
        // Clients get a page before it is stored. It leaves the fetches only after that, so they are searched first.
        if self
            .entries
            .in_flight
            .has_arriving_success(|key| keys.iter().any(|wanted| wanted == key))
        {
            return true;
        }
        let store = self.entries.store.uncounted();
        for key in keys {
            match store.reopen(&key).await {
                Ok(Some(stored)) if !stored.head.status().is_success() => {}
                Ok(None) => {}
                Ok(Some(_)) | Err(_) => return true,
            }
        }
        false
    }
}

/// The mark is an empty 403, so that nothing takes it for a page.
async fn store_mark(store: &ResponseStore, mark: &ProxyRequest) -> Result<(), CacheError> {
    let status = StatusCode::FORBIDDEN;
    let mut headers = HeaderMap::from_iter([(CONTENT_LENGTH, HeaderValue::from(0))]);
    fields::set_lifetime(&mut headers, mark.policy(), status, Some(IMMUTABLE_LIFETIME));
    let response = ResponseHead { status, headers: &headers };
    match mark.policy().store(&mark.head(), &response, now(), now()) {
        Ok(Storable::Whole(head)) => {
            ResponseUpload::begin(store, mark, head, 0).await?.finish().await
        }
        _ => Ok(()),
    }
}
