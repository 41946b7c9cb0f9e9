//! A small executable that runs a keeper, a check responder or a guard:
//! `deployinatord-keeper keeper|command|responder|guard --dir DIR`. With `container PROGRAM
//! ARGUMENT...`, it is a container's init process.
//!
//! Equivalent to `deployinatord keeper` and `deployinatord responder`, but much smaller. This saves
//! memory, because several of these processes run on each host.
//!
//! Out of scope: `--help`, and the agent's other subcommands.

use std::{ffi::OsString, path::Path, process::ExitCode};

use ports::fault::Chain;

const EXIT_USAGE: u8 = 64;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let [subcommand, argv @ ..] = &arguments[..]
        && subcommand == supervisor::container::SUBCOMMAND
    {
        return supervisor::container::init::run(argv);
    }
    let [subcommand, option, dir] = &arguments[..] else { return usage() };
    match subcommand.to_str() {
        Some("keeper") if option == "--dir" => exit_code(supervisor::keeper::run(Path::new(dir))),
        Some("responder") if option == "--dir" => {
            exit_code(supervisor::responder::run(Path::new(dir)))
        }
        Some("command") if option == "--dir" => {
            exit_code(supervisor::keeper::command::run(Path::new(dir)))
        }
        Some("guard") if option == "--dir" => exit_code(supervisor::guard::run(Path::new(dir))),
        _ => usage(),
    }
}

fn exit_code(result: Result<(), impl std::error::Error>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("deployinatord-keeper: {}", Chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn usage() -> ExitCode {
    eprintln!(
        "deployinatord-keeper: started by the agent, as `deployinatord-keeper keeper --dir DIR`"
    );
    ExitCode::from(EXIT_USAGE)
}
