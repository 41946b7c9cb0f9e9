//! The clients against a stand-in for AWS on loopback: no test here reaches a network.

mod alarms;
mod balancer;
mod faults;
mod identity;
mod inventory;
mod lifecycle;
mod mutations;
mod object;
mod preflight;
mod proof;
mod scaling;
mod secrets;
mod stage;
mod standings;
mod surroundings;
