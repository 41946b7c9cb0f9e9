//! Tests the clients against `fakeaws` on loopback. No test uses an external network.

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
