//! The steps of a restore, and those that it shares with a save. Each transfer has its own thread.

use std::{io, sync::Arc, time::Duration};

use api::v1::{self, data_response::Item};
use host::{
    driver::World,
    transfer::{Folder, Restore, distinct},
};
use model::{ServiceName, fleet::DataRestore};
use tokio::runtime::Handle;
use tonic::Streaming;

use super::caller::{Caller, Upload, WAIT_TIMEOUT, describe};
use crate::{
    grpc::{auth::audit::Audit, public::dispatch::Dispatcher},
    services::{
        Services,
        data_stops::{Claim, Stop},
    },
};

/// Lets a cancelled transfer end, so that its command can be repeated at once.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Transfer {
    pub(super) host: Services,
    pub(super) service: ServiceName,
    pub(super) caller: Caller,
    pub(super) caller_name: String,
    pub(super) audit: Audit,
    pub(super) dispatcher: Dispatcher,
}

/// The result to send once the services may start again, unless it was sent before.
pub(super) type Outcome = io::Result<Option<v1::DataDone>>;

impl Transfer {
    pub(super) fn spawn(self, steps: impl FnOnce(&Self) -> Outcome + Send + 'static) {
        self.audit.announce();
        tokio::task::spawn_blocking(move || {
            let outcome = steps(&self);
            self.audit.conclude(outcome.as_ref().err().map(describe).as_deref());
            let send = |done| self.caller.send(Item::Done(done));
            if let Err(error) = outcome.and_then(|done| done.map_or(Ok(()), send)) {
                self.caller.fail(&error);
            }
        });
    }

    /// Runs `steps` as the only transfer of these services, and then lets them start again.
    pub(super) fn with_claim<T>(
        &self,
        steps: impl FnOnce(&Claim) -> io::Result<T>,
    ) -> io::Result<T> {
        let claim = self.caller.poll(CLAIM_TIMEOUT, || {
            Claim::new(&self.host, &self.caller.services)
                .ok_or_else(|| format!("another transfer of the data of {}", self.service))
        })?;
        let outcome = steps(&claim);

        // After a failure, `data_stops::admit_abandoned` tries again.
        let _ =
            Handle::current().block_on(self.host.context.stop.run_until_cancelled(claim.admit()));
        drop(claim);
        outcome
    }

    pub(super) fn restore(
        &self,
        claim: &Claim,
        archive: Option<Streaming<v1::RestoreDataRequest>>,
    ) -> Outcome {
        let caller = &self.caller;
        let mut archive = archive.map(|input| Upload { caller, input, chunk: Default::default() });
        let content = match &mut archive {
            Some(archive) => archive.label()?.map_or("an archive".into(), |it| it.to_string()),
            None => "empty folders".into(),
        };
        let outcome = self.replace_folders(claim, archive);

        let error = outcome.as_ref().err().map(describe);
        let restore = DataRestore { by: self.caller_name.clone(), content, error };
        let report = claim.report(self.service.clone(), restore);
        if let Some(Err(error)) =
            Handle::current().block_on(self.host.context.stop.run_until_cancelled(report))
        {
            tracing::warn!(%error, "cannot record the restore as an event");
        }
        outcome
    }

    fn replace_folders(&self, claim: &Claim, archive: Option<Upload<'_>>) -> Outcome {
        for missing in self.folders()?.iter().filter(|it| !it.exists()) {
            self.world(missing)?.create_data_folders()?;
        }
        host::isolation::update(&self.host.context.configuration.settings(), None);
        let folders = self.folders()?;
        let mut restore = Restore::begin(self.host.context.state.path(), &folders)?;

        // A standby host's data is outdated, and must not go live beside the archive's data.
        let resets_rest =
            archive.is_none() || self.host.assignments.borrow().standby.contains(&self.service);
        let skipped = archive.map_or(Ok(0), |mut archive| restore.unpack(&mut archive))?;
        for folder in distinct(&folders) {
            if restore.replaces(folder) {
                continue;
            }
            let outcome = if resets_rest {
                restore.reset(&*self.world(folder)?, folder)?;
                "starts empty"
            } else {
                "is not in the archive, and stays as it is"
            };
            self.caller.send(Item::Step(format!("{} {outcome}", folder.name.display())))?;
        }
        restore.flush()?;

        let stops = self.stop(claim, "restore")?;
        if self.folders()? != folders {
            return Err(changed_release());
        }
        let kept = restore.commit(|| claim.check_still_stopped(&stops))?;
        let kept = kept.iter().map(|path| path.display().to_string()).collect();
        Ok(Some(v1::DataDone { kept, skipped, ..v1::DataDone::default() }))
    }

    /// Waits for jobs before the drain too, so that the service is not down meanwhile.
    pub(super) fn stop(&self, claim: &Claim, action: &str) -> io::Result<Vec<Stop>> {
        let reason = format!("{action} requested by {}", self.caller_name);
        self.caller.poll(WAIT_TIMEOUT, || claim.check_quiet())?;
        self.caller.wait(WAIT_TIMEOUT, claim.drain(&reason))??;
        self.caller.poll(WAIT_TIMEOUT, || claim.stops())
    }

    pub(super) fn folders(&self) -> io::Result<Vec<Folder>> {
        let folders = super::find(&self.host, &self.service)?;
        if super::services_of(&folders) != self.caller.services {
            return Err(changed_release());
        }
        Ok(folders)
    }

    fn world(&self, folder: &Folder) -> io::Result<Arc<World>> {
        let running = self.host.running_services.borrow();
        running.get(&folder.service).map(|it| it.world.clone()).ok_or_else(changed_release)
    }
}

fn changed_release() -> io::Error {
    io::Error::other("the service's release changed during the transfer; repeat the command")
}
