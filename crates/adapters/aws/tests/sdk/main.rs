//! Tests the clients against `fakeaws` on loopback. No test uses an external network.

mod alarms;
mod balancer;
mod faults;
mod fixture;
mod health_cache;
mod identity;
mod infrastructure;
mod inventory;
mod lifecycle;
mod mutations;
mod object;
mod preflight;
mod proof;
mod scaling;
mod secrets;
