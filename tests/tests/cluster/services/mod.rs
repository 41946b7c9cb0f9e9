//! The processes of services, and their hosts' settings.

mod clean_starts;
mod custom_adapters;
mod held_socket;
mod init;
mod instances;
mod instances_at_once;
mod overridden_variables;
mod probes;
mod readiness;
pub(crate) mod reboots;
mod reload;
mod start_order;
