//! Replay protection for signed calls and tokens.
//!
//! Eviction needs no clock. When the set is full, the ticket that expires first is evicted, and any
//! ticket that expires no later is refused from then on.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    fleet::{Refusal, Rejection},
    time::WallTime,
};

/// Must exceed the number of tickets that are valid at any one time.
const TICKETS_KEPT: usize = 1024;

/// Uniquely identifies a signed call or a token. Both fields are signed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    #[serde(rename = "ends")]
    pub expires_at: WallTime,
    /// A nonce chosen by the signer.
    #[serde(rename = "number")]
    pub nonce: String,
}

/// The tickets that were used.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tickets {
    used: BTreeSet<Ticket>,
    #[serde(rename = "forgotten")]
    evicted_until: WallTime,
}

impl Tickets {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }

    /// Checks that the ticket is unused. `kind` describes it in the error message.
    ///
    /// # Errors
    /// The ticket was already used, or is so old that its record may have been evicted.
    pub fn check(&self, kind: &str, ticket: &Ticket) -> Result<(), Refusal> {
        if ticket.expires_at <= self.evicted_until || self.used.contains(ticket) {
            return Err(Rejection::TicketReused { kind: kind.into() }.into());
        }
        Ok(())
    }

    /// Marks the ticket as used.
    pub fn mark_used(&mut self, ticket: Ticket) {
        self.used.insert(ticket);
        if self.used.len() > TICKETS_KEPT
            && let Some(first) = self.used.pop_first()
        {
            self.evicted_until = first.expires_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicted_ticket_cannot_be_reused() {
        let ticket = |expires_at| Ticket { expires_at: WallTime(expires_at), nonce: "n".into() };
        let mut tickets = Tickets::default();
        for expires_at in 1..=2000 {
            assert_eq!(tickets.check("call", &ticket(expires_at)), Ok(()));
            tickets.mark_used(ticket(expires_at));
        }
        assert_eq!(tickets.used.len(), TICKETS_KEPT);
        assert!((1..=2000).all(|expires_at| tickets.check("call", &ticket(expires_at)).is_err()));
    }
}
