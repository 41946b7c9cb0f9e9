//! Numbers that are used once: of signed calls, and of tokens.
//!
//! No clock is needed to forget them. When there are too many, the one that ends first goes, and all that end no later are refused from then on.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{fleet::Refusal, time::WallTime};

/// More than are valid at any time.
const KEPT: usize = 1024;

/// What makes a signed call or a token unique. Both fields are signed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// When it stops being valid.
    pub ends: WallTime,
    /// Drawn by its signer.
    pub number: String,
}

/// The tickets that were used.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tickets {
    used: BTreeSet<Ticket>,
    forgotten: WallTime,
}

impl Tickets {
    /// Whether none was ever used.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }

    /// Refuses the ticket of this `what` if it was used, or may have been.
    ///
    /// # Errors
    /// It was.
    pub fn check(&self, what: &str, ticket: &Ticket) -> Result<(), Refusal> {
        if ticket.ends <= self.forgotten || self.used.contains(ticket) {
            return Err(Refusal::NotAllowed(format!("this {what} was used before, and counts only once")));
        }
        Ok(())
    }

    /// Uses one up.
    pub fn take(&mut self, ticket: Ticket) {
        self.used.insert(ticket);
        if KEPT < self.used.len()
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
    fn a_ticket_that_is_forgotten_stays_used() {
        let ticket = |ends| Ticket { ends: WallTime(ends), number: "n".into() };
        let mut tickets = Tickets::default();
        for ends in 1..=2000 {
            assert_eq!(tickets.check("call", &ticket(ends)), Ok(()));
            tickets.take(ticket(ends));
        }
        assert_eq!(tickets.used.len(), KEPT);
        assert!((1..=2000).all(|ends| tickets.check("call", &ticket(ends)).is_err()));
    }
}
