//! `run`: runs a command in a service's environment on one host.

mod job;

use api::v1::{self, run_request::Item};
use tokio::sync::mpsc;

use super::{
    Context,
    shared::{
        run_console::{self, Masking, exit_code},
        run_hosts::{self, Hosts},
        run_terminal,
    },
};
use crate::{args::Run, failure::Failure};

const QUEUED_CHUNKS: usize = 4;

pub(super) async fn run(context: &mut Context, args: Run) -> Result<u8, Failure> {
    if let Some(name) = &args.job {
        return job::run(context, name, &args).await;
    }
    // The command must run only once, so it uses the project's first service, as a migration does.
    let is_on_host = |it: &v1::ServiceStatus| {
        args.host.as_ref().is_none_or(|host| it.host(host.as_str()).is_some())
    };
    let service = context.select(&args.service_arg, is_on_host).await?.remove(0);
    let mut hosts = Hosts::new(&context.client, &service).await?;
    let host = match args.host {
        Some(host) => host.to_string(),
        None => hosts.choose().await?,
    };
    let client = hosts.client(&host).await?;
    let terminal =
        run_terminal::window().filter(|_| !args.detach && !args.no_tty && !args.no_stdin);
    let modes = terminal.map(|_| run_terminal::modes()).unwrap_or_default();
    let start = v1::RunStart {
        service: service.to_string(),
        host,
        command: args.words.iter().flat_map(|word| word.bytes().chain([0])).collect(),
        detach: args.detach,
        terminal,
        term: terminal.and_then(|_| std::env::var("TERM").ok()).unwrap_or_default(),
        utf8: terminal.is_some() && run_terminal::is_utf8(&modes),
        modes: modes.into_iter().map(|(name, value)| v1::RunMode { name, value }).collect(),
    };
    let (input, queued) = mpsc::channel(QUEUED_CHUNKS);
    let mut output = client.run(start, queued).await.map_err(run_hosts::failure)?;
    let started = run_console::print_until_status(&mut output, &service, Masking::Off).await?;
    if args.detach {
        context.printer.run_detached(&started);
        return Ok(0);
    }
    let printing = run_console::print_until_status(&mut output, &service, Masking::Off);
    if args.no_stdin {
        // A closed connection is reported by the output stream.
        let _ = input.send(Item::EndOfInput(true)).await;
        return exit_code(&printing.await?);
    }
    exit_code(&run_console::attach(printing, input, terminal.is_some()).await?)
}
