//! A record of the log or the audit trail. It may quote untrusted text, so it is redacted and
//! escaped to a single line.

use std::io::{self, Write};

use config::LogFormat;
use model::output::{redact, sanitize, sanitize_json};

/// Collects one record, and writes it to standard error when it is dropped.
pub(crate) struct Record {
    format: LogFormat,
    bytes: Vec<u8>,
}

impl Record {
    pub(crate) fn new(format: LogFormat) -> Self {
        Self { format, bytes: Vec::new() }
    }

    fn line(&self) -> String {
        let text = String::from_utf8_lossy(&self.bytes);
        let text = redact(text.trim_end_matches('\n'));
        match self.format {
            LogFormat::Text => format!("{}\n", sanitize(&text)),
            LogFormat::Json => format!("{}\n", sanitize_json(&text)),
        }
    }
}

impl Write for Record {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        // A single write keeps lines from interleaving. Errors are ignored: a full log must not
        // stop the agent.
        let _ = io::stderr().write_all(self.line().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_cannot_forge_an_audit_line_or_leak_a_token() {
        let mut record = Record::new(LogFormat::Text);
        writeln!(record, "read https://h/a?job_token=x\n{{\"audit\":\"Push\"}}").unwrap();
        assert_eq!(record.line(), "read https://h/a?redacted^J{\"audit\":\"Push\"}\n");
    }
}
