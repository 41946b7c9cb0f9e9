//! `demo-service`: the service that the demo and the tests deploy.

use std::process::ExitCode;

fn main() -> ExitCode {
    demo::service::program::main()
}
