//! The registry changes a crate's index, and a member cannot note that at once. All members must still know of it in the next outage.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::Run;
use super::refresh::withdraw_or_offer;
use super::view::listed_in;
use crate::node::commands::CommandResult;
use crate::node::routes::NAME_LIFETIME;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::{AFTERMATH, NOTICE_TIME};
use crate::scenario::Pick;
use crate::world::catalog::Repository;
use crate::world::packages::Package;
use crate::world::service::HeldPart;
use crate::world::time::Task;

/// Some clients give up after ten seconds, of which the network needs a part.
const CLIENT_PATIENCE: Duration = Duration::from_secs(8);
/// Longer than the node waits for any answer.
const SILENCE: Duration = Duration::from_mins(3);
/// The latency of a registry that is not slow.
pub(super) const USUAL_LATENCY: Duration = Duration::from_millis(20);

type IndexRequest = Task<CommandResult<BTreeMap<Package, bool>>>;

/// The member that a client asks, and the login that it sends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Client(pub(super) Pick, pub(super) Option<&'static str>);

#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    /// The registry withdraws the version, or offers it again.
    Version(Package),
    /// The registry answers 404 for the index.
    DropCrate,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Hindrance {
    /// Each answer of the registry takes this long. Only one client asks.
    Latency(Duration),
    /// The registry answers the client's request, and never those that follow from it. It answers the next client.
    Silence,
    /// The member is cut off before it gets the further answers, so the ledger does not get its note. It is killed if the others are no
    /// majority.
    CutOff,
    /// The member is killed at that point.
    Kill,
}

impl Hindrance {
    /// A client waits three seconds for a confirmation, and four for an index.
    pub(super) const ALL: [Self; 6] = [
        Self::Latency(Duration::from_secs(2)),
        Self::Latency(Duration::from_millis(3500)),
        Self::Latency(Duration::from_secs(6)),
        Self::Silence,
        Self::CutOff,
        Self::Kill,
    ];
}

/// Makes the change, and has clients ask for the index. Expects that the indexes are stale, as they are after a check.
pub(super) fn change_despite(
    run: &mut Run,
    client: Client,
    change: Change,
    hindrance: Hindrance,
) -> Result<(), Violation> {
    // Only a kept crate is sure to have an index that a client can get in time.
    if run.kept().is_empty() {
        return Ok(());
    }
    // A page that lacks a version may need no confirmation, but a 404 does.
    let needs_confirmation = matches!(change, Change::DropCrate)
        && run.kept_from_service().any(|version| !run.withdrawn.contains(&version));
    match change {
        Change::Version(version) => withdraw_or_offer(run, version),
        Change::DropCrate => {
            run.withdrawn.extend(run.kind.packages());
            run.kind.publish(&run.site.service, &run.withdrawn);
        }
    }
    run.site.service.state().held_part = Some(HeldPart::Head);
    let request = request_index(run, client);
    if let Hindrance::Latency(latency) = hindrance {
        while answer_after(run, latency) {}
        run.site.service.state().end_delay();
        run.end(request)?;
    } else {
        let is_confirming = answer_after(run, USUAL_LATENCY) && holds_request(run);
        Invariant::Sound.demand(
            is_confirming || !needs_confirmation,
            format_args!("there is no confirmation to hinder"),
        )?;
        fail_confirmation(run, client, request, hindrance)?;
        let listed = run.end(request_index(run, client))?;
        Invariant::ViewsAgree.demand(
            run.marks_withdrawals(&listed),
            format_args!("the next client gets {listed:?}"),
        )?;
        run.site.timeline.pass(NOTICE_TIME);
    }

    // Nothing can correct the records now.
    run.site.service.state().is_down = true;
    let verdict = run.check_views(true);
    run.site.service.state().is_down = false;
    run.site.timeline.pass(AFTERMATH);
    verdict
}

/// Lets the registry's next answer through after `latency`, and holds the further ones. `false`: no request has come.
pub(super) fn answer_after(run: &Run, latency: Duration) -> bool {
    if !holds_request(run) {
        return false;
    }
    run.site.timeline.run_until(latency, || false);
    let mut service = run.site.service.state();
    service.end_delay();
    service.held_part = Some(HeldPart::Head);
    true
}

/// Whether the registry holds a request, or gets one soon.
fn holds_request(run: &Run) -> bool {
    run.site.timeline.run_until(NAME_LIFETIME, || run.site.service.state().is_holding())
}

fn fail_confirmation(
    run: &mut Run,
    client: Client,
    request: IndexRequest,
    hindrance: Hindrance,
) -> Result<(), Violation> {
    let member = run.site.pick_present(client.0);
    match hindrance {
        Hindrance::Silence => {
            run.site.service.state().held_part = None;
            run.end(request)?;
            run.site.timeline.run_until(SILENCE, || false);
        }
        Hindrance::CutOff if run.site.can_spare_member() => run.site.set_cut_off(member, true),
        _ => {
            run.site.kill(member);
            run.site.start_machine(member)?;
        }
    }
    run.site.service.state().end_delay();
    run.site.timeline.pass(AFTERMATH);
    run.site.set_cut_off(member, false);
    run.site.timeline.pass(AFTERMATH);
    Ok(())
}

/// Starts a request for the index, which ends with what that lists. It fails if the client has to wait too long.
fn request_index(run: &Run, Client(pick, login): Client) -> IndexRequest {
    let kind = run.kind;
    let path = kind.root() + kind.index_path().expect("an index");
    run.spawn(pick, |node| async move {
        let download = node.download(Repository::Image, &path, login);
        let answer = timeout(CLIENT_PATIENCE, download).await?;
        listed_in(kind, &answer.map_err(|status| format!("the index has the status {status}"))?)
    })
}
