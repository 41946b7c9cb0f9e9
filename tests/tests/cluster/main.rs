//! Tests of clusters of real processes. All of them are in one test binary, so that only one has to
//! be linked.

mod access;
mod applications;
mod compatibility;
mod consensus;
mod database;
mod faults;
mod installation;
mod observability;
mod operations;
mod recovery;
mod releases;
mod rollouts;
mod services;
