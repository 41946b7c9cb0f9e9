//! The store of system releases, with real Nix and `ssh-keygen`. Run by `cargo xtask nix`.

#[path = "../../../adapters/nixstore/tests/real/nixery.rs"]
#[allow(dead_code)]
mod nixery;
mod nixos;
mod scripts;
mod site;
