//! The balancer and the inventory of `kind = "program"`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use config::Settings;
use model::ServiceName;
use subprocess::{CallQueue, InventoryOptions, Program, ProgramBalancer, ProgramInventory};

use super::Adapters;

/// One call queue per service. The queues are kept here because a service can have several balancer
/// adapters: one for each port of a blue-green update, and new ones after a configuration reload.
pub(super) type CallQueues = Arc<Mutex<BTreeMap<ServiceName, CallQueue>>>;

impl Adapters {
    pub(super) fn program_balancer(
        &self,
        service: &ServiceName,
        program: &config::Program,
    ) -> ProgramBalancer {
        let mut queues = self.call_queues.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = queues.entry(service.clone()).or_default().clone();
        ProgramBalancer::new(balancer_program(service, program), service.clone(), queue)
    }
}

pub(crate) fn program_inventory(
    settings: &Settings,
    program: &config::Program,
    poll: Duration,
    port: u16,
) -> ProgramInventory {
    ProgramInventory::new(InventoryOptions {
        program: configured_program("inventory".to_owned(), program),
        poll,
        port,
        host: settings.agent.host.clone(),
        advertise: settings.agent.advertise,
        loopback_only: settings.transport.tls.is_none() && !settings.transport.insecure,
    })
}

/// Warnings about balancer programs that cannot be started. The check does not run them, because
/// they may change files.
pub(crate) fn balancer_program_warnings(settings: &Settings) -> impl Iterator<Item = String> {
    settings.services.iter().filter_map(|(name, service)| {
        let Some(config::Balancer::Program(program)) = &service.balancer else { return None };
        let problem = balancer_program(name, program).start_problem()?;
        Some(format!("service {name}: no rollout can start: {problem}"))
    })
}

fn balancer_program(service: &ServiceName, program: &config::Program) -> Program {
    configured_program(format!("service.{service}.balancer"), program)
}

pub(super) fn configured_program(table: String, program: &config::Program) -> Program {
    Program { command: program.command.clone(), timeout: program.timeout, table }
}
