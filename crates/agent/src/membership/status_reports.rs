//! Sends this host's status to the leader, which counts a host without recent reports as silent.

use std::{sync::Arc, time::Duration};

use model::{ServiceName, fleet::Assignment};
use tokio::sync::{Notify, watch};
use tracing::error;

use super::{
    memory_use::MemoryUse, open_ports::OpenPorts, recorded_sites,
    site_certificates::SiteCertificates,
};
use crate::{
    adapters,
    cluster::{
        leadership::{HostProfile, ServiceReports},
        link::Link,
    },
    context::Context,
    leader::CHANNEL_TASK_PREFIX,
    notifications,
    services::{self, RunningService, RunningServices},
    tasks::{Periodic as _, Task, Tasks},
    trust::{certificates::CertificateReload, roles},
};
use host::clock;

/// The name of the task that runs [`send`].
pub(crate) const TASK: &str = "status reports";
/// Time between two comparisons of this host with its configuration files.
const NOTICES_INTERVAL: Duration = Duration::from_secs(2);
/// A task appears in `status` after failing for this long. Shorter failures are normal during
/// elections and restarts.
const FAILING_NOTICE_AFTER: Duration = Duration::from_secs(300);

/// Notices about background tasks that keep failing. `status` shows the errors of channels
/// elsewhere.
fn task_notices(tasks: &Tasks) -> impl Iterator<Item = String> + use<> {
    let failing = tasks.statuses().into_iter().filter(|task| {
        // Two failures are shown without delay: unusable certificates, and a failing notification
        // receiver, which no notification could report.
        task.name.starts_with(notifications::TASK_PREFIX)
            || task.name == CertificateReload::NAME
            || (task.failing_for() >= FAILING_NOTICE_AFTER
                && !task.name.starts_with(CHANNEL_TASK_PREFIX))
    });
    failing.filter_map(|task| {
        Some(format!(
            "has a failing background task, {}: {}",
            task.name,
            model::output::redact(&task.last_error?)
        ))
    })
}

fn own_profile(context: &Context, running_services: &RunningServices) -> HostProfile {
    let settings = context.configuration.settings();
    let credentials = context.trust.as_ref().map(|trust| &trust.credentials);
    let names = settings.services.keys().cloned().chain([ServiceName::system()]);
    let signed =
        names.filter(|name| settings.release_rules(name).is_some_and(|it| it.signatures.is_some()));
    let notices =
        services::notices(context, running_services).into_iter().chain(context.inventory.notice());
    let balancer = |it: &RunningService| {
        it.table.settings.balancer.as_ref().map(adapters::declared).unwrap_or_default()
    };
    let (on_disk, _) = context.configuration.on_disk();
    let digest =
        |(name, service): (&ServiceName, _)| Some((name.clone(), host::variables_digest(service)?));
    HostProfile {
        roles: credentials.map(|_| roles::digest(&settings)).unwrap_or_default(),
        notices: notices.chain(task_notices(&context.tasks)).collect(),
        ahead_ms: Some(0),
        keys: credentials.map(tls::Credentials::keys).unwrap_or_default(),
        expiries: credentials.map(tls::Credentials::expiries).unwrap_or_default(),
        site_certificates: Vec::new(),
        signed_services: signed.map(|name| name.to_string()).collect(),
        notify_targets: settings.notify.keys().cloned().collect(),
        applied_balancers: running_services
            .iter()
            .map(|(name, it)| (name.clone(), balancer(it)))
            .collect(),
        variables: on_disk.settings.services.iter().filter_map(digest).collect(),
        silent_balancers: services::balancers(context, running_services, |it| it.silent_sources()),
        recorded_sites: recorded_sites::read(context.state.path()),
        site_fronts: services::balancers(context, running_services, |responder| {
            if responder.is_site() { responder.sources() } else { Vec::new() }
        }),
    }
}

pub(crate) async fn send(
    task: Task,
    context: Arc<Context>,
    link: Link,
    running: watch::Receiver<RunningServices>,
    assignments: watch::Receiver<Arc<Assignment>>,
    status_changed: Arc<Notify>,
) {
    let interval = context.settings.timers.sighting;
    let mut reloads = context.configuration.reloads();
    let mut profile = HostProfile::default();
    let mut checked_at = None;
    let mut memory = MemoryUse::default();
    let mut open_ports = OpenPorts::default();
    let mut site_certificates = SiteCertificates::open(context.state.path(), link.host());
    loop {
        let is_reloaded = reloads.borrow_and_update().has_changed();
        if is_reloaded || checked_at.is_none_or(|at| clock::now().since(at) >= NOTICES_INTERVAL) {
            checked_at = Some(clock::now());
            let running_services = running.borrow().clone();
            profile = own_profile(&context, &running_services);
            open_ports.refresh(&running_services);
            profile.notices.extend_from_slice(open_ports.notices());
            site_certificates.refresh();
            profile.site_certificates = site_certificates.overdue().to_vec();
            let assignment = assignments.borrow().clone();
            let state = context.state.path();
            profile.notices.extend(services::missed_migrations::notices(&assignment, state));
        }
        let report = |(service, it): (&ServiceName, &RunningService)| {
            let mut sighting = it.drainable.sighting.borrow().clone()?;
            sighting.health.status = sighting
                .health
                .status
                .map(|status| context.masks.of(service).known().excerpt(&status));
            sighting.health.memory_bytes = memory.total_bytes(&sighting.health);
            Some((service.clone(), sighting.into()))
        };
        let system = context
            .system_status
            .borrow()
            .clone()
            .map(|sighting| (ServiceName::system(), sighting.into()));
        let reports: ServiceReports =
            running.borrow().iter().filter_map(report).chain(system).collect();
        memory.refresh(&reports);
        // A leader needs no connection to itself.
        if context.leadership.record_report(link.host(), reports.clone(), profile.clone()) {
            task.record(None::<&str>);
            link.connections().close_idle();
        } else {
            match serde_json::to_vec(&reports) {
                Ok(encoded) => {
                    task.record(
                        link.send_status(&encoded, &profile)
                            .await
                            .err()
                            .map(|redirect| redirect.why),
                    );
                }
                Err(error) => error!(%error, "cannot serialize the status report"),
            }
        }
        tokio::select! {
            () = clock::tick(interval) => (),
            () = status_changed.notified() => (),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_long_failing_tasks_raise_a_notice() {
        let (failed, failure) = watch::channel(None);
        let tasks = Tasks::new(failed);
        let notices = || task_notices(&tasks).collect::<Vec<_>>();
        let body = |task: Task| async move {
            task.record(Some("no leader"));
            assert!(notices().is_empty());
            tokio::time::sleep(FAILING_NOTICE_AFTER).await;
            task.record(Some("no leader"));
            assert_eq!(notices(), ["has a failing background task, enrolment: no leader"]);
            task.record(None::<&str>);
            assert!(notices().is_empty());
        };
        tasks.run("enrolment".into(), body).await;
        assert_eq!(*failure.borrow(), None, "an assertion in the task failed");
    }
}
