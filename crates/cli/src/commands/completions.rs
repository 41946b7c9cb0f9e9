//! `completions`: prints a shell completion script.

use api::Exit;
use clap::CommandFactory as _;

use crate::{
    args::{Arguments, Completions},
    render::stdout,
};

pub(super) fn run(args: &Completions) -> u8 {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Arguments::command(), "deployinator", &mut script);
    stdout::write(&script);
    Exit::Done.code()
}
