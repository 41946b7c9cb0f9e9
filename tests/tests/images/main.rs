//! Container images, run by runc. `cargo verify --only images` installs the tools, and runs these
//! tests as root.

mod assets;
mod container_key;
mod containment;
mod fixture;
mod folders;
mod hosts;
mod ports;
mod processes;
mod released;
mod rollouts;
mod runtime;
mod servers;
mod sources;
mod storage;
