//! `data move`: pipes a save into a restore, and then records the new host. Until that one log
//! entry, the old host starts again after any failure.

use std::collections::BTreeSet;

use api::v1::{SaveDataRequest, ServiceStatus};
use model::HostId;
use tokio::sync::{mpsc, oneshot};

use super::{
    announce,
    location::{Location, not_a_host},
    transfer::{self, QUEUED_CHUNKS, Transfer},
};
use crate::{
    args::MoveData,
    commands::{Context, shared::host_data},
    failure::Failure,
    render::warn,
};

pub(super) async fn run(context: &mut Context, args: &MoveData) -> Result<u8, Failure> {
    let MoveData { to, common } = args;
    let service = super::service(context, common).await?;
    let name = &service.service;
    if service.data_host.is_none() {
        let next = format!(
            "push it with data = \"exclusive\" or \"one-host\" in deployinator.toml. Or copy one host's \
             folders: `deployinator data save {name} --host HOST --to FILE`, then \
             `deployinator data restore {name} --host {to} --from FILE`"
        );
        return Err(Failure::rejected(format!("{name} does not keep its data on one host"), &next));
    }
    let source = Location::find(context, &service, None).await?;
    let services = source.services();
    if source.host == *to {
        let done = source.done("data move", format!("{to} already has the data of {services}"));
        return source.finish(context, common, &done).await;
    }

    source.check_stoppable()?;
    let status = context.client.status(None).await?;
    for service in source.listing.services.iter().filter_map(|name| status.service(name)) {
        check_can_start(context, service, to)?;
    }
    let mut target = Location::find(context, &service, Some(to)).await?;
    target.check_restorable(context, true).await?;
    let from = &source.host;
    if target.listing.services != source.listing.services {
        let text = format!(
            "the folders belong to {services} on {from}, but to {} on {to}",
            target.services()
        );
        return Err(Failure::rejected(
            text,
            "try again once both hosts have the same release and accounts",
        ));
    }
    let bytes = source.size().await;
    check_space(&target, bytes)?;
    host_data::warn_of_unused(name, from.as_str(), &source.listing);
    // Among them are the differences between the two hosts, such as in a service's variables.
    for notice in &status.notices {
        let hosts = notice.hosts.iter().filter(|it| *it == from.as_str() || *it == to.as_str());
        hosts.for_each(|host| warn(&format!("{host} {}", notice.text)));
    }
    if service.host(from.as_str()).is_some_and(|it| it.parked.is_some() && !it.is_transferring()) {
        warn(&format!(
            "{from} is drained, but that will not keep {services} from starting on {to}"
        ));
    }
    let effect = format!(
        "this stops {services} until the data is copied from {from} to {to}; an interrupted copy leaves it running on {from}"
    );
    announce(context, common.yes, source.service_names(), &effect).await?;

    let kept = copy_and_switch(context, args, &source, &target, bytes).await?;
    let mut done = target.done("data move", format!("moved the data of {services} to {to}"));
    let old = source.listing.folders.iter().map(|folder| &folder.path);
    done = done.line(format!("{from} stands by, and keeps its copy in {}", provision::join(old)));
    done.details.extend(kept);
    let way_back = format!("to move back: `deployinator data move {name} --to {from}`");
    let started = target.finish(context, common, &done.line(&way_back)).await;
    started.map_err(|failure| Failure { next: Some(way_back), ..failure })
}

fn check_space(target: &Location, bytes: u64) -> Result<(), Failure> {
    // Folders on one disk report the same number.
    let disks: BTreeSet<u64> = target
        .listing
        .folders
        .iter()
        .filter_map(|it| it.free_bytes)
        .map(|free| free / 1_000_000)
        .collect();
    let free: u64 = disks.iter().sum();
    let needed = bytes / 1_000_000;
    if disks.is_empty() || needed <= free {
        return Ok(());
    }
    let text = format!(
        "{} cannot take the data: its disk has room for {free} of {needed} MB",
        target.host
    );
    Err(Failure::rejected(text, "free some space there"))
}

fn check_can_start(context: &Context, service: &ServiceStatus, to: &HostId) -> Result<(), Failure> {
    let name = &service.service;
    let host = service.host(to.as_str()).ok_or_else(|| not_a_host(context, service, to))?;
    let next = if host.parked.is_some() {
        format!("end its drain: `deployinator hosts admit {to} --service {name}`")
    } else if host.excluded.is_some() {
        format!("include it: `deployinator hosts include {to} --service {name}`")
    } else {
        return Ok(());
    };
    Err(Failure::rejected(format!("{to} would not start {name}"), &next))
}

async fn copy_and_switch(
    context: &mut Context,
    args: &MoveData,
    source: &Location,
    target: &Location,
    bytes: u64,
) -> Result<Vec<String>, Failure> {
    let mut count = transfer::meter("copied", bytes);
    let options = SaveDataRequest { keep_stopped: true, ..SaveDataRequest::default() };
    let mut save = Transfer::save(context, source, options).await?;
    // The restore begins only now, because it would time out during a long drain.
    let mut next = save.next_chunk().await?;

    // Another move may have finished during the prompt. None can while this save is open.
    let service = super::service(context, &args.common).await?;
    if service.data_host.as_deref() != Some(source.host.as_str()) {
        let text = format!("the data has left {} meanwhile", source.host);
        return Err(Failure::rejected(text, "run the same command again"));
    }

    context.printer.pending(args.to.as_str(), &service.service, "receiving the data");
    let (chunks, queued) = mpsc::channel(QUEUED_CHUNKS);
    let (result, stopped) = oneshot::channel();
    let forward = async {
        while let Some(chunk) = next.take() {
            count(&chunk);
            // If the target has stopped reading, its response says why.
            let _ = chunks.send(chunk).await;
            next = save.next_chunk().await?;
        }
        let _ = result.send(save.result.stopped.clone());
        drop(chunks);
        // Fails when the stream ends, because the source then accepts commands and restores again.
        save.next_chunk().await
    };
    let switch = async {
        let kept = Transfer::restore(context, target, false, queued).await?;
        let stopped = stopped.await.unwrap_or_default();
        let mut printer = context.printer.another();
        printer.pending(args.to.as_str(), &service.service, "taking over");
        target.take_over(context, stopped).await?;
        Ok(kept)
    };
    tokio::select! {
        biased;
        Err(failure) = forward => Err(failure),
        result = switch => result,
    }
}
