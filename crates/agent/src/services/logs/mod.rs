//! Service logs: read from this host's files, fetched from other agents, and merged for a caller.
//!
//! A slow caller slows only its own stream. The agent buffers a few batches per host, in addition
//! to the connections' buffers. Unread output stays in the files, and output that is trimmed from
//! them meanwhile is reported as a gap.
//!
//! Keepers are not involved: the agent reads the files itself.

mod cursor;
mod local;
mod merge;
mod relay;

use api::v1::logs_response::Item;
use tokio::sync::mpsc;
use tonic::Status;

pub(crate) use self::{
    cursor::{Cursors, HostCursor},
    local::LocalLogs,
    merge::{Inlet, Inlets},
    relay::{Channel, HostRelay},
};

/// The stream of log items to a caller.
pub(crate) type Sender = mpsc::Sender<Result<Item, Status>>;

/// The caller has disconnected.
#[derive(Debug)]
pub(crate) struct Disconnected;

async fn send(sender: &Sender, item: Item) -> Result<(), Disconnected> {
    sender.send(Ok(item)).await.map_err(|_| Disconnected)
}
