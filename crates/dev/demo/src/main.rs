//! `deployinator-demo`: a fleet rolls on this machine, under load.

use std::process::ExitCode;

fn main() -> ExitCode {
    demo::show::main()
}
