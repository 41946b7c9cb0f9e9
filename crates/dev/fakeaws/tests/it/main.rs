//! Tests the fake AWS through raw HTTP requests and its control API.

mod apis;
mod example;
mod faults;
mod fixture;
mod identity;
mod metadata;
mod objects;
mod plane;
mod process;
mod scaling;
mod targets;
