//! `data restore`: sends an archive to a host. If the host with the data has left the fleet, this
//! one takes its place.

use std::collections::BTreeSet;

use api::{
    Operation,
    v1::{ResumeRequest, RolloutWord, ServiceStatus},
};
use config::Definition;
use model::{HostId, Release, fleet::Operator};
use provision::join;
use tokio::sync::{mpsc, oneshot};

use super::{
    announce,
    archive::Archive,
    location::{Location, not_a_host},
    migrations,
    transfer::{QUEUED_CHUNKS, Transfer},
};
use crate::{
    args::RestoreData,
    commands::{Context, operator_name},
    failure::Failure,
    render::warn,
};

pub(super) async fn run(context: &mut Context, args: &RestoreData) -> Result<u8, Failure> {
    let archive = args.from.as_deref().map(Archive::open).transpose()?;
    let service = super::service(context, &args.common).await?;
    let mut target = Location::find(context, &service, args.host.as_ref()).await?;
    target.check_not_superseded(&service)?;
    if target.stands_by {
        check_has_partners(context, &service, &target.host).await?;
    }
    target.check_stoppable()?;
    target.check_restorable(context, false).await?;

    let subject = format!("{} on {}", target.services(), target.host);
    let label = archive.as_ref().and_then(|it| it.label.as_ref());
    let content = match label {
        Some(label) => label.to_string(),
        None if args.empty => "empty folders".to_owned(),
        None => "the archive's data, of an unknown release and date".to_owned(),
    };
    let gap = migrations::gap(&service, target.host.as_str(), label);
    let others = migrations::gaps_of_clients(context, &service, label).await?;
    gap.iter().chain(&others).for_each(|gap| warn(&gap.warning));
    if let Some(owner) = archive.as_ref().and_then(Archive::service)
        && !target.service_names().contains(&owner.to_string())
        && context.client.status(None).await?.service(owner.as_str()).is_some()
    {
        warn(&format!(
            "this archive is from {owner}, another service of this fleet, and not from {}",
            service.service
        ));
    }
    if let Some(origin) = label.and_then(|label| label.fleet.as_ref())
        && !target.listing.fleet.is_empty()
        && *origin != target.listing.fleet
    {
        warn(&model::output::sanitize(&format!(
            "this archive is from the fleet {origin}, but this restores it in the fleet {}",
            target.listing.fleet
        )));
    }
    let effect = match target.stands_by {
        true => format!("this starts {subject} with {content}"),
        false => {
            format!("this stops {subject}, for a restart with {content}; the old data is kept")
        }
    };
    let stopped = if target.stands_by { &[] } else { target.service_names() };
    announce(context, args.common.yes, stopped, &effect).await?;

    let kept = replace_folders(context, &target, archive).await?;
    if let Err(failure) = resume_waiting_push(context, &target).await {
        warn(&failure.text);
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
    let started = target.finish(context, &args.common, &done).await;

    // A waiting push has migrated the restored data by now.
    let migrated =
        |it: &ServiceStatus, id: &String| it.migrated_on(target.host.as_str()).any(|it| it == id);
    let status = context.client.status(None).await.unwrap_or_default();
    let has_caught_up = target.stands_by
        && status.service(&service.service).is_some_and(|after| {
            after.migrated_on(target.host.as_str()).any(|id| !migrated(&service, id))
        });
    if let Some(gap) = gap.filter(|_| !has_caught_up) {
        let remedy = if target.listing.lacks_release {
            "push a new release, whose migration then runs"
        } else {
            &gap.remedy
        };
        warn(&format!("{}; {remedy}", gap.warning));
    }
    others.iter().for_each(|gap| warn(&format!("{}; {}", gap.warning, gap.remedy)));
    started
}

/// Returns a line for each old folder that the host keeps.
pub(super) async fn replace_folders(
    context: &Context,
    target: &Location,
    archive: Option<Archive>,
) -> Result<Vec<String>, Failure> {
    let is_empty = archive.is_none();
    let (chunks, queued) = mpsc::channel(QUEUED_CHUNKS);
    let (result, read) = oneshot::channel();
    // Not a task: the runtime would wait for a blocked read of standard input before it exits.
    std::thread::spawn(move || result.send(archive.map_or(Ok(()), |it| it.send(&chunks))));
    let kept = tokio::select! {
        biased;
        Ok(Err(failure)) = read => return Err(failure),
        kept = Transfer::restore(context, target, is_empty, queued) => kept?,
    };
    if target.stands_by {
        target.take_over(context, Vec::new()).await?;
    }
    Ok(kept)
}

/// A push halts at its staging deadline if it has had no host until then.
async fn resume_waiting_push(context: &Context, target: &Location) -> Result<(), Failure> {
    for name in target.service_names().iter().filter(|it| target.awaited_data(it)) {
        let status = context.client.status(None).await?;
        let push = status.service(name).and_then(|it| it.active.as_ref());
        if push.is_some_and(|it| {
            it.phase.as_ref().is_some_and(|it| it.halted_during() == RolloutWord::Staging)
                && it.parts.is_empty()
                && it.paused.is_none()
        }) {
            let by = Some(Operator::new(operator_name(None), "the data is restored").into());
            context
                .client
                .operate(Operation::Resume(ResumeRequest { service: name.clone(), by }))
                .await?;
        }
    }
    Ok(())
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
