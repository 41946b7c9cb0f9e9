//! The steps of a save.
//!
//! With `copy_first`, the services are stopped only while the archive is written to the host's disk.
//! Otherwise, or if that fails, they are stopped until the caller has read it. A move keeps them
//! stopped, because it would lose any later write.

use std::{
    io::{self, BufWriter, Write},
    time::{Duration, Instant},
};

use api::{
    archive::Label,
    v1::{self, data_response::Item},
};
use host::transfer::{END_MARKER, Folder, LocalCopy, Omissions, pack};

use super::{
    caller::{Caller, WAIT_TIMEOUT, describe},
    transfer::{Outcome, Transfer},
};
use crate::services::data_stops::{Claim, Stop};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

impl Transfer {
    pub(super) fn save(&self, request: &v1::SaveDataRequest) -> Outcome {
        if request.keep_stopped {
            return self.with_claim(|claim| {
                let (done, _) = self.stop_and_pack(claim, request)?;
                self.caller.send(Item::Done(done))?;
                let _ = self.caller.wait(WAIT_TIMEOUT, std::future::pending::<()>());
                Ok(None)
            });
        }

        let (done, copy) = self.with_claim(|claim| self.stop_and_pack(claim, request))?;
        if let Some(copy) = copy {
            self.caller.send(Item::Copy(v1::DataCopy::default()))?;
            copy.send(api::DATA_CHUNK_BYTES, &mut &self.caller)?;
        }
        Ok(Some(done))
    }

    /// Writes the archive to the copy that it returns, or else to the caller.
    fn stop_and_pack(
        &self,
        claim: &Claim,
        request: &v1::SaveDataRequest,
    ) -> io::Result<(v1::DataDone, Option<LocalCopy>)> {
        let folders = self.folders()?;
        if !folders.iter().any(Folder::exists) {
            return Err(io::Error::other(format!("this host has no data of {}", self.service)));
        }
        if request.live {
            return Ok((result(self.write_archive(&self.caller, || Ok(()))?, &[]), None));
        }

        let mut copy = None;
        if request.copy_first && !request.keep_stopped {
            match LocalCopy::create(&folders) {
                Ok(created) => copy = Some(created),
                Err(error) => self.report_no_copy(&error)?,
            }
        }
        let stops = self.stop(claim, if request.keep_stopped { "move" } else { "save" })?;
        let check_stopped = || claim.check_still_stopped(&stops);

        if let Some(mut copy) = copy {
            let output = Copying { copy: &mut copy, caller: &self.caller, shown: Instant::now() };
            match self.write_archive(output, check_stopped) {
                Ok(omissions) => return Ok((result(omissions, &stops), Some(copy))),
                Err(error) => {
                    drop(copy);
                    check_stopped()?;
                    self.report_no_copy(&error)?;
                }
            }
        }
        Ok((result(self.write_archive(&self.caller, check_stopped)?, &stops), None))
    }

    fn report_no_copy(&self, cause: &io::Error) -> io::Result<()> {
        self.caller.send(Item::Copy(v1::DataCopy { obstacle: describe(cause) }))
    }

    /// Completes the archive only if `check` passes after the last file.
    fn write_archive(
        &self,
        output: impl Write,
        check: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Omissions> {
        let mut buffered = BufWriter::with_capacity(api::DATA_CHUNK_BYTES, output);
        let packed = pack(&self.folders()?, &self.label()?.to_comment(), &mut buffered);
        // Dropping the writer would wait for a stalled caller again.
        let (mut output, rest) = buffered.into_parts();
        let omissions = packed?;
        check()?;
        output.write_all(&[&rest.unwrap_or_default()[..], &END_MARKER].concat())?;
        Ok(omissions)
    }

    fn label(&self) -> io::Result<Label> {
        let status = self.dispatcher.status_before_proposal(Some(&self.service));
        let status = self.caller.wait(WAIT_TIMEOUT, status)?.services.pop().unwrap_or_default();
        let host = self.host.link.host().as_str();
        let label = Label::new(self.service.clone(), &status, host, host::clock::wall().0);
        let fleet = self.dispatcher.context().settings.cluster.name.to_string();
        Ok(Label { fleet: Some(fleet), ..label })
    }
}

fn result(omissions: Omissions, stops: &[Stop]) -> v1::DataDone {
    let to_wire = |stop: &Stop| {
        Some(v1::DataStop { service: stop.service.to_string(), fence: Some(stop.drain?.into()) })
    };
    v1::DataDone {
        stopped: stops.iter().filter_map(to_wire).collect(),
        skipped: omissions.special_files,
        outside_links: omissions.outside_links,
        kept: Vec::new(),
    }
}

/// Writes to the copy, shows the progress, and fails as soon as the caller is gone.
struct Copying<'a> {
    copy: &'a mut LocalCopy,
    caller: &'a Caller,
    shown: Instant,
}

impl Write for Copying<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.caller.wait(WAIT_TIMEOUT, std::future::ready(()))?;
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            self.shown = Instant::now();
            self.caller.send(Item::Step(format!(
                "copied {} of {} MB on the host",
                self.copy.written_bytes / 1_000_000,
                self.copy.expected_bytes / 1_000_000
            )))?;
        }
        self.copy.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
