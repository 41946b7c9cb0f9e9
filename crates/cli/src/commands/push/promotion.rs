//! `push --from-fleet`: finds and downloads the release that is serving in another fleet.

use std::io::Write as _;

use api::{
    Client,
    v1::{Provenance, Release, ServiceStatus},
};
use model::{ReleaseId, ServiceName, StageProgress, fleet::since};

use super::upload::{Local, scratch_failure};
use crate::{
    args::ProvenanceArgs,
    commands::{
        Context, check_quorum,
        shared::{application, connection, fleet_level, lookup, release_download},
    },
    failure::Failure,
    render::{ProgressMeter, short},
};

pub(super) struct Promotion {
    fleet: String,
    client: Client,
    /// The services that run the release in the source fleet. Not empty.
    pub(super) services: Vec<ServiceName>,
    pub(super) release: Release,
    pub(super) provenance: Provenance,
}

impl Promotion {
    pub(super) async fn find(
        context: &Context,
        fleet: &str,
        named: &[ServiceName],
    ) -> Result<Self, Failure> {
        if named.iter().any(ServiceName::is_system) {
            return Err(Failure::usage("--from-fleet is for services", "push the system's path"));
        }
        let client = connection::client_of(fleet, &context.options).await?.for_printing().brief();
        Self::read(client, fleet, named).await.map_err(|failure| in_fleet(fleet, failure))
    }

    async fn read(client: Client, fleet: &str, named: &[ServiceName]) -> Result<Self, Failure> {
        let status = client.status(None).await?;
        check_quorum(&status, "read the serving release")?;
        fleet_level::check_at_least(since::DEFINITIONS, &status, "a promotion")?;
        let services = match application::deployed(&status) {
            _ if !named.is_empty() => named.to_vec(),
            Some(services) => services,
            None => vec![lookup::only_service(&status)?],
        };
        if named.is_empty() {
            application::check_owner(&status, &services)?;
        }
        let release_of = |name: &ServiceName| {
            let service = status.service(name.as_str());
            serving_release(service.ok_or_else(|| {
                Failure::rejected(
                    format!("it has no service {name}"),
                    "name a service that both fleets have",
                )
            })?)
        };
        let releases = services.iter().map(release_of).collect::<Result<Vec<_>, _>>()?;
        if let Some((other, _)) =
            services.iter().zip(&releases).find(|(_, release)| release.id != releases[0].id)
        {
            let text = format!("{} and {other} run different releases", services[0]);
            return Err(Failure::rejected(text, "promote one of them at a time, with --service"));
        }
        let history = client.history(&services[0], 0).await?.rollouts.into_iter();
        let mut pushes = history
            .filter(|rollout| rollout.target.as_ref().is_some_and(|it| it.id == releases[0].id));
        let mut provenance = pushes.find_map(|rollout| rollout.provenance).unwrap_or_default();
        if let Some(git_rev) =
            status.service(services[0].as_str()).and_then(|it| it.git_rev.clone())
            && git_rev != provenance.git_rev
        {
            provenance.subject.clear();
            provenance.git_rev = git_rev;
        }
        Ok(Self {
            fleet: fleet.to_owned(),
            release: releases[0].clone(),
            client,
            services,
            provenance,
        })
    }

    /// Downloads the release without verifying it. The destination fleet checks the files against
    /// the id when it unpacks them.
    pub(super) async fn download(&self, context: &mut Context) -> Result<Local, Failure> {
        let id: ReleaseId = self.release.id.parse().map_err(|error| lookup::invalid_id(&error))?;
        context.printer.progress(&format!(
            "downloading {} from fleet {}",
            short(id.as_str()),
            self.fleet
        ));
        let download = release_download::start(&self.client, &self.services[0], &id).await;
        let mut download = download.map_err(|failure| in_fleet(&self.fleet, failure))?;
        let interrupted = |why| {
            let text = format!("fleet {}: the download broke off: {why}", self.fleet);
            Failure::unavailable(text, "nothing was pushed: push again")
        };
        let mut parcel = tempfile::tempfile().map_err(scratch_failure)?;
        let mut meter = ProgressMeter::begin();
        let mut progress = StageProgress::default();
        while let Some(data) = download.next().await.map_err(interrupted)? {
            parcel.write_all(&data).map_err(scratch_failure)?;
            progress.bytes_done += data.len() as u64;
            meter.show("downloaded", progress);
        }
        Ok(Local::packed(id, parcel))
    }

    /// Defaults the revision and the author to those recorded in the source fleet, because they
    /// describe the release. The CI run is not inherited, because it describes this push.
    pub(super) fn inherit_provenance(&self, args: ProvenanceArgs) -> ProvenanceArgs {
        let inherited = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        ProvenanceArgs {
            // An unknown revision stays unknown: this CI run has not built the release.
            git_rev: args.git_rev.or_else(|| Some(self.provenance.git_rev.clone())),
            author: args.author.or(inherited(&self.provenance.author)),
            ci_run: args.ci_run,
        }
    }
}

/// The release of the service's last completed rollout. Fails if a change to another release is
/// unfinished.
fn serving_release(service: &ServiceStatus) -> Result<&Release, Failure> {
    let name = &service.service;
    let release = service.completed.as_ref();
    let release = release.ok_or_else(|| {
        Failure::rejected(format!("{name} has no completed release"), "deploy one there first")
    })?;
    let mut included = service.hosts.iter().filter(|host| host.is_included());
    let is_other = |other: Option<&Release>| other.is_some_and(|other| other.id != release.id);
    let is_mixed = included.any(|host| is_other(host.current.as_ref()));
    if is_mixed || service.active.as_ref().is_some_and(|active| is_other(active.target.as_ref())) {
        let text =
            format!("{name} has no single serving release, because a rollout has not finished");
        return Err(Failure::rejected(
            text,
            "let it complete there, or roll it back, and push again",
        ));
    }
    Ok(release)
}

fn in_fleet(fleet: &str, failure: Failure) -> Failure {
    Failure {
        text: format!("fleet {fleet}: {}", failure.text),
        fleet: Some(fleet.to_owned()),
        ..failure
    }
}
