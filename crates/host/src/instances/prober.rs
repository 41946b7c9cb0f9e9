//! Presents the probes of all instances as a single probe.

use std::{net::SocketAddr, sync::Arc};

use futures_util::future::join_all;
use ports::{ProbeSpec, Prober, prober::ProbeFailure};

use super::{Count, Selection, address_of};

/// Probes every instance with its own prober. Callers pass the address of the first instance.
#[derive(Debug)]
pub struct Probers<P> {
    probers: Arc<[P]>,
    count: Arc<Count>,
    selected: Selection,
}

impl<P: Prober> Probers<P> {
    /// Creates a prober for each possible instance.
    pub fn new(make: impl FnMut(usize) -> P, count: Arc<Count>) -> Self {
        Self {
            probers: (0..count.upper_bound()).map(make).collect(),
            count,
            selected: Selection::default(),
        }
    }

    /// The same probers, limited to `selected`.
    #[must_use]
    pub fn select(&self, selected: Selection) -> Self {
        Self { probers: self.probers.clone(), count: self.count.clone(), selected }
    }
}

#[ports::async_trait]
impl<P: Prober> Prober for Probers<P> {
    /// Passes if all pass. Otherwise reports the first failure. If any instance has answered, so
    /// has the service.
    async fn probe(&self, spec: &ProbeSpec, address: SocketAddr) -> Result<(), ProbeFailure> {
        let instances = self.count.current();
        let probes = self.selected.of(self.probers.iter().take(instances));
        let probes = probes.map(|(number, prober)| async move {
            let result = prober.probe(spec, address_of(address, number)).await;
            if !matches!(result, Err(ProbeFailure::NotRun(_))) {
                let serves = matches!(
                    result,
                    Ok(()) | Err(ProbeFailure::ServerError(_) | ProbeFailure::TurnedAway(..))
                );
                self.count.last_checks.record_probe(number, serves);
            }
            (number, result)
        });
        let probes: Vec<_> = probes.collect();
        let with_label = |number: usize, message: String| match instances {
            1 => message,
            _ => format!("instance {number}: {message}"),
        };
        let probed = join_all(probes).await;
        let has_answer = probed.iter().any(|(_, result)| {
            matches!(
                result,
                Ok(())
                    | Err(ProbeFailure::Failed(_)
                        | ProbeFailure::Rejected(_)
                        | ProbeFailure::ServerError(_)
                        | ProbeFailure::TurnedAway(..))
            )
        });
        let failed =
            probed.into_iter().filter_map(|(number, probed)| Some((number, probed.err()?)));
        // A busy instance must not hide a broken one. A probe that could not run says least.
        let rank = |(_, failure): &(usize, ProbeFailure)| match failure {
            ProbeFailure::TurnedAway(..) => 4,
            // It may count as a pass.
            ProbeFailure::ServerError(_) => 3,
            ProbeFailure::NotRun(_) => 2,
            ProbeFailure::TimedOut(_) => 1,
            _ => 0,
        };
        let Some((number, failure)) = failed.min_by_key(rank) else {
            return Ok(());
        };

        let message = with_label(number, failure.to_string());
        Err(match failure {
            ProbeFailure::NotRun(_) => ProbeFailure::NotRun(message),
            ProbeFailure::TimedOut(_) if !has_answer => ProbeFailure::TimedOut(message),
            ProbeFailure::TimedOut(_) => ProbeFailure::PartlyTimedOut(message),
            ProbeFailure::ServerError(_) => ProbeFailure::ServerError(message),
            ProbeFailure::TurnedAway(..) => failure,
            ProbeFailure::Rejected(_) => ProbeFailure::Rejected(message),
            ProbeFailure::Unreachable(_) if !has_answer => ProbeFailure::Unreachable(message),
            _ => ProbeFailure::Failed(message),
        })
    }
}
