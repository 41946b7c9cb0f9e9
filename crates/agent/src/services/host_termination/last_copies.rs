//! Delays this host's termination while it has the last copy of a secret, an uploaded release or
//! a service's data.
//!
//! Nothing is sent from here. Other hosts fetch uploads themselves, and secrets with a grant. Only
//! an operator saves data.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use api::v1::{CheckRequest, Notice, SecretHost};
use config::{Definition, Settings};
use futures_util::future::BoxFuture;
use host::data::{Data, has_more_than_placeholders};
use model::{
    HostId, Release, ReleaseId, ServiceName,
    definition::DataMode,
    fleet::{Assignment, Message},
    termination::Initiator,
};
use ports::Lifecycle;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tracing::warn;

use crate::{
    cluster::link::Link,
    context::Context,
    distribution::{Distribution, tracker::Peer},
    secrets,
};

/// Long enough for a replacement to boot, and for an operator to grant it the secrets.
const MAX_DELAY: Duration = Duration::from_secs(15 * 60);
/// The limit if the Auto Scaling group is scaled to zero. No replacement host will come, and
/// `terraform destroy` waits only ten minutes for the group.
const MAX_DELAY_AT_ZERO: Duration = Duration::from_secs(2 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a notification from this host.
pub(crate) type Notify = fn(Arc<Settings>, Message) -> BoxFuture<'static, ()>;

/// Data that would be lost with this host.
#[derive(Debug, PartialEq, Eq)]
enum LastCopy {
    Secrets(ServiceName),
    Upload(ServiceName, ReleaseId),
    /// This host's disk is ahead of the log.
    Changes(ServiceName),
    /// The service's persistent folders on this host.
    Data(ServiceName, HostId),
}

impl LastCopy {
    fn name(&self) -> String {
        match self {
            Self::Secrets(service) => format!("the secrets of {service}"),
            Self::Changes(service) => format!("changes of {service} that the log lacks"),
            Self::Data(service, _) => format!("the data of {service}"),
            Self::Upload(service, release) => format!("release {release} of {service}"),
        }
    }

    fn remedy(&self) -> String {
        match self {
            Self::Secrets(service) => {
                format!(
                    "grant another host the secrets: `deployinator secrets grant HOST --service {service}`"
                )
            }
            Self::Changes(service) => {
                format!("keep or discard the changes: `deployinator status {service}`")
            }
            Self::Data(service, host) => {
                format!("save it: `deployinator data save {service} --host {host} --to FILE`")
            }
            Self::Upload(service, _) => format!("start another host of {service}"),
        }
    }

    fn service(&self) -> &ServiceName {
        let (Self::Secrets(service)
        | Self::Upload(service, _)
        | Self::Changes(service)
        | Self::Data(service, _)) = self;
        service
    }
}

pub(super) struct LastCopies {
    pub(super) context: Arc<Context>,
    pub(super) link: Link,
    pub(super) distribution: Arc<Distribution>,
    pub(super) cloud: Arc<dyn Lifecycle>,
    pub(super) notify: Notify,
    pub(super) assignments: watch::Receiver<Arc<Assignment>>,
}

impl LastCopies {
    /// Looks for last copies while `terminating` is set, and sets `may_terminate` unless the
    /// termination must wait.
    pub(super) async fn run(
        &self,
        mut terminating: watch::Receiver<Option<Initiator>>,
        may_terminate: &watch::Sender<bool>,
    ) {
        while terminating.wait_for(Option::is_some).await.is_ok() {
            let can_delay = *terminating.borrow() == Some(Initiator::Group);
            tokio::select! {
                () = self.delay_termination(can_delay, may_terminate) => (),
                _ = async { terminating.wait_for(Option::is_none).await.is_ok() } => (),
            }
            may_terminate.send_replace(false);
            self.context.termination_notice.send_replace(None);
        }
    }

    /// Keeps `may_terminate` up to date. Never returns: even if another host has a copy now, it may
    /// be terminated too.
    async fn delay_termination(&self, can_delay: bool, may_terminate: &watch::Sender<bool>) {
        let started = Instant::now();
        let mut limit = None;
        loop {
            let copies = self.find().await;
            self.context.termination_notice.send_replace(notice(&copies));
            if !copies.is_empty() && limit.is_none() {
                // Block the termination first, because the drain may finish during the slow calls
                // below.
                may_terminate.send_replace(false);
                let hold = if can_delay { self.max_delay().await } else { Duration::ZERO };
                limit = Some(hold);
                self.report(&copies, hold).await;
            }
            may_terminate.send_replace(
                copies.is_empty() || limit.is_some_and(|limit| started.elapsed() >= limit),
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn max_delay(&self) -> Duration {
        if self.cloud.is_scaled_to_zero().await.unwrap_or(false) {
            MAX_DELAY_AT_ZERO
        } else {
            MAX_DELAY
        }
    }

    async fn report(&self, copies: &[LastCopy], hold: Duration) {
        let host = self.link.host();
        let names = names(copies);
        warn!(copies = names, ?hold, "this host is being terminated, and has the last copy");
        let delay = match hold.as_secs() / 60 {
            0 => "the termination cannot be delayed".to_owned(),
            minutes => format!("it delays its termination for up to {minutes} minutes"),
        };
        let mut services: Vec<ServiceName> = copies.iter().map(|it| it.service().clone()).collect();
        services.dedup();
        let message = Message {
            title: format!("{host} is being terminated, and has the last copy of {names}"),
            services,
            details: vec![delay],
            next: remedies(copies),
            ..Message::default()
        };
        (self.notify)(self.context.configuration.settings(), message).await;
    }

    async fn find(&self) -> Vec<LastCopy> {
        let assignment = self.assignments.borrow().clone();
        let mut copies: Vec<_> = assignment.ahead.iter().cloned().map(LastCopy::Changes).collect();
        for (service, service_assignment) in &assignment.services {
            if let Some(release) = &service_assignment.current
                && self.has_data(service, release).await
            {
                copies.push(LastCopy::Data(service.clone(), self.link.host().clone()));
            }
            let has_secrets = assignment.secrets.get(service).is_some_and(|it| {
                let holds_any = !it.stored.versions.is_empty() || !it.stored.staged.is_empty();
                holds_any && !it.values().is_empty()
            });
            let spares =
                assignment.spares.iter().filter(|(name, _)| name == service).map(|(_, it)| it);
            let releases =
                service_assignment.current.iter().chain(&service_assignment.stage).chain(spares);
            let mut uploads: Vec<&ReleaseId> =
                releases.filter(|it| it.is_uploaded()).map(|it| &it.id).collect();
            uploads.sort();
            uploads.dedup();
            if !has_secrets && uploads.is_empty() {
                continue;
            }
            // If the other hosts cannot be listed, assume that none has a copy.
            let mut others =
                secrets::transfer::hosts(&self.link, service).await.unwrap_or_default();
            // Skipping excluded hosts also skips those that are being terminated, because they
            // exclude themselves.
            others.retain(|it| it.host != self.link.host().as_str() && !it.silent && !it.excluded);
            if has_secrets && !others.iter().any(|it| it.granted && it.complete) {
                copies.push(LastCopy::Secrets(service.clone()));
            }
            for release in uploads {
                if self.is_last_copy(service, release, &others).await {
                    copies.push(LastCopy::Upload(service.clone(), release.clone()));
                }
            }
        }
        copies
    }

    /// With `data = "per-host"`, the user has said that a new host can start without the files.
    async fn has_data(&self, service: &ServiceName, release: &Release) -> bool {
        if release.data_mode(service) == Some(DataMode::PerHost) {
            return false;
        }
        let Ok(definition) = Definition::of(release, service, &BTreeSet::new()) else {
            return false;
        };
        let state = self.context.state.path().to_owned();
        let service = service.clone();
        let search = move || {
            let data = Data::of(&state, &service);
            let mut folders =
                definition.persistent.iter().map(|it| data.locate_for(&definition, it));
            folders.any(|folder| folder.exists() && has_more_than_placeholders(&folder))
        };
        spawn_blocking(search).await.unwrap_or(true)
    }

    async fn is_last_copy(
        &self,
        service: &ServiceName,
        release: &ReleaseId,
        others: &[SecretHost],
    ) -> bool {
        let request = CheckRequest {
            service: service.to_string(),
            release: release.to_string(),
            ..Default::default()
        };
        if !self.distribution.check(&request).await.is_ok_and(|own| own.present) {
            return false;
        }
        let peer = |it: &SecretHost| {
            Some(Peer { host: it.host.parse().ok()?, address: it.address.parse().ok()? })
        };
        let peers: Vec<Peer> = others.iter().filter_map(peer).collect();
        !self
            .distribution
            .survey(&peers, &request, SURVEY_TIMEOUT)
            .await
            .iter()
            .any(|it| it.present)
    }
}

fn names(copies: &[LastCopy]) -> String {
    copies.iter().map(LastCopy::name).collect::<Vec<_>>().join(", ")
}

fn remedies(copies: &[LastCopy]) -> Vec<String> {
    let mut remedies: Vec<String> = copies.iter().map(LastCopy::remedy).collect();
    remedies.dedup();
    remedies
}

/// The sentence that `status` prints after the host's name.
fn notice(copies: &[LastCopy]) -> Option<String> {
    (!copies.is_empty()).then(|| {
        format!("{} of {}; {}", Notice::LAST_COPY, names(copies), remedies(copies).join("; "))
    })
}
