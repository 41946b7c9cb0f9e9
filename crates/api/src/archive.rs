//! The label of a data archive. It is a pax comment, which `tar` and older agents ignore.

use std::{collections::BTreeSet, fmt};

use model::{ApplicationName, Release, ReleaseId, ServiceName};
use serde::{Deserialize, Serialize};

use crate::{
    format::{date, short},
    v1::{MigrationWord, ServiceStatus},
};

const PREFIX: &str = "deployinator ";
const BLOCK_BYTES: usize = 512;
/// Later dates cannot be printed.
const MAX_TIME_MS: u64 = 1 << 47;

/// Later releases must read it, so a new field needs a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The `cluster.name` of the fleet. Unlike the cluster's id, it outlasts a recovery. Archives
    /// of 0.7.0 lack it.
    pub fleet: Option<String>,
    pub application: Option<ApplicationName>,
    pub service: ServiceName,
    pub saved_at_ms: u64,
    /// The release that last ran on the data. Without it, the fields below say nothing.
    pub release: Option<ReleaseId>,
    pub generation: u32,
    pub contracted: u32,
    /// The releases whose migrations had succeeded.
    pub migrated: BTreeSet<String>,
}

impl Label {
    #[must_use]
    pub fn new(service: ServiceName, status: &ServiceStatus, host: &str, saved_at_ms: u64) -> Self {
        let release =
            status.host(host).filter(|it| !it.stands_by).and_then(|it| it.current.as_ref());
        Self {
            fleet: None,
            application: status.application_name().and_then(|name| name.parse().ok()),
            service,
            saved_at_ms,
            release: release.and_then(|it| it.id.parse().ok()),
            generation: release.map_or(0, |it| it.generation()),
            contracted: status.database.as_ref().map_or(0, |it| it.contracted),
            migrated: status.migrated_on(host).cloned().collect(),
        }
    }

    #[must_use]
    pub fn to_comment(&self) -> String {
        format!("{PREFIX}{}", serde_json::json!(self))
    }

    /// Reads the label from the first bytes of an archive.
    #[must_use]
    pub fn read(head: &[u8]) -> Option<Self> {
        let label: Self = serde_json::from_str(Self::find(head)?).ok()?;
        (label.saved_at_ms < MAX_TIME_MS).then_some(label)
    }

    /// The label's JSON, as far as `head` has it.
    #[must_use]
    pub fn find(head: &[u8]) -> Option<&str> {
        let record = head.get(BLOCK_BYTES..)?.split(|byte| *byte == b'\n').next()?;
        let (_length, entry) = str::from_utf8(record).ok()?.split_once(' ')?;
        entry.strip_prefix("comment=")?.strip_prefix(PREFIX)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the data of {}", self.service)?;
        if let Some(application) = &self.application {
            write!(f, " (application {application})")?;
        }
        write!(f, " from {}", date(self.saved_at_ms))?;
        self.release.iter().try_for_each(|it| write!(f, ", release {}", short(it.as_str())))
    }
}

impl ServiceStatus {
    /// Whether the completed release names persistent folders for the service.
    #[must_use]
    pub fn has_folders(&self) -> bool {
        self.completed.as_ref().is_some_and(|it| it.has_folders(&self.service))
    }

    /// The releases whose migrations have succeeded for this host.
    pub fn migrated_on<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a String> {
        let succeeded = self.migrations.iter().filter(move |it| {
            it.host.as_ref().is_none_or(|own| own == host)
                && it.state.as_ref().is_some_and(|it| it.word() == MigrationWord::Succeeded)
        });
        succeeded.map(|it| &it.release)
    }
}

impl crate::v1::Release {
    #[must_use]
    pub fn has_folders(&self, service: &str) -> bool {
        let Ok(release) = Release::try_from(self.clone()) else { return false };
        service.parse().ok().and_then(|name| release.service(&name)?.persistent()).is_some()
    }
}
