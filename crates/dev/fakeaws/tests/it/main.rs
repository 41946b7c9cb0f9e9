//! The stand-in, asked over plain HTTP as SDKs ask, and by the control door.

mod apis;
mod example;
mod faults;
mod identity;
mod metadata;
mod objects;
mod plane;
mod process;
mod scaling;
mod stage;
mod targets;
