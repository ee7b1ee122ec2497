//! [`RuleGaps`]: where a mirror's rules have turned out not to work with its service, for the node's health.
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long health names a gap after a request has last met it.
const GAP_LIFETIME: Duration = Duration::from_mins(15);

#[derive(Debug, Clone, Copy)]
pub(crate) enum RuleGap {
    /// `min_age` has refused the releases of a page without dates.
    UndatedPage,
    /// An index has sent a client to another server for its files.
    DirectDownload,
}

/// When a request has last met each [`RuleGap`] of one route.
#[derive(Debug, Default)]
pub(crate) struct RuleGaps([Mutex<Option<Instant>>; RuleGap::ALL.len()]);

impl RuleGap {
    const ALL: [Self; 2] = [Self::UndatedPage, Self::DirectDownload];

    /// Anybody may read the node's health, so this has nothing that a client has asked for.
    fn message(self, route: &str) -> String {
        match self {
            Self::UndatedPage => format!(
                "an index of the mirror {route} states no dates, so min_age refuses its releases; list its packages in except, or give it a route without min_age"
            ),
            Self::DirectDownload => format!(
                "an index of the mirror {route} sends clients to another host, where deny and deny_file do not hold; let clients send the node's token as a bearer token, and give base_url no query"
            ),
        }
    }
}

impl RuleGaps {
    /// Notes the `gap`. If it is new, logs it with the page or the host at which it was met.
    pub(crate) fn note(&self, gap: RuleGap, route: &str, at: &str) {
        let previous = self.0[gap as usize].lock().replace(Instant::now());
        if !is_recent(previous) {
            tracing::warn!(at, "{}", gap.message(route));
        }
    }

    pub(super) fn messages(&self, route: &str) -> Vec<String> {
        let gaps = RuleGap::ALL.into_iter().filter(|gap| is_recent(*self.0[*gap as usize].lock()));
        gaps.map(|gap| gap.message(route)).collect()
    }
}

fn is_recent(met_at: Option<Instant>) -> bool {
    met_at.is_some_and(|met_at| met_at.elapsed() < GAP_LIFETIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gap_is_named_until_no_request_has_met_it_for_a_while() {
        let gaps = RuleGaps::default();
        for _ in 0..2 {
            gaps.note(RuleGap::UndatedPage, "pypi", "simple/secret/");
            tokio::time::advance(GAP_LIFETIME * 2 / 3).await;
            assert_eq!(gaps.messages("pypi"), [RuleGap::UndatedPage.message("pypi")]);
        }
        tokio::time::advance(GAP_LIFETIME / 2).await;
        assert_eq!(gaps.messages("pypi"), [""; 0]);
    }
}
