//! Finds a newer copy of the record whose roles or directives the chosen one would undo.
//!
//! Most hosts may have been restored from snapshots, or that one host may lie. Only the user can
//! tell, by naming the host to keep.

use api::Failure;
use model::HostId;

use crate::{
    inspect::facts::Host,
    record::{FleetRecord, view},
};

/// The result of the user's choice.
#[derive(Debug, Clone)]
pub(crate) struct Resolution {
    pub(crate) host: HostId,
    pub(crate) record: FleetRecord,
    /// The changes for the hosts that had the other copy.
    pub(crate) changes: Vec<String>,
}

impl FleetRecord {
    /// Fails if there is a conflict, unless `keep` names a host with a copy.
    pub(crate) fn resolve_conflict(
        &self,
        hosts: &[&Host],
        keep: Option<&HostId>,
    ) -> Result<Option<Resolution>, Failure> {
        let members = Vec::from_iter(hosts.iter().copied().filter(|it| !self.is_returning(it)));
        let copies = members.iter().filter_map(|it| Some((it.name(), it.facts.record.as_ref()?)));
        let newest = copies.clone().max_by_key(|(_, copy)| copy.serial);
        let Some((ahead, newer)) = newest.filter(|(_, copy)| copy.serial > self.serial) else {
            return Ok(None);
        };

        let mut imported = self.clone();
        imported.import(&members);
        // An interrupted removal of a host is no conflict.
        imported.retain_hosts(|name| newer.host(name).is_some());
        let mut undone = view::differences(&imported.copy_for(&ahead), newer);
        undone.retain(|it| it.grants_access() && newer.has_changed_since(self.serial, it));
        if undone.is_empty() {
            return Ok(None);
        }

        let Some((host, copy)) = copies.clone().find(|(name, _)| Some(name) == keep) else {
            let text = format!(
                "only {ahead} has these changes of roles or directives:\n  {}",
                view::describe(&undone).join("\n  ")
            );
            let mut next = format!(
                "if the other hosts were restored from snapshots: `deployinator recover --keep {ahead}`"
            );
            let oldest = copies.min_by_key(|(_, it)| it.serial);
            if let Some((other, _)) = oldest.filter(|(name, _)| *name != ahead) {
                next += &format!(". To undo the changes: `deployinator recover --keep {other}`");
            }
            return Err(Failure::rejected(text, &next));
        };

        let known: Vec<Self> = copies.map(|(_, it)| it).chain([self]).cloned().collect();
        let [mut record, mut discarded] =
            if copy.serial > self.serial { [copy, self] } else { [self, newer] }.map(Self::clone);
        record.fill_withheld(known.clone());
        discarded.fill_withheld(known);

        // A host keeps its files if its copy has a later change than the record.
        record.serial = newer.serial.saturating_add(1);
        for (key, serial) in &newer.changed_at {
            if *serial <= newer.serial && record.changed_at.get(key) < Some(serial) {
                record.changed_at.insert(key.clone(), record.serial);
            }
        }
        let changes = view::describe(&view::differences(&discarded, &record));
        Ok(Some(Resolution { host, record, changes }))
    }
}
