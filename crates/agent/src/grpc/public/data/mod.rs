//! The calls that list, save and restore persistent folders. They have the restrictions of `run`,
//! and are never forwarded.

mod caller;
mod save;
mod transfer;

use std::{collections::BTreeSet, io};

use api::{Call, refusal::rejected, v1};
use atomicfile::blocking;
use host::transfer::{Folder, distinct, folders_with_partners, measure};
use model::ServiceName;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use self::{caller::Caller, transfer::Transfer};
use super::{
    dispatch::{Dispatcher, Incoming},
    routing::Streamed,
    runs,
};
use crate::{grpc::auth::revocation::RoleWatch, services::Services};

type Output = Streamed<v1::DataResponse>;

pub(super) async fn list(
    dispatcher: &Dispatcher,
    request: Request<v1::ListDataRequest>,
) -> Result<Response<v1::ListDataResponse>, Status> {
    let handler = async |it: Incoming<v1::ListDataRequest>| {
        let mut listing = blocking(|| describe(dispatcher, &it.message))?;
        if it.message.check_start && listing.obstacle.is_empty() {
            listing.obstacle = start_obstacle(dispatcher, &listing.services).await?;
        }
        Ok(listing)
    };
    dispatcher
        .handle_for(Call::ListData, request, |it| Some(&it.target.as_ref()?.service), handler)
        .await
}

pub(super) async fn save(
    dispatcher: &Dispatcher,
    request: Request<v1::SaveDataRequest>,
) -> Result<Response<Output>, Status> {
    let role = RoleWatch::new(Call::SaveData, &request);
    let handler = async |incoming: Incoming<v1::SaveDataRequest>| {
        let request = incoming.message.clone();
        let (transfer, output) = open(dispatcher, &incoming, request.target.as_ref(), role)?;
        transfer.spawn(move |transfer| transfer.save(&request));
        Ok(output)
    };
    dispatcher
        .handle_for(Call::SaveData, request, |it| Some(&it.target.as_ref()?.service), handler)
        .await
}

pub(super) async fn restore(
    dispatcher: &Dispatcher,
    request: Request<Streaming<v1::RestoreDataRequest>>,
) -> Result<Response<Output>, Status> {
    let (metadata, extensions, mut input) = request.into_parts();
    let first = timeout(runs::FIRST_MESSAGE_TIMEOUT, input.message()).await;
    let is_bounded = |it: &v1::DataTarget| it.service.len() <= runs::MAX_NAME_BYTES;
    // An invalid message is replaced with an empty one, so that its refusal is audited.
    let start = match first.ok().and_then(|message| message.ok()??.item) {
        Some(v1::restore_data_request::Item::Start(start))
            if start.target.as_ref().is_some_and(is_bounded) =>
        {
            start
        }
        _ => v1::RestoreStart::default(),
    };
    let request = Request::from_parts(metadata, extensions, start);

    let role = RoleWatch::new(Call::RestoreData, &request);
    let handler = async |incoming: Incoming<v1::RestoreStart>| {
        let start = &incoming.message;
        let (transfer, output) = open(dispatcher, &incoming, start.target.as_ref(), role)?;
        let archive = (!start.empty).then_some(input);
        transfer.spawn(|transfer| transfer.with_claim(|claim| transfer.restore(claim, archive)));
        Ok(output)
    };
    dispatcher
        .handle_for(Call::RestoreData, request, |it| Some(&it.target.as_ref()?.service), handler)
        .await
}

/// Checks that the caller may run commands in all services that use the folders.
fn open<M>(
    dispatcher: &Dispatcher,
    incoming: &Incoming<M>,
    target: Option<&v1::DataTarget>,
    role: RoleWatch,
) -> Result<(Transfer, Output), Status> {
    let service = parse_target(dispatcher, target)?;
    incoming.audit.set_run(service.as_str(), "", None);
    runs::allowed_service(dispatcher, &service)?;

    let host = dispatcher.membership()?.runners.clone();
    let folders =
        blocking(|| find(&host, &service)).map_err(|it| rejected(it.to_string(), None))?;
    if folders.is_empty() {
        let hint = "push a release that lists them under `persistent`";
        return Err(rejected(format!("{service} has no persistent folders here"), Some(hint)));
    }
    let services = services_of(&folders);
    for partner in &services {
        incoming.check_scope(&[partner.as_str()])?;
        runs::allowed_service(dispatcher, partner)?;
    }

    let (caller, output) = Caller::new(role, services, host.context.stop.clone());
    let caller_name = incoming.caller.name.clone();
    let audit = incoming.audit.clone();
    Ok((
        Transfer { host, service, caller, caller_name, audit, dispatcher: dispatcher.clone() },
        output,
    ))
}

async fn start_obstacle(dispatcher: &Dispatcher, services: &[String]) -> Result<String, Status> {
    for name in services {
        let running = runs::allowed_service(dispatcher, &runs::parse_service(name)?)?;
        if running.stands_by()
            && let Some(why) = running.world.start_obstacle().await
        {
            return Ok(format!("{name} would not start: {why}"));
        }
    }
    Ok(String::new())
}

fn describe(
    dispatcher: &Dispatcher,
    request: &v1::ListDataRequest,
) -> Result<v1::ListDataResponse, Status> {
    let service = parse_target(dispatcher, request.target.as_ref())?;
    let folders = match find(&dispatcher.membership()?.runners, &service) {
        Ok(folders) => folders,
        Err(error) => {
            return Ok(v1::ListDataResponse {
                obstacle: error.to_string(),
                refuses_save: true,
                ..Default::default()
            });
        }
    };

    let refusal =
        folders.iter().find_map(|it| runs::allowed_service(dispatcher, &it.service).err());
    let obstacle = match &refusal {
        Some(refusal) => Some(refusal.message().to_owned()),
        None => folders.iter().find_map(|it| Some(it.check_replaceable().err()?.to_string())),
    };
    let lacks_release =
        runs::allowed_service(dispatcher, &service).is_ok_and(|it| it.world.lacks_release());
    let to_wire = |folder: &Folder| v1::DataFolder {
        service: folder.service.to_string(),
        name: folder.name.display().to_string(),
        path: folder.path.display().to_string(),
        has_data: folder.exists() && host::data::has_more_than_placeholders(&folder.path),
        bytes: if request.measure { measure(folder).unwrap_or(0) } else { 0 },
        free_bytes: folder.free_bytes(),
    };

    let mut unused = BTreeSet::new();
    for name in services_of(&folders).union(&[service].into()) {
        let data = host::data::Data::of(dispatcher.context().state.path(), name);
        let own = folders.iter().filter(|it| it.service == *name);
        unused.extend(data.unused(&own.map(|it| it.name.clone()).collect::<Vec<_>>()));
        unused.extend(data.retained_dir());
    }
    unused.retain(|path| folders.iter().all(|it| it.path != *path));

    let sites = host::sites::read(dispatcher.context().state.path());
    let site_of = |name: &ServiceName| {
        let hold_ms = api::millis(sites.get(name)?.hold_time());
        Some(v1::DataSite { service: name.to_string(), hold_ms })
    };

    Ok(v1::ListDataResponse {
        sites: services_of(&folders).iter().filter_map(site_of).collect(),
        unused: unused.iter().map(|path| path.display().to_string()).collect(),
        folders: distinct(&folders).into_iter().map(to_wire).collect(),
        services: services_of(&folders).iter().map(ToString::to_string).collect(),
        obstacle: obstacle.unwrap_or_default(),
        lacks_release,
        refuses_save: refusal.is_some(),
        fleet: dispatcher.context().settings.cluster.name.to_string(),
    })
}

fn parse_target(
    dispatcher: &Dispatcher,
    target: Option<&v1::DataTarget>,
) -> Result<ServiceName, Status> {
    let target = target.ok_or_else(|| rejected("the request names no service", None))?;
    runs::check_host(dispatcher, &target.host)?;
    runs::parse_service(&target.service)
}

fn find(host: &Services, service: &ServiceName) -> io::Result<Vec<Folder>> {
    let running = host.running_services.borrow().clone();
    folders_with_partners(
        &running.into_iter().map(|(name, it)| (name, it.world)).collect(),
        service,
    )
}

fn services_of(folders: &[Folder]) -> BTreeSet<ServiceName> {
    folders.iter().map(|it| it.service.clone()).collect()
}
