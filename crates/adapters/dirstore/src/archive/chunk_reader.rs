//! A download as a blocking reader.

use std::{
    cell::Cell,
    io::{self, BufRead, Read},
    rc::Rc,
};

use ports::origin::Bytes;
use tokio::sync::mpsc::Receiver;

/// Reads chunks from a channel. Reaches EOF when the sender is dropped, even if the download
/// failed.
pub(super) struct ChunkReader {
    from: Receiver<Bytes>,
    buffer: Bytes,
    received: Rc<Cell<u64>>,
}

impl ChunkReader {
    /// `received` is updated with the total number of bytes read.
    pub(super) fn new(from: Receiver<Bytes>, received: Rc<Cell<u64>>) -> Self {
        Self { from, buffer: Bytes::new(), received }
    }

    /// At least the next `count` bytes, or all that remain. Consumes nothing.
    pub(super) fn peek(&mut self, count: usize) -> &[u8] {
        while self.buffer.len() < count {
            let Some(next) = self.from.blocking_recv() else { break };
            self.received.set(self.received.get() + next.len() as u64);
            self.buffer = if self.buffer.is_empty() {
                next
            } else {
                [&self.buffer[..], &next[..]].concat().into()
            };
        }
        &self.buffer
    }
}

impl BufRead for ChunkReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        Ok(self.peek(1))
    }

    fn consume(&mut self, count: usize) {
        drop(self.buffer.split_to(count));
    }
}

impl Read for ChunkReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}
