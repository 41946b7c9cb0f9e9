//! Container images, run by runc. `cargo verify --only images` installs the tools, and runs these tests as root.

mod containment;
mod fixture;
mod processes;
mod released;
mod rollouts;
mod sources;
mod storage;
