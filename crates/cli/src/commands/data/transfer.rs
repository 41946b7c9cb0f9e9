//! Follows the stream of a save or restore, and shows its progress.

use api::{
    DataStream,
    v1::{self, data_response::Item},
};
use model::StageProgress;
use tokio::sync::mpsc;

use super::location::Location;
use crate::{
    commands::{Context, shared::run_hosts},
    failure::Failure,
    render::{Printer, ProgressMeter, warn},
};

pub(super) const QUEUED_CHUNKS: usize = 4;

/// Dropping it ends the transfer, and the agent then starts the services.
pub(super) struct Transfer<'a> {
    stream: DataStream,
    location: &'a Location,
    printer: Printer,
    /// The request has `copy_first`, and the agent has not answered that yet.
    awaits_copy: bool,
    /// The result, once [`Self::next_chunk`] has returned `None`.
    pub(super) result: v1::DataDone,
}

impl<'a> Transfer<'a> {
    pub(super) async fn save(
        context: &Context,
        location: &'a Location,
        options: v1::SaveDataRequest,
    ) -> Result<Self, Failure> {
        let request = v1::SaveDataRequest { target: Some(location.target.clone()), ..options };
        let awaits_copy = request.copy_first;
        let stream = location.client.save_data(request).await.map_err(run_hosts::failure)?;
        Ok(Self { awaits_copy, ..Self::new(context, location, stream) })
    }

    /// Runs a restore to its end. Returns a line for each old folder that the host keeps.
    pub(super) async fn restore(
        context: &Context,
        location: &'a Location,
        empty: bool,
        chunks: mpsc::Receiver<Vec<u8>>,
    ) -> Result<Vec<String>, Failure> {
        let start = v1::RestoreStart { target: Some(location.target.clone()), empty };
        let stream = location.client.restore_data(start, chunks).await;
        let mut transfer = Self::new(context, location, stream.map_err(run_hosts::failure)?);
        while transfer.next_chunk().await?.is_some() {}
        let line = |path| format!("{} keeps the replaced folder as {path}", location.host);
        Ok(transfer.result.kept.iter().map(line).collect())
    }

    fn new(context: &Context, location: &'a Location, stream: DataStream) -> Self {
        let printer = context.printer.another();
        Self { stream, location, printer, awaits_copy: false, result: v1::DataDone::default() }
    }

    /// The next bytes of the archive, or `None` once the transfer has succeeded.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let v1::DataTarget { service, host } = &self.location.target;
        while let Some(item) = self.stream.next().await? {
            match item {
                Item::Chunk(chunk) => {
                    if std::mem::take(&mut self.awaits_copy) {
                        self.warn_of_long_stop(&format!("the agent of {host} is older than 0.8.0"));
                    }
                    return Ok(Some(chunk));
                }
                Item::Copy(v1::DataCopy { obstacle }) => {
                    self.awaits_copy = false;
                    if obstacle.is_empty() {
                        self.printer.pending(host, service, "the stop has ended; sending the copy");
                    } else {
                        self.warn_of_long_stop(&format!(
                            "{host} cannot copy the data to its own disk: {obstacle}"
                        ));
                    }
                }
                Item::Step(step) => {
                    ProgressMeter::clear();
                    self.printer.pending(host, service, &step);
                }
                Item::Done(result) => {
                    ProgressMeter::clear();
                    if result.skipped > 0 {
                        let text =
                            format!("sockets, FIFOs and devices left out: {}", result.skipped);
                        self.printer.notice(&text);
                    }
                    if !result.outside_links.is_empty() {
                        warn(&format!(
                            "the data of {service} on {host} has links or mounts that lead out of their folder. Their targets are not copied: {}",
                            result.outside_links.join(", ")
                        ));
                    }
                    self.result = result;
                    return Ok(None);
                }
            }
        }
        let text = format!("{host} has ended the transfer without a result");
        Err(Failure::unavailable(text, "run the same command again"))
    }

    fn warn_of_long_stop(&self, cause: &str) {
        let services = self.location.services();
        warn(&format!("the stop of {services} lasts for the whole download, because {cause}"));
    }
}

/// Returns a function that counts chunks towards `bytes`, which is 0 if the total is unknown.
pub(super) fn meter(verb: &'static str, bytes: u64) -> impl FnMut(&[u8]) {
    let mut meter = ProgressMeter::begin();
    let mut progress = StageProgress { bytes, ..StageProgress::default() };
    move |chunk| {
        progress.bytes_done += chunk.len() as u64;
        if progress.bytes_done >= api::DATA_CHUNK_BYTES as u64 {
            meter.show(verb, progress);
        }
    }
}
