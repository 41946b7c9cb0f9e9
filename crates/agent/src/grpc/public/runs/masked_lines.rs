//! Masks a run's output by whole lines, because a secret can span two reads.

use crate::services::logs::LocalLogs;

/// A longer line is broken, to bound the memory.
const MAX_LINE_BYTES: usize = 256 << 10;

pub(super) struct MaskedLines {
    logs: LocalLogs,
    unfinished: Vec<u8>,
    /// `unfinished` may begin within a secret.
    is_cut: bool,
}

impl MaskedLines {
    pub(super) fn new(logs: LocalLogs) -> Self {
        Self { logs, unfinished: Vec::new(), is_cut: false }
    }

    /// Returns the lines that `chunk` completes.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        self.unfinished.extend(chunk);
        match self.unfinished.iter().rposition(|byte| *byte == b'\n') {
            Some(end) => self.take(end + 1, false),
            None if self.unfinished.len() > MAX_LINE_BYTES => self.flush(),
            None => Vec::new(),
        }
    }

    /// Ends the current line, at a gap or at the end of the output.
    pub(super) fn flush(&mut self) -> Vec<u8> {
        if !self.unfinished.is_empty() {
            self.unfinished.push(b'\n');
        }
        self.take(self.unfinished.len(), true)
    }

    fn take(&mut self, length: usize, cuts: bool) -> Vec<u8> {
        let bytes: Vec<u8> = self.unfinished.drain(..length).collect();
        let was_cut = std::mem::replace(&mut self.is_cut, cuts);
        let mask = self.logs.masks.add_files(&self.logs.environment_files);
        mask.apply(&String::from_utf8_lossy(&bytes), was_cut || cuts).into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use host::masking::Masks;
    use ports::supervisor::EnvironmentFile;

    use super::*;

    #[test]
    fn secret_is_masked_across_reads_gaps_and_broken_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("env");
        std::fs::write(&path, "KEY=first-second\n").unwrap();
        let mut lines = MaskedLines::new(LocalLogs {
            host: "h1".parse().unwrap(),
            service: dir.path().into(),
            masks: Masks::default(),
            environment_files: vec![EnvironmentFile { path, optional: false }],
        });

        assert_eq!(lines.push(b"a\nb fi"), b"a\n");
        assert_eq!(lines.push(b"rst-second\nc first"), b"b [secret]\n");
        assert_eq!(lines.flush(), b"c [secret]\n");
        assert_eq!(lines.push(b"second d\n"), b"[secret] d\n");

        assert_eq!(lines.push(&vec![b'.'; MAX_LINE_BYTES]), b"");
        assert!(lines.push(b"first-").ends_with(b".[secret]\n"));
        assert_eq!(lines.push(b"second\n"), b"[secret]\n");
    }
}
