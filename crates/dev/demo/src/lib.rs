//! Parts of the demo and of the tests of whole fleets: a service to roll out, agents as real processes, and a load that
//! notices failures.
//!
//! Promise: the load counts every request that got no complete, good answer, and never tries one again.
//!
//! Absent on purpose: anything that a fleet needs in production.

pub mod cloud;
pub mod failure;
pub mod fleet;
pub mod load;
pub mod page;
mod pieces;
pub mod programs;
pub mod reaper;
pub mod releases;
pub mod run;
pub mod service;
pub mod show;
pub mod summary;
pub mod timeline;
pub mod trust;
