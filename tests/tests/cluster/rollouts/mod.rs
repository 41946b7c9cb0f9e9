//! Pushes, rollouts and rollbacks.

mod basics;
mod beside;
mod dry_run;
mod gates;
mod pace;
mod prestart_checks;
mod probation;
mod pushes;
mod rollbacks;
mod slot_handoff;
mod stragglers;
mod system;
