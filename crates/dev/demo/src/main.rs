//! `deployinator-demo`: runs a rollout under load on this machine.

use std::process::ExitCode;

fn main() -> ExitCode {
    demo::show::main()
}
