//! `data restore`: sends an archive to a host. If the host with the data has left the fleet, this
//! one takes its place.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, IsTerminal as _, Read as _},
    os::fd::AsFd as _,
    path::Path,
};

use api::{DATA_CHUNK_BYTES, v1::ServiceStatus};
use config::Definition;
use model::{HostId, Release};
use provision::join;
use tokio::sync::{mpsc, oneshot};

use super::{
    announce,
    location::{Location, not_a_host},
    transfer::{self, QUEUED_CHUNKS, Transfer},
};
use crate::{args::RestoreData, commands::Context, failure::Failure};

pub(super) async fn run(context: &mut Context, args: &RestoreData) -> Result<u8, Failure> {
    let unreadable = |error: io::Error| {
        let text = format!("read {}: {error}", args.from.clone().unwrap_or_default().display());
        Failure::usage(text, "name a tar archive with --from")
    };
    let archive = args.from.as_deref().map(open).transpose().map_err(unreadable)?;

    let service = super::service(context, &args.common).await?;
    let mut target = Location::find(context, &service, args.host.as_ref()).await?;
    target.check_not_superseded(&service)?;
    if target.stands_by {
        check_has_partners(context, &service, &target.host).await?;
    }
    target.check_stoppable()?;
    target.check_restorable(context).await?;
    let subject = format!("{} on {}", target.services(), target.host);
    let content = if args.empty { "empty folders" } else { "the archive's data" };
    let effect = match target.stands_by {
        true => format!("this starts {subject} with {content}"),
        false => {
            format!("this stops {subject}, for a restart with {content}; the old data is kept")
        }
    };
    announce(context, &args.common, &effect)?;

    let (chunks, queued) = mpsc::channel(QUEUED_CHUNKS);
    let (result, read) = oneshot::channel();
    // Not a task: the runtime would wait for a blocked read of standard input before it exits.
    std::thread::spawn(move || result.send(archive.map_or(Ok(()), |file| send(&file, &chunks))));
    let kept = tokio::select! {
        biased;
        Ok(Err(error)) = read => return Err(unreadable(error)),
        kept = Transfer::restore(context, &target, args.empty, queued) => kept?,
    };
    if target.stands_by {
        target.take_over(context, Vec::new()).await?;
    }

    let mut done = target.done("data restore", format!("restored {subject} with {content}"));
    if !kept.is_empty() {
        let names = target.service_names();
        let stop =
            join(names.iter().map(|it| format!("`deployinator stop {it} --reason WHY --wait`")));
        let start = join(names.iter().map(|it| format!("`deployinator start {it}`")));
        done.details.extend(kept);
        done = done.line(format!(
            "to undo: {stop}; swap the folders back on {}; then {start}",
            target.host
        ));
    }
    target.finish(context, &args.common, &done).await
}

/// Services that name the same folder must get the same data host.
async fn check_has_partners(
    context: &Context,
    service: &ServiceStatus,
    host: &HostId,
) -> Result<(), Failure> {
    let Some(Ok(release)) = service.completed.clone().map(Release::try_from) else { return Ok(()) };
    let definition =
        |name: &str| Definition::of(&release, &name.parse().ok()?, &BTreeSet::new()).ok();
    let own = definition(&service.service).unwrap_or_default();

    let status = context.client.status(None).await?;
    for other in release.services().filter_map(|it| status.service(it.name.as_str())) {
        let shares = definition(&other.service).is_some_and(|it| own.common_folder(&it).is_some());
        if shares && other.data_host.is_some() && other.host(host.as_str()).is_none() {
            return Err(not_a_host(context, other, host));
        }
    }
    Ok(())
}

fn open(path: &Path) -> io::Result<File> {
    if path != Path::new("-") {
        return File::open(path);
    }
    if io::stdin().is_terminal() {
        return Err(io::Error::other("standard input is a terminal"));
    }
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

fn send(file: &File, chunks: &mpsc::Sender<Vec<u8>>) -> io::Result<()> {
    let mut count = transfer::meter("sent", file.metadata()?.len());
    loop {
        let mut chunk = Vec::with_capacity(DATA_CHUNK_BYTES);
        file.take(DATA_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        count(&chunk);
        // If the host has stopped reading, its response says why.
        if chunk.is_empty() || chunks.blocking_send(chunk).is_err() {
            return Ok(());
        }
    }
}
