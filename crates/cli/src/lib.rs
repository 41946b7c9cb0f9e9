//! The command line, `deployinator`.
//!
//! Promise: its exit code is the truth ([`api::Exit`]), and an error says what was tried, why it failed and what to do
//! next.
//!
//! Absent on purpose: a private way in. Everything goes through the public gRPC API, and any agent can be asked.

mod args;
mod commands;
mod failure;
mod fleets;
mod holds;
mod notary;
mod render;
mod shown;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

use self::args::Arguments;

/// Runs the command line of this process.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    let matches = Arguments::command().version(version).try_get_matches();
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => {
            let error = args::explain(error);
            let code = if error.use_stderr() { api::Exit::Usage.code() } else { api::Exit::Done.code() };
            // Nothing can be done about a terminal that is gone.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("deployinator: start: {error}");
            return ExitCode::from(api::Exit::Unavailable.code());
        }
    };
    let json = arguments.is_json();
    let code = runtime.block_on(commands::run(arguments)).unwrap_or_else(|failure| {
        failure.print(json);
        failure.exit.code()
    });
    ExitCode::from(code)
}
