//! The bans and policies that this machine has seen. The record brings roles back after a loss, so
//! their limits must outlive the log too.
//!
//! Each has its own file in the fleet's folder. So concurrent commands and a takeover lose none,
//! and older command lines leave them alone.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use api::{Client, ClientError, Failure, Operation, v1};
use model::{
    ServiceName,
    fleet::{Ban, Operator},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::cluster;
use crate::{
    Edit, Request, Session,
    apply::certificates,
    edit::fleet_file::policy,
    import::store::SPARE_FILE,
    join,
    local::{RECORD_FILE, Record, failed},
    record::{FleetRecord, view::digest},
};

const BANS: &str = "bans";
const POLICIES: &str = "policies";
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct SeenBan {
    ban: Ban,
    reason: String,
    added_at_ms: u64,
}

#[derive(Serialize, Deserialize, Default)]
struct SeenPolicy {
    text: String,
    seen_at_ms: u64,
    revision: u64,
    /// The spare record's policy at that time. If that changes, an older command line has seen a
    /// newer one.
    recorded: Option<String>,
}

/// Copies the cluster's bans and policies to the fleet's `folder`. A ban that the cluster lacks is
/// kept, because its log may have gone back. For the same reason, only a change replaces a policy
/// with one of an earlier revision.
pub async fn remember(
    folder: &Path,
    client: &Client,
    is_change: bool,
    policy_text: impl Fn(&v1::Policy) -> String,
) -> Result<(), Failure> {
    let client = client.clone().verbatim();
    let bans = match client.bans().await {
        Err(ClientError::Refused { .. }) => Vec::new(),
        list => list?.bans,
    };
    for entry in bans {
        let Some(ban) = subject(&entry) else { continue };
        let reason = entry.by.unwrap_or_default().reason;
        write(&ban_file(folder, &ban), &SeenBan { ban, reason, added_at_ms: entry.at_ms })?;
    }

    let status = client.status(None).await?;
    let local: Option<Record> = read(&folder.join(RECORD_FILE))?;
    // Until a rebuild has finished, the cluster has only default policies.
    if status.stale || local.is_some_and(|it| it.rebuild.is_some()) {
        return Ok(());
    }
    let spare = fs::read_to_string(folder.join(SPARE_FILE)).unwrap_or_default();
    let record = FleetRecord::decode(&spare).ok().flatten().unwrap_or_default();
    for service in &status.services {
        let Ok(name) = service.service.parse::<ServiceName>() else { continue };
        let old: Option<SeenPolicy> = read(&policy_file(folder, &name)).unwrap_or_default();
        if !is_change && old.is_some_and(|it| it.revision > status.revision) {
            continue;
        }
        let seen = SeenPolicy {
            revision: status.revision,
            text: policy_text(&service.effective_policy()),
            seen_at_ms: now_ms(),
            recorded: record.services.get(&name).and_then(|it| it.policy.clone()),
        };
        write(&policy_file(folder, &name), &seen)?;
    }
    Ok(())
}

pub fn forget(folder: &Path, ban: &Ban) -> Result<(), Failure> {
    let file = ban_file(folder, ban);
    match fs::remove_file(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.map_err(failed("remove", &file)),
    }
}

/// The warning if [`remember`] fails after a change.
pub fn warning(failure: &Failure) -> String {
    format!(
        "this machine has not saved the bans and policies for a recovery: {}. To repeat that: `deployinator ban list`",
        failure.text
    )
}

impl Session {
    pub async fn remember_limits(&self) {
        let text = |policy: &_| self.frontend.policy_text(policy);
        if let Err(failure) = Box::pin(remember(&self.local.folder, &self.client, true, text)).await
        {
            self.warn(&warning(&failure));
        }
    }

    /// Sets the policies that this machine has seen, unless a restored backup is newer.
    pub(crate) async fn restore_policies(
        &self,
        record: &FleetRecord,
        backup_at_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let operator = Operator::new(self.local.own_admin().as_str(), "recover");
        for name in record.placed_services() {
            let seen = last_policy(&self.local.folder, record, name)?;
            let Some(seen) = seen.filter(|it| Some(it.seen_at_ms) > backup_at_ms) else { continue };
            let Ok(wanted) = config::policy(&seen.text, "") else {
                self.warn(&format!(
                    "the saved policy of {name} is invalid, so its gates are not restored"
                ));
                continue;
            };
            let edit = |policy: &mut v1::Policy, _| {
                *policy = wanted.into();
                Ok("restoring its policy".to_owned())
            };
            self.edit_policy(name, TIMEOUT, &operator, edit).await?;
        }
        Ok(())
    }

    /// A line for each remembered ban that the cluster lacks.
    pub(crate) async fn missing_bans(&self) -> Result<Vec<String>, Failure> {
        let mut missing = bans(&self.local.folder)?;
        if !missing.is_empty() {
            let current = self.client.bans().await?.bans;
            missing.retain(|seen| current.iter().all(|it| subject(it).as_ref() != Some(&seen.ban)));
        }
        let lines = missing.iter().map(|SeenBan { ban, .. }| {
            format!("the cluster lacks the ban of {ban}. Unless a colleague has lifted it, add it again: `deployinator ban add --help`")
        });
        Ok(lines.collect())
    }

    /// A colleague may have lifted a ban, so none may hit the user or a host of the `record`.
    fn may_restore(&self, ban: &Ban, record: &FleetRecord) -> bool {
        let tls = self.local.saved_fleet().ok().and_then(|it| it.tls).unwrap_or_default();
        let locks_out = match ban {
            Ban::Person(name) => name == self.local.own_admin().as_str(),
            Ban::Host(name) => record.host(name).is_some(),
            Ban::Key(key) => {
                certificates::stored_key(Path::new(&tls)).is_some_and(|it| it.id() == *key)
            }
        };
        if locks_out {
            self.warn(&format!(
                "the ban of {ban} is not restored, because it would lock out you or a current host"
            ));
        }
        !locks_out
    }

    /// Gives the bans to the host of a rebuild before its agent starts, and grants the roles.
    pub(crate) fn seed_bans(
        &self,
        edit: &Edit,
        record: &FleetRecord,
        mut all: BTreeSet<Ban>,
    ) -> Result<(), Failure> {
        all.extend(bans(&self.local.folder)?.into_iter().map(|seen| seen.ban));
        all.retain(|ban| self.may_restore(ban, record));
        if all.is_empty() || edit.host.facts.has_state {
            return Ok(());
        }

        let state = edit.after.state_dir();
        let book = tls::Book::file_with_bans(edit.settings.cluster.name.as_str(), all);
        let requests = [
            Request::MakeFolder(state.clone(), 0o711),
            Request::MakeFolder(format!("{state}/tls"), 0o700),
            Request::private(format!("{state}/tls/keys.json"), &book),
        ];
        self.run(&edit.host.ssh, "write the bans", &requests)?;
        Ok(())
    }

    /// Adds the remembered bans that the cluster lacks.
    pub(crate) async fn restore_bans(&self, record: &FleetRecord) -> Result<(), Failure> {
        let admin = self.local.own_admin();
        let seen = bans(&self.local.folder)?.into_iter();
        for SeenBan { ban, reason, .. } in seen.filter(|it| self.may_restore(&it.ban, record)) {
            self.progress(&format!("keeping the ban of {ban}"));
            let by = Some(Operator::new(admin.as_str(), reason).into());
            let request = v1::BanRequest { subject: Some(ban.clone().into()), by };
            // A new cluster raises its level just after it has formed.
            let advice = ("a ban is not restored", "run the same command again");
            let added = cluster::poll(self, advice, TIMEOUT, async |client| {
                let list = client.bans().await.map_err(|error| error.to_string())?;
                if list.stale || list.bans.iter().all(|it| subject(it).as_ref() != Some(&ban)) {
                    let added = client.operate(Operation::AddBan(request.clone())).await;
                    added.map_err(|error| error.to_string())?;
                }
                Ok(())
            });
            added.await?;
        }
        Ok(())
    }
}

/// The service's newest known policy.
fn last_policy(
    folder: &Path,
    record: &FleetRecord,
    name: &ServiceName,
) -> Result<Option<SeenPolicy>, Failure> {
    let recorded = record.services.get(name).and_then(|it| it.policy.clone());
    let seen: Option<SeenPolicy> = read(&policy_file(folder, name))?;
    let Some(text) =
        recorded.filter(|it| seen.as_ref().and_then(|seen| seen.recorded.as_ref()) != Some(it))
    else {
        return Ok(seen);
    };
    Ok(Some(SeenPolicy { text, ..seen.unwrap_or_default() }))
}

/// The roles, bans and gates that a rebuild restores, for its plan.
pub(crate) fn describe(folder: &Path, record: &FleetRecord) -> Result<Vec<String>, Failure> {
    let saved = fs::metadata(folder.join(SPARE_FILE)).and_then(|it| it.modified());
    let saved = saved.map_or("with the backup".to_owned(), |it| age(milliseconds(it)));
    let files = record.hosts.first().map(|host| record.files_of(&host.name).shared());
    let roles = files.unwrap_or_default().keys().into_iter().filter_map(|(key, role)| {
        let name = key.strip_prefix("people.")?.strip_suffix(".role")?;
        Some(format!("{name} ({})", role.trim_matches('"')))
    });
    let mut lines = vec![format!("roles, recorded {saved}: {}", join(roles))];

    for SeenBan { ban, added_at_ms, .. } in bans(folder)? {
        lines.push(format!("ban, added {}: {ban}", age(added_at_ms)));
    }
    for name in record.current_services() {
        let Some(seen) = last_policy(folder, record, name)? else { continue };
        let when = if seen.seen_at_ms == 0 { saved.clone() } else { age(seen.seen_at_ms) };
        lines.push(format!("gates of {name}, seen {when}: {}", gates(&seen)));
        let own: Option<SeenPolicy> = read(&policy_file(folder, name))?;
        if let Some(other) = own.as_ref().map(gates).filter(|it| *it != gates(&seen)) {
            lines.push(format!("  an older command line has recorded those in place of: {other}"));
        }
    }
    lines.push(
        "only a backup can add newer bans and gates; its policies win if it is newer".to_owned(),
    );
    Ok(lines)
}

fn gates(policy: &SeenPolicy) -> String {
    let keys = policy::keys(&policy.text).into_iter().filter(|(key, _)| !key.ends_with(".name"));
    let gates = keys.filter_map(|(key, it)| Some(format!("{} = {it}", key.strip_prefix("gate.")?)));
    let text = join(gates);
    if text.is_empty() { "none".to_owned() } else { text }
}

fn bans(folder: &Path) -> Result<Vec<SeenBan>, Failure> {
    let folder = folder.join(BANS);
    let mut bans: Vec<SeenBan> = Vec::new();
    if folder.exists() {
        for entry in fs::read_dir(&folder).map_err(failed("read", &folder))? {
            let file = entry.map_err(failed("read", &folder))?.path();
            if file.extension().is_some_and(|it| it == "json") {
                bans.extend(read(&file)?);
            }
        }
    }
    bans.sort_by_key(|it| it.added_at_ms);
    Ok(bans)
}

fn subject(entry: &v1::Ban) -> Option<Ban> {
    format!("{} {}", entry.kind, entry.name).parse().ok()
}

fn ban_file(folder: &Path, ban: &Ban) -> PathBuf {
    folder.join(BANS).join(format!("{}.json", digest(&ban.to_string())))
}

fn policy_file(folder: &Path, service: &ServiceName) -> PathBuf {
    folder.join(POLICIES).join(format!("{service}.json"))
}

fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, Failure> {
    match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => {
            serde_json::from_slice(&text.map_err(failed("read", file))?).map_err(|error| Failure {
                next: Some(
                    "correct that file, or delete it to do without its ban or policy".into(),
                ),
                ..failed("read", file)(error)
            })
        }
    }
}

fn write(file: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_vec(value).map_err(failed("write", file))?;
    if fs::read(file).is_ok_and(|old| old == text) {
        return Ok(());
    }
    fs::create_dir_all(file.with_file_name(""))
        .and_then(|()| atomicfile::replace(file, &text, atomicfile::PRIVATE))
        .map_err(failed("write", file))
}

fn milliseconds(time: SystemTime) -> u64 {
    api::millis(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn now_ms() -> u64 {
    milliseconds(SystemTime::now())
}

fn age(at_ms: u64) -> String {
    let age =
        humantime::format_duration(Duration::from_secs(now_ms().saturating_sub(at_ms) / 1000));
    format!("{} ago", age.to_string().split(' ').next().unwrap_or_default())
}
