//! The records of a service's releases.

pub(super) mod channel;
pub(super) mod lineage;
pub(super) mod provenance;
pub(super) mod quarantine;
pub(super) mod signatures;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Fence, Release, ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{
        COMPLETED_KEPT, ChannelState, PushRecord, Quarantine, Retreat, Service, Submission,
        Summary,
        service::{Merge, stored_as},
        since,
    },
};

/// Every assignment carries the reasons of all quarantines, so they are cut to this length.
const SAVED_REASON_CHARS: usize = 120;

/// A service's good and bad releases, and where they came from.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::fleet) struct Releases {
    /// Completed releases, oldest first, without duplicates.
    completed: Vec<Release>,
    quarantine: BTreeMap<ReleaseId, Quarantine>,
    /// The releases that the service has gone back from. Recorded from fleet level 4 on.
    retreats: BTreeMap<ReleaseId, Retreat>,
    /// Signatures of the releases that are in use or have completed, oldest first.
    signatures: BTreeMap<ReleaseId, Arc<Vec<Submission>>>,
    /// The git revisions of releases, which outlast the history of their pushes. Recorded from
    /// fleet level 5 on.
    git_revs: BTreeMap<ReleaseId, String>,
    /// The evicted pushes of releases that have a migration record or are quarantined. Recorded
    /// from fleet level 8 on.
    old_pushes: Arc<BTreeMap<ReleaseId, PushRecord>>,
    /// The state of each channel, by address.
    channels: BTreeMap<String, ChannelState>,
    /// Earlier rollouts belong to another application, so no rollback returns to them.
    owned_since: Option<RolloutId>,
    /// Every value that `persistent` has had in a completed release, as TOML.
    folder_lists: BTreeSet<String>,
}

stored_as!(Releases {
    completed: completed,
    quarantine: quarantine,
    retreats: retreats,
    signatures: signatures,
    git_revs: git_revs,
    old_pushes: old_pushes,
    channels: channels,
    owned_since: owned_since,
    folder_lists: folder_lists
});

impl Service {
    pub fn completed(&self) -> &[Release] {
        &self.releases.completed
    }

    pub fn quarantine(&self) -> &BTreeMap<ReleaseId, Quarantine> {
        &self.releases.quarantine
    }

    pub fn retreats(&self) -> &BTreeMap<ReleaseId, Retreat> {
        &self.releases.retreats
    }

    pub fn signatures(&self) -> &BTreeMap<ReleaseId, Arc<Vec<Submission>>> {
        &self.releases.signatures
    }

    pub fn channels(&self) -> &BTreeMap<String, ChannelState> {
        &self.releases.channels
    }
}

impl Releases {
    /// Makes `release` the last completed one.
    pub(in crate::fleet) fn complete(&mut self, release: Release) {
        self.completed.retain(|known| known.id != release.id);
        self.completed.push(release);
        let surplus = self.completed.len().saturating_sub(COMPLETED_KEPT);
        self.completed.drain(..surplus);
    }

    pub(in crate::fleet) fn record_folders(&mut self, service: &ServiceName) {
        let lists = self.completed.iter().filter_map(|it| it.service(service)?.persistent());
        self.folder_lists.extend(lists.cloned());
    }

    /// Starts the lineage of a new owner.
    pub(in crate::fleet) fn start_over(&mut self, first: RolloutId) {
        self.completed.clear();
        self.owned_since = Some(first);
    }

    /// Sets the version of the secrets that the last completed release runs with.
    pub(in crate::fleet) fn use_secrets(&mut self, version: Option<Fence>) {
        if let Some(release) = self.completed.last_mut() {
            release.secrets = version;
        }
    }

    /// Chooses the completed releases from the adopted checkpoint and from what the hosts run.
    /// `has_started` says whether any of those hosts has finished starting its release.
    pub(in crate::fleet) fn adopt_completed(
        &mut self,
        summary: &Summary,
        running: &BTreeSet<Release>,
        has_started: bool,
    ) {
        self.completed.clone_from(&summary.completed);
        let is_good = |release: &&Release| !summary.safeguards.quarantine.contains_key(&release.id);
        let Some(release) = running.iter().find(is_good) else { return };

        // An interrupted rollout counts as completed if it has reached every host, and needs no
        // gate, no contract and no move of a job.
        let moves_job = summary.safeguards.level >= since::JOB_MOVES
            && release.may_move_job(summary.completed.last());
        let is_fully_deployed = running.len() == 1
            && has_started
            && summary.targets.first() == Some(release)
            && !summary.is_stalled
            && !summary.policy.is_gated()
            && !release.has_contract()
            && !moves_job;
        // Before fleet level 6, even a first release that had not completed became the current one.
        let is_first =
            summary.completed.is_empty() && summary.safeguards.level < since::DISK_COMPARISON;
        if is_first || is_fully_deployed {
            // A release that was being rolled back must not become the rollback target.
            let position = self.completed.iter().position(|completed| completed.id == release.id);
            self.completed.truncate(position.unwrap_or(usize::MAX));
            self.completed.push(release.clone());
        }
    }

    /// Needs the summary's `targets`.
    pub(in crate::fleet) fn checkpoint(&self, service: &Service, summary: &mut Summary) {
        let Self {
            completed,
            quarantine,
            // The saved rollback target already skips rejected releases.
            retreats: _,
            // Hosts keep what they have verified. `status` names the loss.
            signatures: _,
            // Saved below, together with the commits that only rollouts have.
            git_revs: _,
            // Only for display, and too large for every assignment.
            old_pushes: _,
            channels,
            // It marks a place in the history, which is not saved.
            owned_since: _,
            folder_lists,
        } = self;
        summary.completed =
            service.previous_in_use().into_iter().chain(completed.last()).cloned().collect();
        for release in summary.completed.iter().chain(&summary.targets) {
            if let Some(git_rev) = service.git_rev(&release.id) {
                summary.git_revs.insert(release.id.clone(), git_rev.to_owned());
            }
        }
        summary.channels.clone_from(channels);
        summary.safeguards.folder_lists.clone_from(folder_lists);
        for (release, record) in quarantine {
            summary
                .safeguards
                .quarantine
                .insert(release.clone(), record.reason.chars().take(SAVED_REASON_CHARS).collect());
        }
    }

    /// `completed` also depends on the hosts: see [`Self::adopt_completed`].
    pub(in crate::fleet) fn adopt(
        &mut self,
        summary: &Summary,
        before: Option<&Summary>,
        revision: Revision,
    ) {
        let Self {
            completed: _,
            quarantine: _,
            retreats: _,
            signatures: _,
            git_revs,
            old_pushes: _,
            channels,
            owned_since: _,
            folder_lists,
        } = self;
        git_revs.clone_from(&summary.git_revs);
        folder_lists.clone_from(&summary.safeguards.folder_lists);
        // A channel's old content must not be pushed again: it may have failed, or been rolled
        // back.
        channels.clone_from(&summary.channels);
        channels.values_mut().for_each(|channel| channel.at = revision);
        self.adopt_quarantines(summary, before);
    }

    /// Applies only what has changed since `before`, so that an operator's decisions stay.
    pub(in crate::fleet) fn adopt_quarantines(
        &mut self,
        summary: &Summary,
        before: Option<&Summary>,
    ) {
        let quarantine = &mut self.quarantine;
        let saved = &summary.safeguards.quarantine;
        let was_saved = |release: &ReleaseId| {
            before.is_some_and(|before| before.safeguards.quarantine.contains_key(release))
        };
        quarantine.retain(|release, _| saved.contains_key(release) || !was_saved(release));
        for (release, reason) in saved.iter().filter(|(release, _)| !was_saved(release)) {
            quarantine
                .insert(release.clone(), Quarantine { rollout: None, reason: reason.clone() });
        }
    }

    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge) {
        let Self {
            completed,
            quarantine,
            retreats,
            signatures: _,
            git_revs,
            old_pushes: _,
            channels,
            owned_since: _,
            folder_lists,
        } = self;
        // A service that was removed since its adoption still has its quarantines.
        if merge.is_newer || !merge.is_adopted {
            for (release, record) in &adopted.quarantine {
                quarantine.entry(release.clone()).or_insert_with(|| record.clone());
                // P6: if the hosts have no release, the log's last one would go to them.
                if adopted.completed.is_empty() {
                    completed.retain(|known| known.id != *release);
                }
            }
        }
        if !merge.is_newer {
            return;
        }

        for release in &adopted.completed {
            completed.retain(|known| known.id != release.id);
            completed.push(release.clone());
            if !adopted.quarantine.contains_key(&release.id) {
                quarantine.remove(&release.id);
            }
            retreats.remove(&release.id);
        }
        git_revs.extend(adopted.git_revs.clone());
        folder_lists.extend(adopted.folder_lists.clone());
        if !merge.is_partial {
            channels.clone_from(&adopted.channels);
            channels.values_mut().for_each(|channel| channel.at = merge.revision);
        }
    }

    pub(in crate::fleet) fn remove(&mut self) {
        let Self {
            completed,
            quarantine: _,
            retreats: _,
            signatures,
            git_revs,
            // They describe the quarantines and migration records, which stay.
            old_pushes: _,
            channels,
            owned_since: _,
            folder_lists,
        } = self;
        completed.clear();
        signatures.clear();
        git_revs.clear();
        channels.clear();
        folder_lists.clear();
    }
}
