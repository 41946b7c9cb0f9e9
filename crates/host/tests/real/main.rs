//! The store of system releases, with real Nix and `ssh-keygen`. Run by `cargo xtask nix`.

mod nixos;
mod scripts;
mod site;
#[path = "../../../adapters/nixstore/tests/real/test_nix.rs"]
#[allow(dead_code)]
mod test_nix;
