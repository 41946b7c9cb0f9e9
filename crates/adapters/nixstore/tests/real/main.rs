//! Tests against real Nix. Each test uses its own temporary store, and needs neither root nor a
//! network.
//!
//! Install the prerequisites with `cargo xtask setup nix`, then run `cargo xtask nix`.

mod caches;
mod contract;
mod daemon;
mod failures;
mod parcels;
mod pushes;
mod signatures;
mod staging;
mod test_nix;
mod world;
