//! Merges the streams of several hosts into one. `order` selects the next item; this file handles
//! waits and buffer limits.

mod order;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use api::v1::{LogLine, LogLines, logs_response::Item};
use model::HostId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use self::order::Order;
use super::{Disconnected, Sender, send};

/// The buffer for one caller, which is divided among the hosts. Each host can buffer two items,
/// whatever its share.
const BUFFER_BYTES: usize = 4 << 20;
const HOST_BUFFER_LIMIT_BYTES: usize = 512 << 10;

/// Creates the [`Inlet`]s of a [`Merge`]. The merge ends once this value and every inlet are
/// dropped.
pub(crate) struct Inlets {
    /// Bounded by each inlet's `space`.
    sender: mpsc::UnboundedSender<Arrival>,
    share_bytes: usize,
    hosts: BTreeMap<HostId, Inlet>,
}

/// The input for one host's items.
#[derive(Clone)]
pub(crate) struct Inlet {
    source: usize,
    sender: mpsc::UnboundedSender<Arrival>,
    share_bytes: usize,
    space: Arc<Semaphore>,
}

/// An item in the buffer.
struct Arrival {
    source: usize,
    item: Item,
    /// The item's part of the host's buffer share, released once the item is sent.
    space: OwnedSemaphorePermit,
}

/// The merging end of the inlets.
pub(crate) struct Merge {
    arrivals: mpsc::UnboundedReceiver<Arrival>,
    order: Order,
}

impl Inlets {
    /// Creates a merge that waits for the existing lines of these hosts. Further hosts can be
    /// added, but are not waited for.
    pub(crate) fn new<'h>(
        hosts: impl ExactSizeIterator<Item = &'h HostId>,
        merges_by_time: bool,
    ) -> (Self, Merge) {
        let (sender, arrivals) = mpsc::unbounded_channel();
        let share_bytes = (BUFFER_BYTES / hosts.len().max(1)).min(HOST_BUFFER_LIMIT_BYTES);
        // Lines are held back only while they fill at most half of the host's share. No item counts
        // for more than the other half, so holding lines back never blocks a host.
        let order = Order::new(hosts.len(), share_bytes / 2, merges_by_time);
        let mut inlets = Self { sender, share_bytes, hosts: BTreeMap::new() };
        for host in hosts {
            inlets.for_host(host);
        }
        (inlets, Merge { arrivals, order })
    }

    pub(crate) fn for_host(&mut self, host: &HostId) -> Inlet {
        let source = self.hosts.len();
        let share_bytes = self.share_bytes;
        let new = || Inlet {
            source,
            sender: self.sender.clone(),
            share_bytes,
            space: Arc::new(Semaphore::new(share_bytes)),
        };
        self.hosts.entry(host.clone()).or_insert_with(new).clone()
    }
}

impl Inlet {
    /// Waits for space in this host's share of the buffer, and adds an item.
    pub(crate) async fn send(&self, item: Item) -> Result<(), Disconnected> {
        let lines_bytes: usize = match &item {
            Item::Lines(batch) => {
                batch.lines.iter().map(|line| size_of::<LogLine>() + line.text.len()).sum()
            }
            Item::Host(_) | Item::Gap(_) => 0,
        };
        let bytes = (size_of::<Arrival>() + lines_bytes).min(self.share_bytes / 2);
        let space =
            self.space.clone().acquire_many_owned(bytes as u32).await.map_err(|_| Disconnected)?;
        self.sender.send(Arrival { source: self.source, item, space }).map_err(|_| Disconnected)
    }
}

impl Merge {
    /// Sends the merged items, until all inlets are dropped or the caller disconnects.
    pub(crate) async fn run(mut self, sender: &Sender) -> Result<(), Disconnected> {
        loop {
            let now = Instant::now();
            while let Ok(arrival) = self.arrivals.try_recv() {
                self.order.push(arrival, now);
            }
            while let Some(item) = self.order.pop(now) {
                send(sender, item).await?;
            }
            // Time spent on a slow caller does not count against any host.
            let idle_since = Instant::now();
            let wait = self.order.wait(idle_since);
            let received = tokio::select! {
                () = sender.closed() => return Err(Disconnected),
                received = tokio::time::timeout(wait, self.arrivals.recv()) => received,
            };
            self.order.record_wait(idle_since.elapsed());
            match received {
                Ok(Some(arrival)) => self.order.push(arrival, Instant::now()),
                Ok(None) => break,
                Err(_elapsed) => (),
            }
        }
        while let Some(item) = self.order.take_oldest() {
            send(sender, item).await?;
        }
        Ok(())
    }
}

/// The timestamp by which a batch is ordered. Lines without a timestamp come first.
pub(super) fn first_time(batch: &LogLines) -> u64 {
    batch.lines.first().and_then(|line| line.at_ms).unwrap_or(0)
}

/// Removes the leading lines whose times pass a test, and returns them as a batch of their own.
pub(super) fn split_front(batch: &mut LogLines, passes: impl Fn(u64) -> bool) -> LogLines {
    let mut rest = std::mem::take(&mut batch.lines);
    let count = rest.iter().take_while(|line| passes(line.at_ms.unwrap_or(0))).count();
    let front = LogLines { lines: rest.drain(..count).collect(), ..batch.clone() };
    batch.lines = rest;
    front
}
