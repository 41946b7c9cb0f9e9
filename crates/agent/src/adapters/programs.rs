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

/// One queue for each service. It outlives the service's balancers, which are built for each side and after a reload.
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
        program: in_table("inventory".to_owned(), program),
        poll,
        port,
        host: settings.agent.host.clone(),
        advertise: settings.agent.advertise,
        loopback_only: settings.transport.tls.is_none() && !settings.transport.insecure,
    })
}

/// Warnings about balancer programs that cannot be started. They are not run, because they may change files.
pub(crate) fn balancer_program_warnings(settings: &Settings) -> impl Iterator<Item = String> {
    settings.services.iter().filter_map(|(name, service)| {
        let Some(config::Balancer::Program(program)) = &service.balancer else { return None };
        let obstacle = balancer_program(name, program).obstacle()?;
        Some(format!("service {name}: no rollout can start: {obstacle}"))
    })
}

fn balancer_program(service: &ServiceName, program: &config::Program) -> Program {
    in_table(format!("service.{service}.balancer"), program)
}

pub(super) fn in_table(table: String, program: &config::Program) -> Program {
    Program { command: program.command.clone(), timeout: program.timeout, table }
}
