//! A download as a blocking reader.

use std::{
    cell::Cell,
    io::{self, BufRead, Read},
    rc::Rc,
};

use ports::origin::Bytes;
use tokio::sync::mpsc::Receiver;

/// Reads chunks from a channel. Reaches EOF when the sender is dropped, even if the download failed.
pub(super) struct Arriving {
    from: Receiver<Bytes>,
    now: Bytes,
    arrived: Rc<Cell<u64>>,
}

impl Arriving {
    /// `arrived` counts the bytes that were received.
    pub(super) fn new(from: Receiver<Bytes>, arrived: Rc<Cell<u64>>) -> Self {
        Self { from, now: Bytes::new(), arrived }
    }

    /// At least the next `count` bytes, or all that remain. Consumes nothing.
    pub(super) fn peek(&mut self, count: usize) -> &[u8] {
        while self.now.len() < count {
            let Some(next) = self.from.blocking_recv() else { break };
            self.arrived.set(self.arrived.get() + next.len() as u64);
            self.now = if self.now.is_empty() { next } else { [&self.now[..], &next[..]].concat().into() };
        }
        &self.now
    }
}

impl BufRead for Arriving {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        Ok(self.peek(1))
    }

    fn consume(&mut self, count: usize) {
        drop(self.now.split_to(count));
    }
}

impl Read for Arriving {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}
