//! [`Installs`]: the plans of the clients that are installing packages, and the node's limits for fetching ahead of them.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use straightway_mirrors::{InstallItem, InstallPlan};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::index_versions::route_and_credentials;
use crate::bounded_table::BoundedTable;
use crate::clock::now_ms;
use crate::request::ProxyRequest;

const MAX_INSTALLS: usize = 32;
/// After such a pause, a client's requests count as another install.
const PLAN_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The clients behind one address may never pause.
const MAX_PLAN_AGE: Duration = Duration::from_mins(5);
const MAX_ITEMS: usize = 8192;
/// Maximum number of running guesses. They leave clients three quarters of the new requests to an origin and of the memory for storing.
/// More of them make an install slower on two cores.
const MAX_RUNNING: usize = 32;
/// No guess starts while this many bytes were fetched ahead, and are neither asked for nor paid off.
const MAX_DEBT_BYTES: u64 = 16 << 20;
/// So many bytes that clients need from the service pay off one that was fetched in vain.
const NEEDED_PER_WASTED: u64 = 5;
/// How often the debt is forgiven. On a warm node, clients need too few bytes to pay it off.
const DEBT_PERIOD: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(super) struct Installs {
    /// By route, login and address.
    by_client: BoundedTable<Arc<Install>, MAX_INSTALLS>,
    /// By route and item, the bytes that were fetched ahead and that no client has asked for yet.
    unclaimed: BoundedTable<u64, MAX_ITEMS>,
    permits: Arc<Semaphore>,
    debt: Mutex<Debt>,
}

#[derive(Debug, Default)]
pub(super) struct Install {
    pub(super) plan: Mutex<InstallPlan>,
    /// By the clock that also ages stored documents. Zero before the first request.
    last_request_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct Debt {
    bytes: u64,
    forgiven_ms: u64,
    /// The moving average of the downloads, which stands in for the length of each running guess.
    usual_bytes: u64,
}

impl Default for Installs {
    fn default() -> Self {
        Self {
            by_client: BoundedTable::default(),
            unclaimed: BoundedTable::default(),
            permits: Arc::new(Semaphore::new(MAX_RUNNING)),
            debt: Mutex::default(),
        }
    }
}

impl Installs {
    pub(super) fn of_client(&self, request: &ProxyRequest) -> Arc<Install> {
        let client = (route_and_credentials(request), request.client.address);
        let install = self.by_client.get_or_renew(client, |install, age| {
            let last_request_ms = install.last_request_ms.load(Ordering::Relaxed);
            age < MAX_PLAN_AGE
                && (last_request_ms == 0 || time_since(last_request_ms) < PLAN_IDLE_TIMEOUT)
        });
        install.last_request_ms.store(now_ms(), Ordering::Relaxed);
        install
    }

    /// Returns the permit for one more guess, if the limits allow that.
    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let running = (MAX_RUNNING - self.permits.available_permits()) as u64;
        let mut debt = self.debt.lock();
        if time_since(debt.forgiven_ms) >= DEBT_PERIOD {
            *debt = Debt { forgiven_ms: now_ms(), ..Debt::default() };
        }
        let has_credit = debt.bytes + running * debt.usual_bytes < MAX_DEBT_BYTES;
        has_credit.then(|| self.permits.clone().try_acquire_owned().ok())?
    }

    /// Counts a download that no client has asked for yet.
    pub(super) fn note_unclaimed(&self, request: &ProxyRequest, item: &InstallItem, bytes: u64) {
        let mut debt = self.debt.lock();
        debt.bytes += bytes;
        debt.note_length(bytes);
        self.unclaimed.insert((request.route.name(), item), bytes);
    }

    /// Counts a client's request. Returns whether it is the first for an item that was fetched ahead.
    pub(super) fn claim(&self, request: &ProxyRequest, item: &InstallItem) -> bool {
        let Some(bytes) = self.unclaimed.remove((request.route.name(), item)) else { return false };
        self.debt.lock().pay_off(bytes + bytes / NEEDED_PER_WASTED);
        true
    }

    /// Counts a download that a client has asked for.
    pub(super) fn note_needed(&self, bytes: u64) {
        let mut debt = self.debt.lock();
        debt.pay_off(bytes / NEEDED_PER_WASTED);
        debt.note_length(bytes);
    }
}

impl Debt {
    fn pay_off(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    fn note_length(&mut self, bytes: u64) {
        self.usual_bytes = (31 * self.usual_bytes + bytes.min(MAX_DEBT_BYTES)) / 32;
    }
}

fn time_since(time_ms: u64) -> Duration {
    Duration::from_millis(time_ms.abs_diff(now_ms()))
}
