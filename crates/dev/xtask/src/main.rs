//! Development tasks: checks, benchmarks, the simulator and packaging. See `cargo xtask --help`.
//!
//! Guarantees: CI runs the same commands as a developer. `cargo test` and `cargo verify` need only
//! Rust; `--landing` and `--all` add steps that need other tools. `cargo verify` never modifies the
//! source tree.
//!
//! Out of scope: async and heavy dependencies, because this crate is compiled before everything
//! else.

mod aws;
mod bench;
mod boot;
mod build;
mod conda;
mod conformance;
mod databases;
mod features;
mod fix;
mod house;
mod images;
mod installed;
mod lab;
mod layers;
mod licences;
mod lints;
mod macos;
mod metadata;
mod monitoring;
mod mutants;
mod nix;
mod node;
mod package;
mod proxies;
mod python;
mod recording;
mod released;
mod scripts;
mod setup;
mod shell;
mod sim;
mod site;
mod soak;
mod survivors;
mod terraform;
mod testing;
mod tools;
mod verify;

use std::{ffi::OsString, process::ExitCode};

use clap::{Parser, Subcommand};

use crate::shell::Shell;

/// Development tasks.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Run the checks of a tier, in order; never writes to the tree.
    Verify(verify::Options),
    /// Format the code and apply clippy's fixes.
    Fix,
    /// Run the seeded cluster tests with many seeds, until one fails.
    Soak(soak::Options),
    /// Simulate one fleet per seed, in virtual time.
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments for the simulator.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Plant bugs in a copy of `model`, one at a time, and report how many seeds the simulator
    /// needs to find each.
    Mutants(mutants::Options),
    /// Test `setup`, system releases and AWS fleets, on hosts with separate networks and disks.
    /// Needs root.
    Lab(lab::Options),
    /// Run mutation tests on `model`, and report the mutants that its unit tests miss.
    Survivors(survivors::Options),
    /// Run the tests that need Nix.
    Nix,
    /// Build the programs of earlier releases, for the tests of upgrades.
    Released,
    /// Run the demo, and record it as the animated image of the README.
    RecordDemo,
    /// Check the Terraform modules, or apply their example to moto, a stand-in for AWS.
    Terraform(terraform::Options),
    /// Build a tarball, and on Linux a Debian package, with AWS support. Installs missing tools.
    Package(package::Options),
    /// Install what some tests and packages need besides Rust.
    Setup(setup::Options),
    /// Compare fakeaws with moto, an independent AWS mock.
    #[command(disable_help_flag = true)]
    Conformance {
        /// Arguments for the comparison.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Run the benchmarks on a release build.
    #[command(disable_help_flag = true)]
    Bench {
        /// Build without optimisation: to work on the benchmarks themselves.
        #[arg(long)]
        debug: bool,
        /// Measure the programs of `cargo install`, instead of those of the packages.
        #[arg(long, conflicts_with = "debug")]
        release: bool,
        /// Arguments for the benchmarks.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

fn main() -> ExitCode {
    let result = match Cli::parse().task {
        Task::Verify(options) => {
            Shell::new(options.verbose).and_then(|shell| verify::verify(&shell, &options))
        }
        Task::Fix => Shell::new(true).and_then(|shell| fix::fix(&shell)),
        Task::Soak(options) => Shell::new(false).and_then(|shell| soak::soak(&shell, &options)),
        Task::Sim { args } => Shell::new(true).and_then(|shell| sim::sim(&shell, &args)),
        Task::Lab(options) => {
            Shell::new(options.verbose).and_then(|shell| lab::lab(&shell, &options))
        }
        Task::Mutants(options) => {
            Shell::new(true).and_then(|shell| mutants::mutants(&shell, &options))
        }
        Task::Survivors(options) => {
            Shell::new(true).and_then(|shell| survivors::survivors(&shell, &options))
        }
        Task::Nix => Shell::new(true).and_then(|shell| nix::nix(&shell)),
        Task::Released => Shell::new(true).and_then(|shell| {
            released::build(&shell, &released::RELEASES).map(|()| ExitCode::SUCCESS)
        }),
        Task::RecordDemo => Shell::new(true).and_then(|shell| recording::record(&shell)),
        Task::Package(options) => {
            Shell::new(true).and_then(|shell| package::package(&shell, &options))
        }
        Task::Terraform(options) => {
            Shell::new(options.verbose).and_then(|shell| terraform::terraform(&shell, &options))
        }
        Task::Setup(options) => setup::setup(&options),
        Task::Conformance { args } => {
            Shell::new(true).and_then(|shell| conformance::conformance(&shell, &args))
        }
        Task::Bench { debug, release, args } => {
            let optimised = if release { "release" } else { build::DIST };
            let profile = if debug { "dev" } else { optimised };
            Shell::new(true).and_then(|shell| bench::bench(&shell, profile, &args))
        }
    };
    result.unwrap_or_else(|error| {
        eprintln!("xtask: {error:#}");
        ExitCode::FAILURE
    })
}
