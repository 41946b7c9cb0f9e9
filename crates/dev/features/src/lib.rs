//! An empty crate whose manifest enables every dependency feature that any workspace build uses.
//!
//! All Cargo commands that select it, with `--workspace` or `-p features`, share their compiled
//! dependencies. The `features` step of `cargo verify` keeps the list complete. Installed programs
//! are built without it: see `packaging`.
