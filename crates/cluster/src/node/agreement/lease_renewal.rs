//! Renews the lease that lets this member serve reads locally, and tells the leader as soon as this member has applied a removal.
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::error::ClusterError;
use crate::lease::{ASK_EVERY, Ask, Grant, LENGTH, boot_clock};
use crate::node::agreement::leader::LeaderClient;
use crate::node::peers::methods;
use crate::node::threads::inbox::DriverInput;
use crate::node::threads::lease::ServeLease;
use crate::timer::sleep_until_next_period;

/// The timeout of a lease request. After this time, the granted lease would be too close to its expiry to be useful. Requests may overlap,
/// because latency between members can be high.
const LEASE_REQUEST_TIMEOUT: Duration = LENGTH.saturating_sub(ASK_EVERY);
/// Maximum number of concurrent lease requests.
const MAX_CONCURRENT_REQUESTS: usize = 3;

/// Periodically renews the lease that lets this member serve reads locally, until the node stops.
pub(crate) async fn renew_periodically(client: Weak<LeaderClient>, lease: Arc<ServeLease>) {
    let Some(mut leader_watch) = client.upgrade().map(|client| client.progress.watch()) else {
        return;
    };
    // Simulate a leader change, so that the loop sends the first request at once.
    leader_watch.mark_changed();
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            () = sleep_until_next_period(ASK_EVERY) => {}
            // Ask the new leader at once.
            changed = leader_watch.changed() => match changed {
                Ok(()) => requests.abort_all(),
                Err(_) => return,
            },
        }
        while let Some(result) = requests.try_join_next() {
            if let Ok(Err(error)) = result {
                tracing::debug!(%error, "the serve lease was not renewed");
            }
        }
        let Some(client) = client.upgrade() else { return };
        let leader = leader_watch.borrow_and_update().leader;
        if leader != 0 && requests.len() < MAX_CONCURRENT_REQUESTS {
            let lease = lease.clone();
            requests.spawn(async move { renew_once(&client, &lease, leader).await });
        }
    }
}

async fn renew_once(
    client: &LeaderClient,
    lease: &ServeLease,
    leader: u64,
) -> Result<(), ClusterError> {
    let request = lease.holder.lock().ask(boot_clock());
    let renewal = async {
        if leader == client.id() {
            client.ask_driver(|reply| DriverInput::RequestLease(leader, request, reply)).await
        } else {
            let reply = client
                .peers
                .call(leader, methods::LEASE, encode(&request), LEASE_REQUEST_TIMEOUT)
                .await?;
            Grant::decode(&reply)
        }
    };
    let grant = tokio::time::timeout(LEASE_REQUEST_TIMEOUT, renewal).await.map_err(|_| {
        ClusterError::Timeout { what: "a serve lease", waited: LEASE_REQUEST_TIMEOUT }
    })??;
    lease.holder.lock().granted(&grant, boot_clock());
    Ok(())
}

fn encode(request: &Ask) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&request.encode())
}

/// Sends the applied index to the leader after each removal, so that the leader can acknowledge purges early. Runs until the node stops.
pub(crate) async fn report_applied(client: Weak<LeaderClient>, lease: Arc<ServeLease>) {
    loop {
        lease.wait_for_removal().await;
        let Some(client) = client.upgrade() else { return };
        let leader = client.progress.leadership().leader;
        let applied_index = client.peers.catalogue.applied().index;
        if leader != 0 && leader != client.id() {
            // If this fails, the next request for a lease reports the same index.
            let payload = methods::encode_index(applied_index);
            let _ =
                client.peers.call(leader, methods::APPLIED, payload, LEASE_REQUEST_TIMEOUT).await;
        }
    }
}
