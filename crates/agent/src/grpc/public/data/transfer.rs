//! The steps of a save and of a restore. Each transfer has its own thread.

use std::{
    io::{self, BufWriter},
    sync::Arc,
    time::Duration,
};

use api::v1::{self, data_response::Item};
use host::{
    driver::World,
    transfer::{END_MARKER, Folder, Restore, distinct, pack},
};
use model::ServiceName;
use tokio::runtime::Handle;
use tonic::Streaming;

use super::caller::{Caller, Upload, WAIT_TIMEOUT};
use crate::services::{
    Services,
    data_stops::{Claim, Stop},
};

/// Lets a cancelled transfer end, so that its command can be repeated at once.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Transfer {
    pub(super) host: Services,
    pub(super) service: ServiceName,
    pub(super) caller: Caller,
    /// The reason of the drain.
    pub(super) reason: String,
}

/// The result to send once the services may start again, unless it was sent before.
type Outcome = io::Result<Option<v1::DataDone>>;

impl Transfer {
    pub(super) fn spawn(self, steps: impl FnOnce(&Self, &Claim) -> Outcome + Send + 'static) {
        tokio::task::spawn_blocking(move || {
            if let Err(error) = self.run(steps) {
                self.caller.fail(&error);
            }
        });
    }

    fn run(&self, steps: impl FnOnce(&Self, &Claim) -> Outcome) -> io::Result<()> {
        let claim = self.caller.poll(CLAIM_TIMEOUT, || {
            Claim::new(&self.host, &self.caller.services)
                .ok_or_else(|| format!("another transfer of the data of {}", self.service))
        })?;
        let outcome = steps(self, &claim);

        // After a failure, `data_stops::admit_abandoned` tries again.
        let _ =
            Handle::current().block_on(self.host.context.stop.run_until_cancelled(claim.admit()));
        drop(claim);
        outcome?.map_or(Ok(()), |done| self.caller.send(Item::Done(done)))
    }

    pub(super) fn save(&self, claim: &Claim, request: &v1::SaveDataRequest) -> Outcome {
        if !self.folders()?.iter().any(Folder::exists) {
            return Err(io::Error::other(format!("this host has no data of {}", self.service)));
        }
        let stops = if request.live { Vec::new() } else { self.stop(claim)? };

        let mut output = BufWriter::with_capacity(api::DATA_CHUNK_BYTES, &self.caller);
        let packed = pack(&self.folders()?, &mut output);
        // Dropping the writer would wait for a stalled caller again.
        let rest = output.into_parts().1.unwrap_or_default();
        let skipped = packed?;
        if !request.live {
            claim.check_still_stopped(&stops)?;
        }
        self.caller.send(Item::Chunk([&rest[..], &END_MARKER].concat()))?;

        let to_wire = |it: &Stop| {
            Some(v1::DataStop { service: it.service.to_string(), fence: Some(it.drain?.into()) })
        };
        let stopped = stops.iter().filter_map(to_wire).collect();
        let done = v1::DataDone { stopped, skipped, kept: Vec::new() };
        if !request.keep_stopped {
            return Ok(Some(done));
        }
        self.caller.send(Item::Done(done))?;
        let _ = self.caller.wait(WAIT_TIMEOUT, std::future::pending::<()>());
        Ok(None)
    }

    pub(super) fn restore(
        &self,
        claim: &Claim,
        archive: Option<Streaming<v1::RestoreDataRequest>>,
    ) -> Outcome {
        for missing in self.folders()?.iter().filter(|it| !it.exists()) {
            self.world(missing)?.create_data_folders()?;
        }
        host::isolation::update(&self.host.context.configuration.settings(), None);
        let folders = self.folders()?;
        let mut restore = Restore::begin(self.host.context.state.path(), &folders)?;

        // A standby host's data is outdated, and must not go live beside the archive's data.
        let resets_rest =
            archive.is_none() || self.host.assignments.borrow().standby.contains(&self.service);
        let mut skipped = 0;
        if let Some(input) = archive {
            skipped = restore.unpack(&mut Upload {
                caller: &self.caller,
                input,
                chunk: Default::default(),
            })?;
        }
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

        let stops = self.stop(claim)?;
        if self.folders()? != folders {
            return Err(changed_release());
        }
        let kept = restore.commit(|| claim.check_still_stopped(&stops))?;
        let kept = kept.iter().map(|path| path.display().to_string()).collect();
        Ok(Some(v1::DataDone { kept, skipped, stopped: Vec::new() }))
    }

    /// Waits for jobs before the drain too, so that the service is not down meanwhile.
    fn stop(&self, claim: &Claim) -> io::Result<Vec<Stop>> {
        self.caller.poll(WAIT_TIMEOUT, || claim.check_quiet())?;
        self.caller.wait(WAIT_TIMEOUT, claim.drain(&self.reason))??;
        self.caller.poll(WAIT_TIMEOUT, || claim.stops())
    }

    fn folders(&self) -> io::Result<Vec<Folder>> {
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
