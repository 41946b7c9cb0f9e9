//! The output of `locks list`: each lock's holder, state and release condition.

use api::{
    MaybeStale as _,
    v1::{Fence, Hold, HostPhase, MigrationWord, ServiceStatus, StatusResponse},
};
use serde_json::{Value, json};

use super::{
    ids::{program, short},
    paint::Paint,
    stale,
    table::Table,
    text::{date, seconds},
};

/// A held slot, migration lock or job lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lock {
    pub(crate) service: String,
    /// The program that holds the migration lock; `None` for other locks.
    pub(crate) program: Option<String>,
    pub(crate) job: Option<String>,
    pub(crate) holder: String,
    pub(crate) fence: Fence,
    /// The release that the holder is deploying or migrating.
    pub(crate) release: Option<String>,
    pub(crate) since_ms: Option<u64>,
    /// A description of the holder's current activity.
    pub(crate) activity: String,
    /// Time since the holder's last status report, if the holder is silent.
    pub(crate) silent_ms: Option<u64>,
    /// The condition that releases the lock.
    pub(crate) ends_when: String,
}

impl Lock {
    pub(super) fn kind(&self) -> &'static str {
        match (&self.program, &self.job) {
            (Some(_), _) => "migration",
            (None, Some(_)) => "job",
            (None, None) => "slot",
        }
    }

    /// A one-line description, for the confirmation prompt.
    pub(crate) fn summary(&self) -> String {
        let since =
            self.since_ms.map(|since| format!(" since {} UTC", date(since))).unwrap_or_default();
        let silent = match self.silent_ms {
            Some(silent) => format!("unreachable for {}", seconds(silent)),
            None => "reachable".to_owned(),
        };
        format!(
            "held by {}{since} (fence {}); {}; {silent}",
            self.holder, self.fence, self.activity
        )
    }
}

pub(crate) fn locks_of(service: &ServiceStatus) -> Vec<Lock> {
    let silent_ms = |host: &str| service.host(host).and_then(|status| status.silent_ms);
    let ends_when = |host: &str, fallback: &str| {
        let hold = hold_of(&service.holds, host);
        hold.map_or_else(|| fallback.to_owned(), |hold| hold.ends_when.clone())
    };
    let migration = service.migration_lock.iter().map(|lock| Lock {
        service: service.service.clone(),
        program: Some(lock.program_name().to_owned()),
        job: None,
        holder: lock.host.clone(),
        fence: lock.fence.unwrap_or_default(),
        release: lock.release.as_ref().map(|release| release.id.clone()),
        since_ms: lock.granted_at_ms,
        activity: match lock.program_name() {
            "bin/migrate" => migration_activity(service, &lock.host),
            other => format!("running {other}"),
        },
        silent_ms: silent_ms(&lock.host),
        ends_when: ends_when(
            &lock.host,
            &format!("{} exits or times out", program(lock.program_name())),
        ),
    });
    let slots = service.hosts.iter().filter_map(|host| {
        let change = host.change.as_ref()?;
        let since = (change.since_ms != 0).then(|| format!(" for {}", seconds(change.since_ms)));
        Some(Lock {
            service: service.service.clone(),
            program: None,
            job: None,
            holder: host.host.clone(),
            fence: change.fence.unwrap_or_default(),
            release: change.to.as_ref().map(|to| to.id.clone()),
            since_ms: change.granted_at_ms,
            activity: format!("{}{}", super::system::step(host), since.unwrap_or_default()),
            silent_ms: host.silent_ms,
            ends_when: match change.phase() {
                _ if change.for_system => "the host's system change ends".to_owned(),
                HostPhase::Parked if host.is_transferring() => "the data transfer ends".to_owned(),
                HostPhase::Parked => {
                    format!("you end the maintenance: `deployinator hosts admit {}`", host.host)
                }
                _ => ends_when(&host.host, "the host finishes, or a step times out"),
            },
        })
    });
    let jobs = service.job_locks().map(|(job, lock)| Lock {
        service: service.service.clone(),
        program: None,
        job: Some(job.to_owned()),
        holder: lock.host.clone(),
        fence: lock.fence.unwrap_or_default(),
        release: Some(lock.release.clone()),
        since_ms: Some(lock.granted_at_ms),
        activity: format!("{} {job}", lock.activity()),
        silent_ms: silent_ms(&lock.host),
        ends_when: service.job_ends_when(job, lock),
    });
    migration.chain(slots).chain(jobs).collect()
}

/// The most informative hold for a lock's holder.
fn hold_of<'a>(holds: &'a [Hold], host: &str) -> Option<&'a Hold> {
    let find_hold = |name: &&str| {
        holds.iter().find(|hold| hold.name == **name && hold.host.as_deref() == Some(host))
    };
    ["host_silent", "host_stuck", "migrating", "changing", "system_change"]
        .iter()
        .find_map(find_hold)
}

fn migration_activity(service: &ServiceStatus, holder: &str) -> String {
    let states = service.migrations.iter().filter_map(|migration| migration.state.as_ref());
    let mut running = states.filter(|state| state.word() == MigrationWord::Running);
    match running.find(|state| state.host.as_deref() == Some(holder)).map(|state| state.started) {
        Some(true) => "running the migration".to_owned(),
        Some(false) => "migration not started".to_owned(),
        None => "holding the lock".to_owned(),
    }
}

pub(super) fn text(status: &StatusResponse, paint: Paint) -> String {
    let locks: Vec<Lock> = status.with_system().flat_map(locks_of).collect();
    let stale = stale::banner(status, paint);
    if locks.is_empty() {
        return format!("{stale}no lock is held");
    }
    let mut table =
        Table::new(["service", "lock", "holder", "fence", "release", "since (UTC)", "state"]);
    for lock in &locks {
        let activity = match lock.silent_ms {
            Some(silent) => {
                paint.bad(&format!("{}, unreachable for {}", lock.activity, seconds(silent)))
            }
            None => lock.activity.clone(),
        };
        let release = lock.release.as_deref().map_or_else(|| "none".to_owned(), short);
        let since = lock.since_ms.map_or_else(|| "-".to_owned(), date);
        table.row([
            lock.service.clone(),
            lock.kind().to_owned(),
            lock.holder.clone(),
            lock.fence.to_string(),
            release,
            since,
            activity,
        ]);
        table.note(&format!("until {}", lock.ends_when));
    }
    stale + &table.text(paint)
}

pub(super) fn json(status: &StatusResponse) -> Value {
    let lock = |lock: Lock| {
        json!({
            "service": lock.service,
            "lock": lock.kind(),
            "program": lock.program,
            "job": lock.job,
            "holder": lock.holder,
            "fence": lock.fence,
            "release": lock.release,
            "since_ms": lock.since_ms,
            // `does` is the released name for the holder's activity.
            "does": lock.activity,
            "silent_ms": lock.silent_ms,
            "ends_when": lock.ends_when,
        })
    };
    let locks: Vec<Value> = status.services.iter().flat_map(locks_of).map(lock).collect();
    let system: Vec<Value> = status.system.iter().flat_map(locks_of).map(lock).collect();
    json!({ "locks": locks, "system": system, "stale": status.why_stale() })
}
