//! The command line, `deployinator`.
//!
//! Guarantees: the exit code reflects the outcome ([`api::Exit`]), and each error states the
//! attempted action, the cause and the next step.
//!
//! Fleet commands use the public gRPC API, and can connect to any agent. `setup` and host
//! maintenance also use SSH, through the `provision` crate. Commands such as `init` and `pack` work
//! on local files.

mod args;
mod commands;
mod credentials;
mod failure;
mod hold_guide;
mod identity;
mod render;

use std::process::ExitCode;

use clap::FromArgMatches as _;

use self::args::Arguments;

/// Parses the process's arguments, and runs the command.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    let matches = args::parser(version).try_get_matches();
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => {
            let error = args::add_suggestions(error);
            let code =
                if error.use_stderr() { api::Exit::Usage.code() } else { api::Exit::Done.code() };
            // There is nowhere to report a failed write.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    // The command runs on this thread, and may block on SSH or a prompt. One worker thread keeps
    // the API connections alive meanwhile.
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                eprintln!("deployinator: start: {error}");
                return ExitCode::from(api::Exit::Unavailable.code());
            }
        };
    let json = arguments.is_json();
    let code = runtime.block_on(commands::run(arguments)).unwrap_or_else(|failure| {
        failure::print(&failure, json);
        failure.exit.code()
    });
    ExitCode::from(code)
}
