//! What programs wrote: read from this host's files, asked of the other hosts' agents, put together for a caller.
//!
//! Promise: a caller that reads slowly slows its own stream and nothing else. Nothing is kept for it but one batch for each host and
//! what the connections hold; what it does not take stays in the files, and what is cut from them meanwhile is a gap.
//! Absent on purpose: the keepers. The files are this agent's to read.

mod cursor;
mod local;
mod relay;

use api::v1::logs_response::Item;
use tokio::sync::mpsc;
use tonic::Status;

pub(crate) use self::{
    cursor::{AllPlaces, Places},
    local::Own,
    relay::{Channel, Host, Turns},
};

/// Where output goes.
pub(crate) type Sender = mpsc::Sender<Result<Item, Status>>;

/// The reader has gone.
#[derive(Debug)]
pub(crate) struct Gone;

async fn send(to: &Sender, item: Item) -> Result<(), Gone> {
    to.send(Ok(item)).await.map_err(|_| Gone)
}
