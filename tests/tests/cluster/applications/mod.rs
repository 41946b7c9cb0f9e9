//! Applications: their definitions, data, secrets, commands and jobs.

pub(crate) mod data;
mod data_faults;
mod data_hosts;
mod definitions;
mod environment;
mod first_failures;
mod jobs;
mod moves;
mod projects;
mod removal;
mod runs;
mod secrets;
mod shared_folders;
mod visitors;
