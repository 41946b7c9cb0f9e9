//! Stops services on this host while their data is saved or restored, and starts them again.
//!
//! The stop is an ordinary drain under a reserved name. Any such drain without a transfer is lifted,
//! so a service also returns after the agent was killed.

use std::{collections::BTreeSet, io, time::Duration};

use host::ledger;
use model::{
    Fence, ServiceName,
    fleet::{
        DataRestore, Mutation, Operator, PhaseKind, Reply, Report, Request, ServiceAssignment,
        since,
    },
};
use ports::fault::Chain;
use tokio::time::{sleep, timeout};

use super::Services;
use crate::tasks::Task;

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The exclusive right to transfer the data of some services.
pub(crate) struct Claim {
    host: Services,
    pub(crate) services: BTreeSet<ServiceName>,
}

/// One stop of a service. It differs after the service has run again.
#[derive(PartialEq)]
pub(crate) struct Stop {
    pub(crate) service: ServiceName,
    /// `None` if the host has nothing to drain.
    pub(crate) drain: Option<Fence>,
    last_change: Option<Fence>,
}

impl Claim {
    /// Returns `None` if another transfer has one of the services.
    pub(crate) fn new(host: &Services, services: &BTreeSet<ServiceName>) -> Option<Self> {
        let is_free = host.context.transfers.send_if_modified(|claimed| {
            let is_free = services.iter().all(|it| !claimed.contains_key(it));
            if is_free {
                claimed.extend(services.iter().map(|it| (it.clone(), false)));
            }
            is_free
        });
        is_free.then(|| Self { host: host.clone(), services: services.clone() })
    }

    fn assigned(&self, service: &ServiceName) -> Result<ServiceAssignment, String> {
        let assigned = self.host.assignments.borrow().services.get(service).cloned();
        assigned.ok_or_else(|| "the leader".into())
    }

    /// Fails with the work to wait for, because it may still write.
    pub(crate) fn check_quiet(&self) -> Result<(), String> {
        for service in &self.services {
            let assigned = self.assigned(service)?;
            if assigned.migrate.is_some() {
                return Err(format!("the migration of {service}"));
            }
            if let Some(change) = assigned.change.filter(|it| !it.park) {
                return Err(match change.phase {
                    PhaseKind::Stuck => format!(
                        "{service}, which is stuck: `deployinator stop --service {service} --reason WHY`"
                    ),
                    _ => format!("the current change of {service}"),
                });
            }
            if self
                .host
                .assignments
                .borrow()
                .jobs
                .get(service)
                .is_some_and(|it| !it.runs.is_empty())
            {
                return Err(format!("a job of {service}"));
            }

            let dir = host::runs::dir(self.host.context.state.path(), service);
            let runs = supervisor::runs::list(&dir)
                .map_err(|error| format!("the list of runs: {error}"))?;
            if let Some((run, _)) = runs.iter().find(|(_, status)| status.exit.is_none()) {
                return Err(format!("the run {} of {service}", run.id()));
            }
        }
        Ok(())
    }

    /// Fails with the event to wait for, unless no program of the services runs or may start.
    pub(crate) fn stops(&self) -> Result<Vec<Stop>, String> {
        self.check_quiet()?;
        let stop = |service: &ServiceName| {
            let change = self.assigned(service)?.change;
            let dir = ledger::service_dir(self.host.context.state.path(), service);
            let ledger = ledger::load(&dir).map_err(|error| format!("the ledger: {error}"))?;
            if !ledger.is_idle()
                || change.as_ref().is_some_and(|it| !it.park || it.phase != PhaseKind::Parked)
            {
                return Err(format!("{service} to stop"));
            }
            Ok(Stop {
                service: service.clone(),
                drain: change.map(|it| it.fence),
                last_change: ledger.fence,
            })
        };
        self.services.iter().map(stop).collect()
    }

    pub(crate) fn check_still_stopped(&self, before: &[Stop]) -> io::Result<()> {
        if self.stops().is_ok_and(|now| now == before) {
            return Ok(());
        }
        Err(io::Error::other("the service was started during the transfer"))
    }

    /// Refuses new commands, and drains the services that run here. An operator's drain stays as it
    /// is.
    pub(crate) async fn drain(&self, reason: &str) -> io::Result<()> {
        self.host.context.transfers.send_modify(|claimed| {
            claimed.extend(self.services.iter().map(|it| (it.clone(), true)));
        });

        let mut services = self.services.clone();
        services.retain(|service| {
            self.assigned(service).is_ok_and(|it| it.parked_by.is_none() && it.current.is_some())
        });
        if services.is_empty() {
            return Ok(());
        }
        let host = self.host.link.host().clone();
        self.propose(Mutation::DrainHost {
            host,
            services,
            by: Operator::new(Operator::DATA_TRANSFER, reason),
        })
        .await
    }

    /// Lifts the drains that a transfer has made.
    pub(crate) async fn admit(&self) -> io::Result<()> {
        for service in &self.services {
            if self.assigned(service).is_ok_and(|it| is_drained_for_transfer(&it)) {
                let by = Operator::new(Operator::DATA_TRANSFER, "the transfer has ended");
                let request = Request::Admit { host: self.host.link.host().clone() };
                self.propose(Mutation::Request { service: service.clone(), by, request }).await?;
            }
        }
        Ok(())
    }

    /// Records a restore in the events of `service`.
    pub(crate) async fn report(
        &self,
        service: ServiceName,
        restore: DataRestore,
    ) -> io::Result<()> {
        if self.host.assignments.borrow().level < since::DATA_RESTORES {
            return Ok(());
        }
        let host = self.host.link.host().clone();
        self.propose(Mutation::Report { host, service, report: Report::DataRestore(restore) }).await
    }

    /// Also waits until the assignment shows the result.
    async fn propose(&self, mutation: Mutation) -> io::Result<()> {
        let revision = match self.host.link.propose(mutation, PROPOSAL_TIMEOUT).await {
            Ok((_, Reply::Refused(refusal))) => return Err(io::Error::other(refusal.to_string())),
            Ok((revision, _)) => revision,
            Err(error) => return Err(io::Error::other(Chain(&error).to_string())),
        };
        let mut assignments = self.host.assignments.clone();
        let _ = timeout(PROPOSAL_TIMEOUT, assignments.wait_for(|it| it.revision >= revision)).await;
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.host
            .context
            .transfers
            .send_modify(|claimed| claimed.retain(|it, _| !self.services.contains(it)));
    }
}

fn is_drained_for_transfer(assigned: &ServiceAssignment) -> bool {
    assigned.parked_by.as_ref().is_some_and(|by| by.name == Operator::DATA_TRANSFER)
}

/// Starts the services whose transfer has ended without doing so.
pub(crate) async fn admit_abandoned(task: Task, mut host: Services) {
    while host
        .assignments
        .wait_for(|it| it.services.values().any(is_drained_for_transfer))
        .await
        .is_ok()
    {
        let assignment = host.assignments.borrow().clone();
        for (service, _) in assignment.services.iter().filter(|(_, it)| is_drained_for_transfer(it))
        {
            if let Some(claim) = Claim::new(&host, &[service.clone()].into()) {
                task.record(claim.admit().await.err());
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}
