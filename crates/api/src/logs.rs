//! What programs wrote: which output it is, and where a reader is in each.

use std::collections::BTreeMap;

use model::{HostId, ServiceName};

use crate::{
    convert::{Invalid, named},
    v1::{self, LogPlace, LogStream, logs_response::Item},
};

/// Most hosts that a request names.
const HOSTS_LIMIT: usize = 1024;
/// Most places that a request names: a few for each host of a large fleet.
const PLACES_LIMIT: usize = 32_768;

/// Where output stands: one program of one instance on one host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogSpot {
    /// The host.
    pub host: String,
    /// The instance; 0 where there is one only.
    pub instance: u32,
    /// The program, as a [`LogStream`].
    pub stream: i32,
}

impl LogSpot {
    /// The number of the first instance at a service's second port. Clients that know one port see more instances.
    pub const BESIDE: u32 = 100;
}

impl LogPlace {
    /// The place behind so many bytes of an attempt.
    #[must_use]
    pub fn at(spot: &LogSpot, attempt: u64, offset: u64) -> Self {
        let LogSpot { host, instance, stream } = spot.clone();
        Self { host, instance, stream, attempt, offset }
    }

    /// Where the output stands.
    #[must_use]
    pub fn spot(&self) -> LogSpot {
        LogSpot { host: self.host.clone(), instance: self.instance, stream: self.stream }
    }
}

impl v1::LogLines {
    /// Where they stand.
    #[must_use]
    pub fn spot(&self) -> LogSpot {
        LogSpot { host: self.host.clone(), instance: self.instance, stream: self.stream }
    }
}

/// Where a reader is, at each spot: one for each host, instance and program, however long it reads.
#[derive(Debug, Clone, Default)]
pub struct LogPlaces(BTreeMap<LogSpot, (u64, u64)>);

impl LogPlaces {
    /// What comes before this place is behind the reader.
    pub fn go_to(&mut self, place: &LogPlace) {
        self.0.insert(place.spot(), (place.attempt, place.offset));
    }

    /// Attempt and offset at a spot, where that is known.
    #[must_use]
    pub fn at(&self, spot: &LogSpot) -> Option<(u64, u64)> {
        self.0.get(spot).copied()
    }

    /// Takes note of where lines and gaps have brought the reader.
    pub fn pass(&mut self, item: &Item) {
        match item {
            Item::Host(_) => (),
            Item::Lines(lines) => {
                if let Some(last) = lines.lines.last() {
                    self.0.insert(lines.spot(), (lines.attempt, last.next));
                }
            }
            Item::Gap(gap) => gap.to.iter().for_each(|to| self.go_to(to)),
        }
    }

    /// All of them, as a request has them.
    #[must_use]
    pub fn all(&self) -> Vec<LogPlace> {
        self.0.iter().map(|(spot, (attempt, offset))| LogPlace::at(spot, *attempt, *offset)).collect()
    }
}

impl v1::LogsRequest {
    /// The service that is asked about, once everything else makes sense.
    ///
    /// # Errors
    /// The field that does not.
    pub fn check(&self) -> Result<ServiceName, Invalid> {
        few("hosts", self.hosts.len(), HOSTS_LIMIT)?;
        few("after", self.after.len(), PLACES_LIMIT)?;
        if self.since_ms.zip(self.until_ms).is_some_and(|(since, until)| until < since) {
            return Err(Invalid::new("since_ms", "must not be later than until_ms"));
        }
        for host in &self.hosts {
            named::<HostId>("hosts", host)?;
        }
        let known = |stream: i32| LogStream::try_from(stream).ok();
        if known(self.stream).is_none() {
            return Err(Invalid::new("stream", format!("{} is not known to this version", self.stream)));
        }
        for place in &self.after {
            named::<HostId>("after.host", &place.host)?;
            if known(place.stream).is_none_or(|stream| stream == LogStream::Unspecified) {
                return Err(Invalid::new("after.stream", "must be serve or migrate"));
            }
        }
        named("service", &self.service)
    }
}

/// Refuses a list that is too long, before it is read.
fn few(field: &str, count: usize, limit: usize) -> Result<(), Invalid> {
    let too_many = || Invalid::new(field, format!("must have at most {limit} entries, but has {count}"));
    (count <= limit).then_some(()).ok_or_else(too_many)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_no_more_hosts_and_places_than_there_may_be_and_each_makes_sense() {
        let place = || LogPlace { host: "h1".into(), stream: LogStream::Serve.into(), ..Default::default() };
        let query = |hosts: usize, after: Vec<LogPlace>| {
            let hosts = (0..hosts).map(|n| format!("h{n}")).collect();
            v1::LogsRequest { service: "web".into(), hosts, after, ..Default::default() }
        };
        assert_eq!(query(1024, vec![place(); 32_768]).check().unwrap().as_str(), "web");
        for (wire, said) in [
            (query(1025, vec![]), "hosts: must have at most 1024 entries, but has 1025"),
            (query(0, vec![place(); 32_769]), "after: must have at most 32768 entries, but has 32769"),
            (query(0, vec![LogPlace { stream: 0, ..place() }]), "after.stream: must be serve or migrate"),
            (v1::LogsRequest { stream: 9, ..query(0, vec![]) }, "stream: 9 is not known to this version"),
            (
                v1::LogsRequest { since_ms: Some(2), until_ms: Some(1), ..query(0, vec![]) },
                "since_ms: must not be later than until_ms",
            ),
        ] {
            assert_eq!(wire.check().unwrap_err().to_string(), said);
        }
    }
}
