//! Tests of clusters of real processes. They form one program, so that it is linked once.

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
