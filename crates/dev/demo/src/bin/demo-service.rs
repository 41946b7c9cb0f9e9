//! `demo-service`: what the demo and the tests roll.

use std::process::ExitCode;

fn main() -> ExitCode {
    demo::service::program::main()
}
