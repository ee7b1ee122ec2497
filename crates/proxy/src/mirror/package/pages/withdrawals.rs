//! Notices that the service has withdrawn a recorded file or lists it again, and has the ledger note that.
//!
//! Pages, `ls` and bundles then go by the record, so they agree in each form, on each member, and without the service. A stored page may
//! be older than the record, so it only raises a doubt, which the service has to confirm.
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_LENGTH, DATE, ETAG};
use http::{HeaderMap, Method, Response, StatusCode};
use straightway_mirrors::record::{RecordReason, StoredRecord};
use straightway_mirrors::{ReleaseTable, StorageForm};

use super::confirmations::Occasion;
use super::{PackagePages, PageCaches};
use crate::cache::response::CacheResult;
use crate::changes::ChangeSnapshot;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorEntries, RecordReader, StepSource};
use crate::mirror::lookup::{LateAnswer, ResourceLookup};
use crate::mirror::package::made_pages::{PageSource, SourceVersion};
use crate::mirror::package::release_tables::with_weight;
use crate::origin::source::SecondHand;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::records::{RecordSource, WithdrawalChange};
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::upstream::{FromBackup, StatusClass};

/// The files for which a page contradicts their records.
#[derive(Default, Hash)]
struct Doubts {
    /// Those that this client's page can settle.
    own: Vec<WithdrawalChange>,
    /// Whether the page for clients without a login has to settle some, because a login may see less.
    needs_public_page: bool,
}

/// The work that settles [`Doubts`].
#[derive(Default)]
struct Inquiry {
    /// The changes for which the service need not be asked again.
    confirmed: Vec<WithdrawalChange>,
    /// The pages to ask it for.
    pages: Vec<MirrorRequest>,
    expects_404: bool,
}

/// An owned copy of a client's lookup of a page, for tasks that outlive the request.
struct DetachedPage {
    entries: Arc<MirrorEntries>,
    caches: Arc<PageCaches>,
    client_request: ProxyRequest,
    mirror_request: MirrorRequest,
    source: StepSource,
}

impl DetachedPage {
    fn new(pages: PackagePages<'_>, mirror_request: MirrorRequest) -> Self {
        let client = pages.lookup.client_request;
        Self {
            entries: pages.lookup.entries.clone(),
            caches: pages.caches.clone(),
            client_request: client.subrequest(Method::GET, client.headers.clone()),
            mirror_request,
            source: pages.lookup.source.clone(),
        }
    }

    fn lookup(&self) -> ResourceLookup<'_> {
        ResourceLookup {
            entries: &self.entries,
            client_request: &self.client_request,
            mirror_request: self.mirror_request.clone(),
            source: self.source.clone(),
        }
    }
}

impl PackagePages<'_> {
    /// Compares the service's answer with the records, if it is about a package's page. Returns whether the page was renewed.
    /// `record_watch` has begun with the request.
    pub(crate) async fn note_withdrawals(
        &self,
        head: &Response<()>,
        CacheResult { served, reason, .. }: CacheResult,
        record_watch: Option<&ChangeSnapshot>,
    ) -> bool {
        if let Some(late) = head.extensions().get::<LateAnswer>() {
            self.note_late_withdrawals(late.clone());
            return false;
        }
        if is_from_backup(head) {
            return false;
        }
        let Some(records) = self.records_to_compare().await else { return false };
        let headers = head.headers();
        let version = (headers.get(ETAG).or(headers.get(DATE)), headers.get(CONTENT_LENGTH));
        let listing = if self.is_gone(head, reason) {
            Some(Arc::new(ReleaseTable::gone()))
        } else if is_current_page(head, reason) {
            let read = async {
                let planned = headers.get(ETAG).cloned().map(SourceVersion::Current);
                let page = self.current_page(planned.as_ref()).await?;
                self.table_of(page).await.map(with_weight)
            };
            // `Date` cannot show a change within the same second, and a new page may not be stored yet.
            if reason.is_some() && !headers.contains_key(ETAG) {
                self.caches.tables.releases.remove(self.page_key());
                read.boxed().await.map(|(listing, _)| Arc::new(listing))
            } else {
                self.caches
                    .tables
                    .releases
                    .find_or_make(self.page_key(), version, read.boxed())
                    .await
            }
        } else {
            None
        };
        let Some(listing) = listing else { return false };
        let doubts = self.doubts(&records, &listing).await;
        if doubts.own.is_empty() && !doubts.needs_public_page {
            return false;
        }
        // The service need not confirm what it has just sent. But a record that has changed meanwhile may be newer than that.
        let is_confirmed = is_first_hand(head, served)
            && headers.contains_key(ETAG)
            && record_watch.is_some_and(ChangeSnapshot::is_unchanged);
        let mut inquiry = Inquiry { expects_404: listing.is_gone, ..Inquiry::default() };
        let own_page = &self.lookup.mirror_request;
        if doubts.needs_public_page {
            inquiry.pages.push(own_page.without_login());
        }
        let needs_own_page = !is_confirmed && !doubts.own.is_empty();
        if needs_own_page {
            inquiry.pages.push(own_page.clone());
        } else if is_confirmed {
            inquiry.confirmed.clone_from(&doubts.own);
        }
        let is_stand_in = reason == Some(Reason::OriginError);
        let occasion = Occasion {
            id: (version, headers.get(DATE), &doubts),
            // A kept page stays the same for each 404 behind it, and a 404 need not have a `Date`.
            is_new_answer: is_stand_in || is_first_hand(head, served),
        };
        let tasks = &self.lookup.entries.background;
        let page_key = self.page_key();
        let confirm = || self.confirmation(records.source.clone(), inquiry);
        let is_settled =
            self.caches.confirmations.run_once(tasks, &page_key, occasion, confirm).await;
        is_settled && needs_own_page && !is_stand_in
    }

    /// Runs [`Self::note_withdrawals`] in the background when `late` arrives. If a service is always slow, no client may see its answers.
    pub(crate) fn note_late_withdrawals(&self, late: LateAnswer) {
        let page = DetachedPage::new(*self, self.lookup.mirror_request.clone());
        self.lookup.entries.background.spawn(async move {
            let pages = PackagePages { lookup: &page.lookup(), caches: &page.caches };
            pages.compare_late_answer(late).await;
        });
    }

    async fn compare_late_answer(&self, late: LateAnswer) -> Option<()> {
        // In an outage, only the pages with records may hold a task.
        self.records_to_compare().await?;
        let (head, result) = late.wait().await?;
        let own_page = &self.lookup.mirror_request;
        let is_refusal = StatusClass::from_status(head.status()) == StatusClass::Denied;
        if is_refusal && own_page.credentials.is_some() {
            // After a refusal in time, the client would have got the public page.
            let page = DetachedPage::new(*self, own_page.without_login());
            let pages = PackagePages { lookup: &page.lookup(), caches: &page.caches };
            let public = pages.lookup.resolve_and_send().await;
            let public = public.ok_or_log("an anonymous request has failed")?;
            pages.note_withdrawals(&public.head, public.result, None).await;
        } else {
            self.note_withdrawals(&head, result, None).await;
        }
        Some(())
    }

    /// Returns the package's records, if the request is for a page of the service that should list some of them.
    async fn records_to_compare(&self) -> Option<RecordReader<'_>> {
        if self.lookup.client_request.is_offline()
            || !matches!(self.lookup.source, StepSource::Cache)
            || !matches!(self.lookup.mirror_request.form(), StorageForm::Document(_))
        {
            return None;
        }
        let place = &self.lookup.mirror_request.located.place;
        let records = RecordReader::load(self.lookup.reader(), place).await?;
        let is_page =
            records.name.version.is_none() && !self.described_by_page(&records).is_empty();
        is_page.then_some(records)
    }

    /// Returns a task that has the ledger follow the service without the client. It yields whether that has worked for all pages.
    fn confirmation(
        &self,
        source: Arc<dyn RecordSource>,
        inquiry: Inquiry,
    ) -> BoxFuture<'static, bool> {
        let route = self.lookup.client_request.route.clone();
        let pages: Vec<_> =
            inquiry.pages.into_iter().map(|request| DetachedPage::new(*self, request)).collect();
        Box::pin(async move {
            if !inquiry.confirmed.is_empty() {
                source.note_withdrawals(route, inquiry.confirmed).await;
            }
            let mut is_settled = true;
            for page in pages {
                let pages = PackagePages { lookup: &page.lookup(), caches: &page.caches };
                is_settled &= pages.settle_doubts(inquiry.expects_404).await.is_some();
            }
            is_settled
        })
    }

    /// Asks the service for the page, and has the ledger follow its answer. Returns `None` if either fails.
    async fn settle_doubts(&self, expects_404: bool) -> Option<()> {
        let place = &self.lookup.mirror_request.located.place;
        // The records come first, so that the answer cannot undo what is noted while it is on its way.
        let records = RecordReader::load(self.lookup.reader(), place).await?;
        let listing = self.current_listing(expects_404).await?;
        let changes = self.doubts(&records, &listing).await.own;
        if changes.is_empty() {
            return Some(());
        }
        let route = self.lookup.client_request.route.clone();
        records.source.clone().note_withdrawals(route, changes).await;
        let records = RecordReader::load(self.lookup.reader(), place).await?;
        self.doubts(&records, &listing).await.own.is_empty().then_some(())
    }

    /// Returns what the service lists now. Also renews the stored page, unless that is kept and `expects_404`.
    async fn current_listing(&self, expects_404: bool) -> Option<ReleaseTable> {
        let failure = "a withdrawal cannot be confirmed";
        let path = self.lookup.node_path();
        let reader = self.lookup.reader();
        let ResourceLookup { entries, source, .. } = self.lookup;
        let request = reader.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        // The cache hides a 404 behind a kept page, and does not revalidate a fresh page that has no validator.
        let fetched = if expects_404 && entries.store.is_kept_anywhere(request.key()) {
            None
        } else {
            Some(reader.fetch(&path, MirrorStep::Whole).await.ok_or_log(failure)?)
        };
        let fetched = fetched.filter(|it| is_first_hand(&it.head, it.result.served));
        let response = match fetched {
            Some(response) => response,
            None => source.bypass(&entries.cache, &Arc::new(request)).await.ok_or_log(failure)?,
        };
        if is_from_backup(&response.head) {
            None
        } else if is_not_found(&response.head) {
            Some(ReleaseTable::gone())
        } else if is_current_page(&response.head, response.result.reason) {
            self.table_of(PageSource::current(response)?).await
        } else {
            None
        }
    }

    async fn doubts(&self, records: &RecordReader<'_>, listing: &ReleaseTable) -> Doubts {
        let has_login = self.lookup.mirror_request.credentials.is_some();
        let scope = self.lookup.client_request.route.key_scope();
        let mut doubts = Doubts::default();
        for StoredRecord { artifact, reason, .. } in self.described_by_page(records) {
            for file in &artifact.files {
                let is_withdrawn = !file.is_withdrawn;
                if listing.omits(&artifact.version, &file.name) != Some(is_withdrawn) {
                    continue;
                }
                // The service must have offered the file to this client before.
                let was_public = artifact.is_listed_in(&scope);
                let is_proved = match (has_login, *reason == RecordReason::Imported) {
                    (true, _) if was_public => {
                        doubts.needs_public_page = true;
                        false
                    }
                    _ if was_public || !is_withdrawn => true,
                    (false, true) => listing.has_published(&artifact.version),
                    // Earlier releases noted no readers. A private package may answer 404 here.
                    (false, false) => file.readers.is_unknown() && !listing.is_gone,
                    // A service may also answer 404 to a login that it has revoked.
                    (true, _) if listing.is_gone => false,
                    (true, is_imported) => {
                        !is_imported
                            && !file.readers.is_unknown()
                            && !file.readers.needed_no_login()
                            && records.may_read_any(artifact, file).await
                    }
                };
                doubts.own.extend(is_proved.then(|| WithdrawalChange {
                    repository: artifact.repository.clone(),
                    version: artifact.version.clone(),
                    index: artifact.index.clone(),
                    file: file.name.clone(),
                    is_withdrawn,
                }));
            }
        }
        doubts
    }

    /// The records of the service's versions that belong on the requested page.
    fn described_by_page<'r>(&self, records: &'r RecordReader<'_>) -> Vec<&'r StoredRecord> {
        let place = &self.lookup.mirror_request.located.place;
        let Some(page) = self.empty_page(records) else { return Vec::new() };
        let mut all = records.all();
        all.retain(|record| !record.artifact.is_own && page.lists(&record.artifact));
        // Clients choose the URL, and a 404 for another path, query or host says nothing about the package.
        let is_own_page = all
            .first()
            .and_then(|record| records.kind.rules().list_path(&record.artifact))
            .and_then(|path| self.lookup.reader().locate_anywhere(&path))
            .is_some_and(|listed| {
                let listed = &listed.located.place;
                let decoded = percent_encoding::percent_decode_str;
                (&listed.host, &listed.query) == (&place.host, &place.query)
                    && decoded(&listed.path).eq(decoded(&place.path))
            });
        if !is_own_page {
            all.clear();
        }
        all
    }

    /// Whether the service no longer knows the package. The cache then answers with the kept page, as in an outage.
    fn is_gone(&self, head: &Response<()>, reason: Option<Reason>) -> bool {
        is_not_found(head)
            || reason == Some(Reason::OriginError)
                && self.lookup.entries.cache.take_disappearance(&self.page_key())
    }
}

/// Whether an origin has sent the response for this very request.
fn is_first_hand(head: &Response<()>, served: ProxyCacheOutcome) -> bool {
    use ProxyCacheOutcome::{Bypass, Miss, Revalidated};
    matches!(served, Miss | Revalidated | Bypass) && head.extensions().get::<SecondHand>().is_none()
}

fn is_not_found(head: &Response<()>) -> bool {
    matches!(head.status(), StatusCode::NOT_FOUND | StatusCode::GONE)
}

/// A backup origin may lag behind the service.
fn is_from_backup(head: &Response<()>) -> bool {
    head.extensions().get::<FromBackup>().is_some()
}

fn is_current_page(head: &Response<()>, reason: Option<Reason>) -> bool {
    matches!(head.status(), StatusCode::OK | StatusCode::NOT_MODIFIED)
        && reason != Some(Reason::OriginError)
}
