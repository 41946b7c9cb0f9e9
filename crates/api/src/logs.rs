//! Identifies logs, tracks a reader's position in each, and validates log requests.

use std::collections::BTreeMap;

use model::{HostId, ServiceName};

use crate::{
    convert::{Invalid, parse_id},
    v1::{self, LogPlace, LogStream, logs_response::Item},
};

/// The maximum number of hosts in a request.
const HOSTS_LIMIT: usize = 1024;
/// The maximum number of positions in a request: a few for each host of a large fleet.
const POSITIONS_LIMIT: usize = 32_768;

/// Identifies the log of one program of one instance on one host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogKey {
    pub host: String,
    /// 0 if the service has a single instance.
    pub instance: u32,
    /// The program, as a [`LogStream`].
    pub stream: i32,
}

impl LogKey {
    /// The number of the first instance on a service's second port. Older clients show these as
    /// additional instances.
    pub const SECOND_PORT_INSTANCE: u32 = 100;
}

impl LogPlace {
    /// The position `offset` bytes into the output of `attempt`.
    #[must_use]
    pub fn at(log_key: &LogKey, attempt: u64, offset: u64) -> Self {
        let LogKey { host, instance, stream } = log_key.clone();
        Self { host, instance, stream, attempt, offset }
    }

    /// The log that this position refers to.
    #[must_use]
    pub fn log_key(&self) -> LogKey {
        LogKey { host: self.host.clone(), instance: self.instance, stream: self.stream }
    }
}

impl v1::LogLines {
    /// The log that these lines belong to.
    #[must_use]
    pub fn log_key(&self) -> LogKey {
        LogKey { host: self.host.clone(), instance: self.instance, stream: self.stream }
    }
}

/// A reader's position in each log. Its size depends only on the number of logs.
#[derive(Debug, Clone, Default)]
pub struct LogPositions(BTreeMap<LogKey, (u64, u64)>);

impl LogPositions {
    /// Sets the position in one log.
    pub fn seek(&mut self, position: &LogPlace) {
        self.0.insert(position.log_key(), (position.attempt, position.offset));
    }

    /// The attempt and offset in a log, if known.
    #[must_use]
    pub fn at(&self, log_key: &LogKey) -> Option<(u64, u64)> {
        self.0.get(log_key).copied()
    }

    /// Advances the position past the lines or the gap in `item`.
    pub fn advance(&mut self, item: &Item) {
        match item {
            Item::Host(_) => (),
            Item::Lines(lines) => {
                if let Some(last) = lines.lines.last() {
                    self.0.insert(lines.log_key(), (lines.attempt, last.next));
                }
            }
            Item::Gap(gap) => gap.to.iter().for_each(|to| self.seek(to)),
        }
    }

    /// All positions, for the `after` field of a request.
    #[must_use]
    pub fn all(&self) -> Vec<LogPlace> {
        self.0
            .iter()
            .map(|(log_key, (attempt, offset))| LogPlace::at(log_key, *attempt, *offset))
            .collect()
    }
}

impl v1::LogsRequest {
    /// Validates the request, and returns its service name.
    ///
    /// # Errors
    /// Fails if a field is invalid.
    pub fn check(&self) -> Result<ServiceName, Invalid> {
        check_count("hosts", self.hosts.len(), HOSTS_LIMIT)?;
        check_count("after", self.after.len(), POSITIONS_LIMIT)?;
        if self.since_ms.zip(self.until_ms).is_some_and(|(since, until)| until < since) {
            return Err(Invalid::new("since_ms", "must not be later than until_ms"));
        }
        for host in &self.hosts {
            parse_id::<HostId>("hosts", host)?;
        }
        let known = |stream: i32| LogStream::try_from(stream).ok();
        if known(self.stream).is_none() {
            return Err(Invalid::new(
                "stream",
                format!("{} is not known to this version", self.stream),
            ));
        }
        for position in &self.after {
            parse_id::<HostId>("after.host", &position.host)?;
            if known(position.stream).is_none_or(|stream| stream == LogStream::Unspecified) {
                return Err(Invalid::new("after.stream", "must be serve or migrate"));
            }
        }
        parse_id("service", &self.service)
    }
}

fn check_count(field: &str, count: usize, limit: usize) -> Result<(), Invalid> {
    let too_many =
        || Invalid::new(field, format!("must have at most {limit} entries, but has {count}"));
    (count <= limit).then_some(()).ok_or_else(too_many)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_request_validates_hosts_and_positions() {
        let position = || LogPlace {
            host: "h1".into(),
            stream: LogStream::Serve.into(),
            ..Default::default()
        };
        let query = |hosts: usize, after: Vec<LogPlace>| {
            let hosts = (0..hosts).map(|n| format!("h{n}")).collect();
            v1::LogsRequest { service: "web".into(), hosts, after, ..Default::default() }
        };
        assert_eq!(query(1024, vec![position(); 32_768]).check().unwrap().as_str(), "web");
        for (wire, expected) in [
            (query(1025, vec![]), "hosts: must have at most 1024 entries, but has 1025"),
            (
                query(0, vec![position(); 32_769]),
                "after: must have at most 32768 entries, but has 32769",
            ),
            (
                query(0, vec![LogPlace { stream: 0, ..position() }]),
                "after.stream: must be serve or migrate",
            ),
            (
                v1::LogsRequest { stream: 9, ..query(0, vec![]) },
                "stream: 9 is not known to this version",
            ),
            (
                v1::LogsRequest { since_ms: Some(2), until_ms: Some(1), ..query(0, vec![]) },
                "since_ms: must not be later than until_ms",
            ),
        ] {
            assert_eq!(wire.check().unwrap_err().to_string(), expected);
        }
    }
}
