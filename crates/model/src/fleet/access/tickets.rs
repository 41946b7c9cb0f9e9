//! Replay protection for signed calls and tokens.
//!
//! Eviction needs no clock. When the set is full, the ticket that expires first is evicted, and any ticket that
//! expires no later is refused from then on.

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
    /// The expiry time.
    pub ends: WallTime,
    /// A nonce chosen by the signer.
    pub number: String,
}

/// The tickets that were used.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tickets {
    used: BTreeSet<Ticket>,
    forgotten: WallTime,
}

impl Tickets {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }

    /// Checks that the ticket is unused. `what` names its kind in the error message.
    ///
    /// # Errors
    /// The ticket was already used, or is so old that its record may have been evicted.
    pub fn check(&self, what: &str, ticket: &Ticket) -> Result<(), Refusal> {
        if ticket.ends <= self.forgotten || self.used.contains(ticket) {
            return Err(Rejection::TicketReused { kind: what.into() }.into());
        }
        Ok(())
    }

    /// Marks the ticket as used.
    pub fn take(&mut self, ticket: Ticket) {
        self.used.insert(ticket);
        if TICKETS_KEPT < self.used.len()
            && let Some(first) = self.used.pop_first()
        {
            self.forgotten = first.ends;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicted_ticket_cannot_be_reused() {
        let ticket = |ends| Ticket { ends: WallTime(ends), number: "n".into() };
        let mut tickets = Tickets::default();
        for ends in 1..=2000 {
            assert_eq!(tickets.check("call", &ticket(ends)), Ok(()));
            tickets.take(ticket(ends));
        }
        assert_eq!(tickets.used.len(), TICKETS_KEPT);
        assert!((1..=2000).all(|ends| tickets.check("call", &ticket(ends)).is_err()));
    }
}
