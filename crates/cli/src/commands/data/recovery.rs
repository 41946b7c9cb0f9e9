//! Restores the releases and data of a backup folder on the host of a rebuilt fleet.
//!
//! The host is drained until all data is back, so that no service or job sees empty folders.

use std::{fs::File, slice, time::Duration};

use api::{
    Exit, Operation,
    v1::{self, HostRequest, RemoveServiceRequest, ServiceSecrets, ServiceStatus, StatusResponse},
};
use model::{
    HostId, ServiceName,
    fleet::{EventKind, Operator},
};
use provision::{
    Session,
    backup::{self, DataArchive, Folder},
    collect_all, join,
    local::{Restore, failed},
    recover,
};
use tokio::time::Instant;

use super::{
    archive::Archive,
    location::{self, Location},
    restore, transfer,
};
use crate::{
    commands::{
        Context, hosts, push,
        shared::wait::{self, Pending},
    },
    failure::Failure,
    render::warn,
};

/// The least time for a release to be staged, and for a service to start.
const TIMEOUT: Duration = Duration::from_secs(600);
/// An agent looks for the secrets, and for a lost release, at least this often.
const RETRY_TIME: Duration = Duration::from_secs(45);

pub(crate) fn open(options: &mut provision::recover::Options) -> Result<(), Failure> {
    options.open_folder(transfer::meter("checked", 0))
}

struct Recovery<'a> {
    context: &'a mut Context,
    session: &'a mut Session,
    backup: &'a Folder,
    host: HostId,
    by: Operator,
    timeout: Duration,
}

/// Fails if the service cannot start without the secrets that its host lacks. Staged ones block
/// only the next push and the next backup.
fn check_missing_secrets(name: &ServiceName, secrets: &ServiceSecrets) -> Result<(), Failure> {
    let values = secrets.secrets.iter().filter(|it| !it.removed);
    let (staged, in_use): (Vec<_>, Vec<_>) = values.partition(|it| it.state == "staged");
    if !staged.is_empty() {
        warn(&format!(
            "the backup lacks the staged secrets of {name}: {}. Before the next push or backup, set each again: \
             `deployinator secrets set NAME --stage --service {name}`",
            join(staged.iter().map(|it| &it.name))
        ));
    }
    if in_use.is_empty() || secrets.hosts.iter().any(|it| it.runs_with_secrets) {
        return Ok(());
    }
    let names = join(in_use.iter().map(|it| &it.name));
    Err(Failure::failed(
        format!("the backup lacks the secrets of {name}: {names}"),
        &format!("set them: `deployinator secrets import FILE --service {name} --wait`"),
    ))
}

/// Returns the lines of the summary.
pub(crate) async fn run(
    context: &mut Context,
    session: &mut Session,
    backup: &Folder,
    by: &Operator,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    context.client = session.client.clone();
    let host = session.local.record.hosts[0].name.clone();
    let by = Operator::new(by.name.as_str(), Restore::DRAIN_REASON);
    let mut recovery =
        Recovery { context, session, backup, host, by, timeout: timeout.max(TIMEOUT) };

    let mut failures = recovery.repeat_removals().await?;
    let services = recovery.services().await?;
    let mut blocked = Vec::new();
    for name in &services {
        recovery.drain(name).await?;
    }
    // One service's failure must not keep the others down.
    for name in &services {
        failures.extend(recovery.upload(name).await.err());
    }
    let chosen = backup.index.chosen_archives();
    for name in &services {
        if let Err(failure) = recovery.check_covered(name, &chosen).await {
            blocked.push(name);
            failures.push(failure);
        }
    }
    for archive in chosen {
        if let Err(failure) = recovery.restore(archive, &services).await {
            blocked.extend(&archive.services);
            failures.push(failure);
        }
    }
    let ready: Vec<_> = services.iter().filter(|it| !blocked.contains(it)).cloned().collect();
    failures.extend(recovery.start_all(&ready).await.err());
    for name in &ready {
        failures.extend(recovery.check_not_newer(name, &services).await.err());
    }
    collect_all(failures.into_iter().map(Err::<(), _>))?;

    let mut lines = vec![format!(
        "fleet {} is recovered on {}, as of {}",
        recovery.session.local.fleet, recovery.host, backup.index.taken_at
    )];
    for name in &services {
        let service = recovery.status(name).await?;
        lines.push(match service.domains.first() {
            _ if service.stopped.is_some() => {
                format!("{name} stays stopped until `deployinator start {name}`")
            }
            _ if service.completed.is_none() => format!("{name} has no release yet"),
            Some(domain) => format!("{name} serves https://{domain}"),
            None => format!("{name} runs"),
        });
    }
    for service in recovery.context.client.status(None).await?.services {
        if service.host(recovery.host.as_str()).is_none() {
            let name = &service.service;
            lines.push(format!(
                "{name} has no host, and is not restored. If you had removed it, do so again, or backups may fail: \
                 `deployinator remove {name}`"
            ));
        }
    }
    Ok(lines)
}

impl Recovery<'_> {
    /// The backup's state brings back the services that were removed after it. They would count as
    /// down, and their missing data would fail every later backup. Returns the refusals, which must
    /// not keep the other services down.
    async fn repeat_removals(&self) -> Result<Vec<Failure>, Failure> {
        let mut failures = Vec::new();
        let client = &self.context.client;
        let status = client.status(None).await?;
        for name in recover::removed_services(self.session, self.backup)? {
            if status.service(name.as_str()).is_some_and(|it| it.hosts.is_empty()) {
                let by = Operator::new(self.by.name.as_str(), "removed after the backup");
                let request = RemoveServiceRequest {
                    service: name.to_string(),
                    by: Some(by.into()),
                    ..RemoveServiceRequest::default()
                };
                if let Err(error) = client.operate(Operation::RemoveService(request)).await {
                    let cause = Failure::from(error).text;
                    failures.push(Failure::failed(
                        format!("the backup has brought back the removed service {name}: {cause}"),
                        &format!(
                            "end any open rollout with `deployinator abort {name}`. If its contract is \
                             pending, run {name} on a host until the contract has run. Then remove it \
                             again: `deployinator remove {name}`"
                        ),
                    ));
                }
            }
        }
        Ok(failures)
    }

    /// The host's services, in the order of their start: a database has data, and no site.
    async fn services(&self) -> Result<Vec<ServiceName>, Failure> {
        let mut all = self.context.client.status(None).await?.services;
        all.retain(|it| it.host(self.host.as_str()).is_some());
        all.sort_by_key(|it| (!it.has_folders(), !it.domains.is_empty()));
        Ok(all.iter().filter_map(|it| it.service.parse().ok()).collect())
    }

    async fn status(&self, name: &ServiceName) -> Result<ServiceStatus, Failure> {
        Ok(self.context.service_statuses(slice::from_ref(name)).await?.pop().unwrap_or_default())
    }

    async fn drain(&mut self, name: &ServiceName) -> Result<(), Failure> {
        let host = self.status(name).await?.host(self.host.as_str()).cloned().unwrap_or_default();
        if host.current.is_none() && host.change.is_none() && clash(host.parked.as_ref()).is_none()
        {
            hosts::drain(self.context, slice::from_ref(name), &self.by, &self.host).await?;
        }
        Ok(())
    }

    async fn upload(&mut self, name: &ServiceName) -> Result<(), Failure> {
        let host = self.status(name).await?.host(self.host.as_str()).cloned().unwrap_or_default();
        for release in
            self.backup.state.services.get(name).iter().flat_map(|it| it.wanted_releases())
        {
            let file = backup::release_file(&release.id);
            if self.backup.index.files.contains_key(&file)
                && !host.staged.contains(&release.id.to_string())
            {
                self.session.progress(&format!("uploading the release {} of {name}", release.id));
                let path = self.backup.path.join(file);
                let parcel = File::open(&path).map_err(failed("read", &path))?;
                push::upload_again(self.context, name, &release.id, parcel).await?;
            }
        }
        Ok(())
    }

    /// Fails if the service's folders are only in a skipped archive, until an operator admits it.
    async fn check_covered(
        &self,
        name: &ServiceName,
        chosen: &[&DataArchive],
    ) -> Result<(), Failure> {
        let has_service = |it: &&DataArchive| it.services.contains(name);
        let Some(archive) = self.backup.index.archives.iter().find(has_service) else {
            return Ok(());
        };
        if chosen.iter().any(has_service) {
            return Ok(());
        }
        let service = self.status(name).await?;
        let is_drained = service.host(self.host.as_str()).is_none_or(|it| it.parked.is_some());
        // The service may also have started before the drain, with empty folders.
        if !is_drained && self.has_happened(slice::from_ref(name), is_admission).await? {
            return Ok(());
        }

        let text =
            format!("the folders of {name} are only in {}, which is not restored", archive.file);
        let target = format!("{} --service {name}", self.host);
        let mut next = format!(
            "copy them to the host yourself, and start it: `deployinator hosts admit {target}`"
        );
        if !is_drained {
            next = format!("stop it with `deployinator hosts drain {target} --wait`, {next}");
        }
        Err(Failure::failed(text, &next))
    }

    /// Fails if only this machine's settings have the service, so that nothing can start it.
    async fn check_not_newer(
        &self,
        name: &ServiceName,
        services: &[ServiceName],
    ) -> Result<(), Failure> {
        if self.backup.state.services.contains_key(name)
            || self.status(name).await?.completed.is_some()
        {
            return Ok(());
        }

        let target = format!("{} --service {name}", self.host);
        let mut next = format!("push its release, or drop it: `deployinator remove {name}`");
        for archive in &self.backup.index.archives {
            if !archive.services.iter().any(|it| services.contains(it)) {
                next += &format!(
                    ". If it is the former {}, do not let it start empty; instead: `deployinator hosts drain {target} --wait`, push without --wait, `deployinator data restore {name} --from {}`, and `deployinator hosts admit {target}`",
                    join(&archive.services),
                    self.backup.path.join(&archive.file).display()
                );
            }
        }
        Err(Failure::failed(format!("{name} is newer than the backup, so it does not run"), &next))
    }

    async fn restore(
        &mut self,
        archive: &DataArchive,
        services: &[ServiceName],
    ) -> Result<(), Failure> {
        let path = self.backup.path.join(&archive.file);
        let Some(name) = archive.services.iter().find(|it| services.contains(it)) else {
            warn(&format!("{} is not restored, because its service was removed", path.display()));
            return Ok(());
        };
        if self.restored().contains(name) {
            return Ok(());
        }

        let service = self.status(name).await?;
        let host = service.host(self.host.as_str()).cloned().unwrap_or_default();
        // Only a restore makes this host the data host.
        if !host.stands_by
            && (service.data_host.is_some()
                || self.has_happened(&archive.services, is_restore).await?)
        {
            warn(&format!("{name} keeps the data that was already restored"));
            return Ok(());
        }
        if host.current.is_some() || host.parked.is_none() {
            let text = format!("{name} already runs, with folders that are not from the backup");
            let next = format!(
                "replace them: `deployinator data restore {name} --from {}`",
                path.display()
            );
            return Err(Failure::failed(text, &next));
        }

        self.wait_for_release(name).await?;
        let mut target = Location::find(self.context, &service, Some(&self.host)).await?;
        self.session.progress(&format!("restoring the data of {}", target.services()));
        target.check_restorable(self.context, false).await?;
        let kept =
            restore::replace_folders(self.context, &target, Some(Archive::open(&path)?)).await?;
        kept.iter().for_each(|line| self.session.progress(line));
        self.restored().push(name.clone());
        self.session.local.save()
    }

    /// Whether one of the services has had such an event since the rebuild.
    async fn has_happened(
        &self,
        services: &[ServiceName],
        test: fn(&EventKind) -> bool,
    ) -> Result<bool, Failure> {
        let state = backup::state_of(&self.context.client.backup().await?.1)?;
        Ok(state.events.iter().any(|event| {
            test(&event.kind)
                && event.revision > self.backup.state.revision
                && event.service.as_ref().is_some_and(|it| services.contains(it))
        }))
    }

    fn restored(&mut self) -> &mut Vec<ServiceName> {
        &mut self.session.local.record.restore.get_or_insert_default().restored
    }

    async fn wait_for_release(&mut self, name: &ServiceName) -> Result<(), Failure> {
        let began = Instant::now();
        let pending = |status: &StatusResponse| {
            let service = status.service(name.as_str()).cloned().unwrap_or_default();
            let host = service.host(self.host.as_str()).cloned().unwrap_or_default();
            let pushed = service.active.and_then(|it| it.target);
            if service.completed.iter().chain(&pushed).any(|it| host.staged.contains(&it.id)) {
                return Ok(Vec::new());
            }
            check_staging(status, &self.host, name, began)?;
            Ok(vec![Pending {
                host: host.host,
                service: name.to_string(),
                why: "staging the release".into(),
            }])
        };
        wait::until(self.context, name.as_str(), Some(self.timeout), pending).await
    }

    /// A service may need a later one, so those that fail are tried again while others succeed.
    async fn start_all(&mut self, services: &[ServiceName]) -> Result<(), Failure> {
        // A service that is about to fail must not keep the others waiting.
        let mut due = Vec::new();
        let mut troubled = Vec::new();
        for name in services {
            let service = self.status(name).await?;
            if service.host(self.host.as_str()).is_some_and(|host| host.stage_trouble.is_some()) {
                troubled.push(name.clone());
            } else {
                due.push(name.clone());
            }
        }
        due.append(&mut troubled);
        loop {
            let mut failures = Vec::new();
            let mut may_retry = false;
            for name in std::mem::take(&mut due) {
                match self.start(&name).await {
                    Ok(()) => may_retry = !failures.is_empty(),
                    Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
                    Err(failure) => {
                        due.push(name);
                        failures.push(failure);
                    }
                }
            }
            if !may_retry {
                return collect_all(failures.into_iter().map(Err::<(), _>)).map(drop).map_err(
                    |failure| Failure {
                        text: format!("these do not run: {}\n  {}", join(&due), failure.text),
                        ..failure
                    },
                );
            }
        }
    }

    async fn start(&mut self, name: &ServiceName) -> Result<(), Failure> {
        let stays_stopped = |cause: &str, command: String| {
            let next = format!(
                "the old port now leads to another service. Give the new one to all clients, also those in other applications, which already run. Check that the program takes its port from PORT. Then start {name}: `{command}`"
            );
            Err(Failure::failed(format!("{name} stays stopped: {cause}"), &next))
        };
        let service = self.status(name).await?;
        if let Some(cause) =
            service.host(self.host.as_str()).and_then(|it| clash(it.parked.as_ref()))
        {
            return stays_stopped(
                cause,
                format!("deployinator hosts admit {} --service {name}", self.host),
            );
        }

        let by = Some(Operator::new(self.by.name.as_str(), "recover").into());
        let request = HostRequest { service: name.to_string(), by, host: self.host.to_string() };
        self.context.client.operate(Operation::AdmitHost(request)).await?;
        let service = self.status(name).await?;
        let has_release = service.completed.is_some() || service.active.is_some();
        if let Some(cause) = clash(service.stopped.as_ref()).filter(|_| has_release) {
            return stays_stopped(cause, format!("deployinator start {name}"));
        }
        if service.stopped.is_some() || !has_release {
            return Ok(());
        }

        let secrets =
            self.context.client.secrets(Some(name)).await?.services.pop().unwrap_or_default();
        if !self.backup.has_secrets() && secrets.hosts.iter().all(|it| !it.complete) {
            check_missing_secrets(name, &secrets)?;
        }
        let is_first = service.completed.is_none();
        if service.active.is_some_and(|it| {
            (is_first || it.downtime.is_some_and(|it| it.stopped))
                && it.id <= self.backup.state.revision.0
        }) {
            let text = format!("{name} waits for a push that was unfinished when it was saved");
            return Err(Failure::failed(text, &format!("follow `deployinator status {name}`")));
        }

        self.wait_for_release(name).await?;
        let began = Instant::now();
        let pending = |status: &_| {
            // A host can have the release, and still lack a file that its start needs.
            check_staging(status, &self.host, name, began)?;
            location::starting(status, &self.host, slice::from_ref(name), began)
        };
        wait::until(self.context, name.as_str(), Some(self.timeout), pending).await
    }
}

/// Fails if the host still cannot prepare the release after it has had time for another attempt.
fn check_staging(
    status: &StatusResponse,
    host: &HostId,
    name: &ServiceName,
    began: Instant,
) -> Result<(), Failure> {
    let found = status.service(name.as_str()).and_then(|service| service.host(host.as_str()));
    let idle = found.filter(|found| found.staging.is_none() && found.change.is_none());
    match idle.and_then(|found| found.stage_trouble.as_ref()) {
        Some(why) if began.elapsed() > RETRY_TIME => Err(Failure::failed(
            format!("{host} cannot run the release of {name}: {why}"),
            "install what it needs there; if its files are lost, push a release, without --wait",
        )),
        _ => Ok(()),
    }
}

/// The cause of a stop or drain, if a clash of ports has led to it.
fn clash(by: Option<&v1::Operator>) -> Option<&str> {
    by?.reason.strip_prefix(Restore::CLASH_PREFIX)
}

fn is_restore(event: &EventKind) -> bool {
    matches!(event, EventKind::DataRestore { restore } if restore.error.is_none())
}

/// A save also drains and admits its host, which is no operator's choice.
fn is_admission(event: &EventKind) -> bool {
    let EventKind::OperatorAction { action, by } = event else { return false };
    action == "admit" && by.name != Operator::DATA_TRANSFER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operator_admits_a_service_without_its_folders() {
        for (action, name, expected) in [
            ("admit", "ann", true),
            ("drain", "ann", false),
            ("admit", Operator::DATA_TRANSFER, false),
        ] {
            let by = Operator::new(name, "");
            let event = EventKind::OperatorAction { action: action.into(), by };
            assert_eq!(is_admission(&event), expected, "{action} by {name}");
        }
    }
}
