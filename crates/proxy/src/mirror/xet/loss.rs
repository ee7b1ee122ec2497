//! [`LedgerLoss`]: keeps a download from going on under a new ledger, which knows nothing of its earlier terms. No I/O.
//!
//! Clients ask for the terms of a large file in several lists, and send only their token with each. So a list that does not begin at the
//! first byte is suspect if its token is older than the loss of a ledger. Times are in milliseconds since the Unix epoch.
use super::ledger::TermLedger;

/// How long such lists are refused after wrong bytes. There is a limit, because a client may begin again with the same token.
const REFUSAL_MS: u64 = 120_000;

#[derive(Debug)]
pub(super) struct LedgerLoss {
    /// When the node started, or the last round ended.
    lost_ms: u64,
    refuses_until_ms: u64,
    /// The round, if it has had a number.
    used_round: Option<u64>,
}

impl LedgerLoss {
    pub(super) fn new(started_ms: u64) -> Self {
        Self { lost_ms: started_ms, refuses_until_ms: 0, used_round: None }
    }

    /// To be called after changes of the ledger.
    pub(super) fn observe(&mut self, ledger: &TermLedger, now_ms: u64) {
        if self.used_round.take_if(|round| *round != ledger.round).is_some() {
            self.lost_ms = now_ms;
            self.refuses_until_ms = now_ms + REFUSAL_MS;
        }
        if !ledger.numbers.is_empty() {
            self.used_round = Some(ledger.round);
        }
    }

    /// Whether a token gets a further list. A ledger with a number was restored, or begun by the first list of a download.
    pub(super) fn allows(&self, ledger: &TermLedger, issued_ms: u64, now_ms: u64) -> bool {
        issued_ms > self.lost_ms
            || now_ms >= self.refuses_until_ms && self.used_round == Some(ledger.round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_token_neither_begins_a_ledger_nor_joins_the_one_after_wrong_bytes() {
        let mut ledger = TermLedger::default();
        let mut loss = LedgerLoss::new(10);
        assert!(!loss.allows(&ledger, 9, 20) && loss.allows(&ledger, 11, 20));
        ledger.numbers.insert(1);
        loss.observe(&ledger, 20);
        assert!(loss.allows(&ledger, 9, 20));
        ledger.void();
        ledger.numbers.insert(2);
        loss.observe(&ledger, 30);
        assert!(!loss.allows(&ledger, 11, 40) && loss.allows(&ledger, 31, 40));
        assert!(loss.allows(&ledger, 11, 30 + REFUSAL_MS));
    }
}
