//! Has no code. Its manifest asks for every feature that some build of the workspace gives a dependency.
//!
//! A cargo command that selects this crate, by `--workspace` or `-p features`, shares its compiled dependencies with all other such commands.
//! The step `features` of `cargo verify` keeps the list complete. Installed programs are built without it: see `packaging`.
