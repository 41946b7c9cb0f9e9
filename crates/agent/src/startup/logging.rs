//! The agent's log and audit trail. Both quote untrusted text, so each record is redacted and escaped to a single line.

use std::io::{self, Write};

use config::{LogFormat, Settings};
use model::output::{neutral, neutral_json, redact};

/// Sets up logging to standard error, according to `agent.log` and `agent.log_format`.
pub(super) fn init(settings: &Settings) {
    let filter = tracing_subscriber::EnvFilter::new(filter(&settings.agent.log));
    let format = settings.agent.log_format;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || Record::new(format));
    match format {
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().init(),
    }
}

/// To users the crate `host` is part of the agent, so a level for `agent` also applies to it. A later directive for `host` wins.
fn filter(configured: &str) -> String {
    let for_host = configured.split(',').filter_map(|directive| {
        let level =
            directive.strip_prefix("agent").filter(|rest| rest.is_empty() || rest.starts_with('='))?;
        Some(format!("host{level},"))
    });
    // openraft logs every message at info, and every lost one as a warning.
    let quiet = if configured.contains("openraft") { "" } else { ",openraft=error" };
    format!("{}{configured}{quiet}", for_host.collect::<String>())
}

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
            LogFormat::Text => format!("{}\n", neutral(&text)),
            LogFormat::Json => format!("{}\n", neutral_json(&text)),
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
        // A single write keeps lines from interleaving. Errors are ignored: a full log must not stop the agent.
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

    #[test]
    fn a_level_for_the_agent_covers_the_host_crate() {
        assert_eq!(filter("warn,agent=debug"), "host=debug,warn,agent=debug,openraft=error");
        assert_eq!(
            filter("info,agent::leader=debug,openraft=info"),
            "info,agent::leader=debug,openraft=info"
        );
    }
}
