//! Finds the host of a `data` command, and waits until the services run there again.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use api::{
    Client, Operation,
    v1::{self, HostPhase, ServiceStatus, StatusResponse},
};
use model::{HostId, ServiceName, advice::RemoveHost, fleet::Operator, termination::Initiator};
use provision::{join, local::LocalState};
use tokio::time::{Instant, sleep};

use super::outage;
use crate::{
    args::DataArgs,
    commands::{
        Context, operator_name,
        shared::{
            connection, host_data, lookup,
            wait::{self, Goal, Pending},
        },
    },
    failure::Failure,
    render::{self, Done, warn},
};

/// How long a host that was just added gets to fetch the release.
const STAGING_TIMEOUT: Duration = Duration::from_secs(30);

/// The persistent folders of a service on one host.
pub(super) struct Location {
    pub(super) host: HostId,
    pub(super) stands_by: bool,
    pub(super) client: Client,
    pub(super) target: v1::DataTarget,
    pub(super) listing: v1::ListDataResponse,
    /// The services that were drained on this host before the command.
    drained: Vec<String>,
    is_stuck: bool,
    has_release: bool,
}

impl Location {
    /// Connects to the named host, or to the only one that runs the service.
    pub(super) async fn find(
        context: &Context,
        service: &ServiceStatus,
        named: Option<&HostId>,
    ) -> Result<Self, Failure> {
        let found = match named {
            Some(host) => {
                service.host(host.as_str()).ok_or_else(|| not_a_host(context, service, host))?
            }
            None => only_host(service)?,
        };
        let (client, listing) = host_data::list(context, service, &found.host).await?;
        if listing.folders.is_empty() && listing.obstacle.is_empty() {
            let text = format!("{} has no persistent folders on {}", service.service, found.host);
            return Err(Failure::rejected(
                text,
                "list them as persistent in deployinator.toml, and push",
            ));
        }

        let mut services = context.client.status(None).await?.services;
        services.retain(|it| {
            it.host(&found.host)
                .is_some_and(|host| host.parked.is_some() && !host.is_transferring())
        });
        Ok(Self {
            host: found.host.parse().map_err(|error| lookup::invalid_id(&error))?,
            stands_by: found.stands_by,
            is_stuck: found.phase() == Some(HostPhase::Stuck) && service.stopped.is_none(),
            has_release: service.completed.is_some() && !listing.lacks_release,
            client,
            target: v1::DataTarget { service: service.service.clone(), host: found.host.clone() },
            listing,
            drained: services.into_iter().map(|it| it.service).collect(),
        })
    }

    /// The services that share the folders, for messages.
    pub(super) fn services(&self) -> String {
        join(self.service_names())
    }

    pub(super) fn service_names(&self) -> &[String] {
        if self.listing.services.is_empty() {
            return std::slice::from_ref(&self.target.service);
        }
        &self.listing.services
    }

    /// Whether the host was kept from starting the service until its data is back.
    pub(super) fn awaited_data(&self, service: &str) -> bool {
        self.stands_by || (!self.has_release && self.drained.iter().any(|it| it == service))
    }

    /// The approximate size of an archive, or 0 if measuring takes too long.
    pub(super) async fn size(&self) -> u64 {
        let listing = self.list(true, false).await.unwrap_or_default();
        listing.folders.iter().map(|folder| folder.bytes).sum()
    }

    async fn list(
        &self,
        measure: bool,
        check_start: bool,
    ) -> Result<v1::ListDataResponse, Failure> {
        let request =
            v1::ListDataRequest { target: Some(self.target.clone()), measure, check_start };
        Ok(self.client.list_data(request).await?)
    }

    /// Fails if another host has the current data.
    pub(super) fn check_not_superseded(&self, service: &ServiceStatus) -> Result<(), Failure> {
        let owner = service.hosts.iter().find(|it| !it.stands_by).map(|it| &it.host);
        let Some(owner) = owner.filter(|_| self.stands_by) else { return Ok(()) };
        let text =
            format!("{} stands by, because {owner} has the data of {}", self.host, service.service);
        let next = format!("omit --host. If {owner} {}", RemoveHost(owner).when_gone());
        Err(Failure::rejected(text, &next))
    }

    /// The agent stops a service by a drain, which a stuck host never begins.
    pub(super) fn check_stoppable(&self) -> Result<(), Failure> {
        if !self.is_stuck {
            return Ok(());
        }
        let name = &self.target.service;
        let next = format!("first stop it: `deployinator stop {name} --reason WHY --wait`");
        Err(Failure::rejected(
            format!("{name} is stuck on {}, and keeps trying to start", self.host),
            &next,
        ))
    }

    /// Fails if the host would refuse a restore, so that nothing is stopped in vain. For a move, it
    /// must also be able to start the services.
    pub(super) async fn check_restorable(
        &mut self,
        context: &mut Context,
        is_move: bool,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + STAGING_TIMEOUT;
        let mut shown = String::new();
        loop {
            self.listing = self.list(false, is_move).await?;
            let Some(obstacle) = self.obstacle(context, is_move).await? else { return Ok(()) };
            if !self.stands_by || Instant::now() >= deadline {
                let text = format!("{} cannot take the data: {obstacle}", self.host);
                return Err(Failure::rejected(
                    text,
                    "once that has changed, run the same command again",
                ));
            }
            if obstacle != shown {
                context.printer.pending(&self.target.host, &self.target.service, &obstacle);
                shown = obstacle;
            }
            sleep(wait::POLL_INTERVAL).await;
        }
    }

    /// Having a release's files is not enough: the host may lack its runtime. A restore can do with
    /// the release of a waiting push, or without a lost one.
    async fn obstacle(&self, context: &Context, is_move: bool) -> Result<Option<String>, Failure> {
        let status = context.client.status(None).await?;
        for service in self.service_names().iter().filter_map(|name| status.service(name)) {
            let Some(host) = service.host(self.host.as_str()) else { continue };
            let pushed = service.active.iter().flat_map(|it| &it.target).filter(|_| !is_move);
            let is_staged =
                service.completed.iter().chain(pushed).any(|it| host.staged.contains(&it.id));
            let is_lost = !is_move && self.listing.lacks_release && host.stage_trouble.is_some();
            if host.stands_by && service.completed.is_some() && !is_staged && !is_lost {
                let why = host.stage_trouble.as_deref().unwrap_or("it is still being fetched");
                return Ok(Some(format!(
                    "the release of {} is not staged: {why}",
                    service.service
                )));
            }
        }
        Ok(Some(self.listing.obstacle.clone()).filter(|it| !it.is_empty()))
    }

    /// Makes this host the one that has the data.
    pub(super) async fn take_over(
        &self,
        context: &Context,
        stopped: Vec<v1::DataStop>,
    ) -> Result<(), Failure> {
        let request = v1::MoveDataRequest {
            service: self.target.service.clone(),
            services: self.listing.services.clone(),
            to: self.host.to_string(),
            stopped,
            by: Some(Operator::new(operator_name(None), "").into()),
        };
        context.client.operate(Operation::MoveData(request)).await?;
        Ok(())
    }

    pub(super) fn done(&self, verb: &'static str, summary: String) -> Done {
        let services: Vec<ServiceName> =
            self.listing.services.iter().filter_map(|name| name.parse().ok()).collect();
        Done { services, host: Some(self.host.clone()), ..Done::plain(verb) }.line(summary)
    }

    /// Prints the result, and waits until the services serve on this host.
    pub(super) async fn finish(
        &self,
        context: &mut Context,
        args: &DataArgs,
        done: &Done,
    ) -> Result<u8, Failure> {
        context.printer.done(done);
        let host = &self.host;
        let services = self.services_to_await(context).await;
        if !services.is_empty() {
            let began = Instant::now();
            let pending = |status: &_| starting(status, host, &services, began);
            wait::until(context, host.as_str(), Some(args.timeout), pending).await?;
            context.printer.reached(Some(host), &services, "in service");
        }
        Ok(0)
    }

    /// Waits until the services serve on this host again, unless a move has taken them away. Their
    /// start on the new host is that command's result.
    pub(super) async fn wait_after_save(
        &self,
        context: &mut Context,
        timeout: Duration,
        stops: &[v1::DataStop],
    ) -> Result<(), Failure> {
        let host = &self.host;
        let mut services = self.services_to_await(context).await;
        if services.is_empty() {
            return Ok(());
        }

        let began = Instant::now();
        let moved = RefCell::new(BTreeMap::new());
        let pending = |status: &StatusResponse| {
            let mut staying = Vec::new();
            for name in &services {
                if let Some(owner) = status.service(name.as_str()).and_then(|it| moved_to(it, host))
                {
                    moved.borrow_mut().insert(name.clone(), owner.clone());
                } else {
                    staying.push(name.clone());
                }
            }
            starting(status, host, &staying, began)
        };
        wait::until(context, host.as_str(), Some(timeout), pending).await?;

        for (name, owner) in moved.into_inner() {
            context.printer.notice(&format!("{name} has moved to {owner} meanwhile"));
            services.retain(|other| *other != name);
        }
        if !services.is_empty() {
            context.printer.reached(Some(host), &services, "in service");
        }

        // An earlier drain was not this command's doing.
        let is_own = |stop: &&v1::DataStop| {
            services.iter().any(|name| name.as_str() == stop.service)
                && !self.drained.contains(&stop.service)
        };
        let stops: Vec<_> = stops.iter().filter(is_own).cloned().collect();
        outage::warn_of_short_holds(&context.client, self, &stops).await;
        Ok(())
    }

    /// The services that should start now. Warns of each other one.
    async fn services_to_await(&self, context: &Context) -> Vec<ServiceName> {
        let host = &self.host;
        let status = context.client.status(None).await.unwrap_or_default();
        let mut services = Vec::new();
        for name in self.listing.services.iter().filter_map(|it| it.parse::<ServiceName>().ok()) {
            let service = status.service(name.as_str());
            let own = service.and_then(|it| it.host(host.as_str()));
            let drain = own.and_then(|it| it.parked.as_ref());
            // The release may have arrived during the transfer.
            let completed = service.and_then(|it| it.completed.as_ref());
            let is_staged = own.zip(completed).is_some_and(|(own, it)| own.staged.contains(&it.id));
            if service.is_some_and(|it| it.stopped.is_some()) {
                warn(&format!("{name} stays stopped until `deployinator start {name}`"));
            } else if drain.is_some_and(|by| Initiator::from_name(&by.name).is_some()) {
                warn(&format!("{host} is being terminated, so {name} does not start there again"));
            } else if drain.is_some_and(|by| {
                self.drained.contains(&name.to_string()) || by.name != Operator::DATA_TRANSFER
            }) {
                warn(&format!(
                    "{host} stays drained until `deployinator hosts admit {host} --service {name}`"
                ));
            } else if self.listing.lacks_release && !is_staged {
                let cause = own.and_then(|it| it.stage_trouble.as_ref());
                warn(&format!(
                    "{host} has no release of {name}{}. It stays down until it gets one: `deployinator push RELEASE --wait`",
                    cause.map(|it| format!(": {it}")).unwrap_or_default()
                ));
            } else {
                services.push(name);
            }
        }
        services
    }
}

/// The host that has the data instead. A reinstalled host also stands by, but is still the data host.
fn moved_to<'a>(service: &'a ServiceStatus, from: &HostId) -> Option<&'a String> {
    let has_left = service.host(from.as_str()).is_none_or(|host| host.stands_by);
    service.data_host.as_ref().filter(|owner| has_left && *owner != from.as_str())
}

/// Fails as soon as a start has failed.
pub(super) fn starting(
    status: &StatusResponse,
    host: &HostId,
    services: &[ServiceName],
    began: Instant,
) -> Result<Vec<Pending>, Failure> {
    let mut pending = Vec::new();
    for name in services {
        let failed = |cause: &str| {
            let text = format!("{name} does not start on {host}{cause}");
            Failure::failed(text, &format!("see why: `deployinator status {name}`"))
        };
        let service = status.service(name.as_str()).ok_or_else(|| failed(""))?;
        let found =
            service.host(host.as_str()).filter(|it| !it.stands_by).ok_or_else(|| failed(""))?;
        let Some(waiting) = Goal::In.pending(service, found) else { continue };

        // An older hold is about the data from before.
        let keeps_failing = |hold: &&v1::Hold| {
            hold.name == "retry_later"
                && hold.host() == found.host
                && hold.waits_for_person()
                && Duration::from_millis(hold.lasted_ms) < began.elapsed()
        };
        if let Some(hold) = service.holds.iter().find(keeps_failing) {
            return Err(failed(&format!(": {}", hold.text)));
        }

        let has_failed_push = match &service.active {
            Some(push) => push.is_rollback() || push.phase_kind() == v1::RolloutWord::Halted,
            None => !service.quarantine.is_empty(),
        };
        // The leader's holds can be a moment older than the state.
        let has_failed = found.last_failure.is_some()
            && service.holds.iter().any(|it| it.name == "host_failed" && it.host() == found.host);
        let has_no_release = found.current.is_none()
            && service.completed.as_ref().is_some_and(|it| !found.staged.contains(&it.id));
        let is_stranded = has_no_release && has_failed_push && found.change.is_none();
        if has_failed || is_stranded || found.phase() == Some(HostPhase::Stuck) {
            return Err(failed(
                &found.last_failure.as_ref().map(render::failure_with_output).unwrap_or_default(),
            ));
        }
        pending.push(waiting);
    }
    Ok(pending)
}

fn only_host(service: &ServiceStatus) -> Result<&v1::HostStatus, Failure> {
    let name = &service.service;
    let running: Vec<_> = service.hosts.iter().filter(|it| !it.stands_by).collect();
    match running[..] {
        [only] => Ok(only),
        [] => Err(without_data_host(service)),
        _ => Err(Failure::usage(
            format!("{name} runs on {}", join(running.iter().map(|it| &it.host))),
            "choose one with --host",
        )),
    }
}

/// The last data host may still have folders that are newer than any backup.
fn without_data_host(service: &ServiceStatus) -> Failure {
    let name = &service.service;
    let owner = service.data_host.as_deref().unwrap_or("HOST");
    let to = if let [only] = &service.hosts[..] { &only.host } else { "HOST" };
    let first = if service.host(owner).is_some() {
        format!(
            "save it: `deployinator data save {name} --host {owner} --to FILE`. Restore that file, or else a backup"
        )
    } else {
        format!(
            "add it to {name} again (in a fleet from setup: `deployinator recover USER@{owner}`). Otherwise restore a backup"
        )
    };
    Failure::rejected(
        format!(
            "the data of {name} is on {owner}, which has left the service, or was reinstalled or restored"
        ),
        &format!(
            "if {owner} still has the latest data, {first}: `deployinator data restore {name} --from FILE --host {to}`. A former data host also keeps its old copy, which you can save with --host"
        ),
    )
}

pub(super) fn not_a_host(context: &Context, service: &ServiceStatus, host: &HostId) -> Failure {
    let name = &service.service;
    let local = connection::saved_fleets()
        .and_then(|fleets| LocalState::open(fleets, context.options.fleet.as_deref(), true));
    let known = local.iter().flat_map(|it| &it.record.hosts).find(|it| it.name == *host);
    let login = known.map_or(format!("root@{host}"), |it| it.ssh.to_string());
    let mut next = format!("add it: `deployinator setup {login} --service {name}`");
    if service.data_host.is_some() {
        next.push_str(". It then stands by, and starts nothing until it gets the data");
    }
    Failure::rejected(format!("{host} is not a host of {name}"), &next)
}
