//! Entry point of the `deployinator` CLI.

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main(version::with_commit!())
}
