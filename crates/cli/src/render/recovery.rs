//! The output of `cluster backup` and `cluster recover`.

use std::path::PathBuf;

use api::v1::{Backup, ClusterRecoverResponse, RecoveredVoter};
use model::{RolloutId, advice::RemoveHost};

use super::{paint::Paint, table::Table, text::date};

/// A backup that was written to a file.
pub(crate) struct BackupResult {
    pub(crate) metadata: Backup,
    pub(crate) path: PathBuf,
}

/// The result of a recovery or its dry run.
pub(crate) struct RecoveryResult {
    pub(crate) recovery: ClusterRecoverResponse,
    /// Whether the new cluster has responded.
    pub(crate) responding: bool,
}

/// Describes a backup. A second line warns if it is stale.
pub(crate) fn describe_backup(metadata: &Backup) -> String {
    let voters: Vec<&str> = metadata.voters.iter().map(|voter| voter.host.as_str()).collect();
    let mut text = format!(
        "backup of cluster {} at revision {}, made by {} at {} UTC; {} bytes; voters: {}",
        metadata.cluster,
        metadata.revision,
        metadata.taken_by,
        date(metadata.taken_at_ms),
        metadata.bytes,
        voters.join(", ")
    );
    if metadata.stale {
        text.push_str(&format!("\nit may lack the latest changes: {}", metadata.stale_reason));
    }
    text
}

/// Describes the data that a recovery would lose, for the confirmation prompt.
pub(crate) fn describe_data_loss(preview: &ClusterRecoverResponse) -> Vec<String> {
    let ClusterRecoverResponse { host, revision, acknowledged, .. } = preview;
    let mut lines = Vec::new();
    for voter in &preview.voters {
        let RecoveredVoter { host, address, answers: reachable, revision } = voter;
        lines.push(match reachable {
            true => format!("{host} is reachable, and has the log up to revision {revision}"),
            false => format!("{host} ({address}) is unreachable"),
        });
    }
    match preview.taken_at_ms {
        Some(at) => {
            lines.push(format!("the backup was made at {} UTC, at revision {revision}", date(at)));
            lines.push(format!(
                "changes after revision {revision} are lost; the remaining hosts report what they run"
            ));
        }
        None if *revision == 0 => lines.push(
            "the hosts keep their releases, secrets, policies and bans, and from fleet level 6 their quarantines; the history is lost"
                .into(),
        ),
        None if preview.chooses_log() => lines.push(format!(
            "the log of {host} is kept, up to revision {revision}; changes that only the other log has are lost"
        )),
        None => {
            lines.push(format!(
                "{host} rebuilds it as of revision {revision}; the last revision known to be \
                 acknowledged is {acknowledged}"
            ));
            lines.push(format!(
                "any changes that the lost voters acknowledged after revision {revision} are lost"
            ));
        }
    }
    if !preview.replaces.is_empty() {
        let cluster = &preview.replaces;
        lines.push(format!(
            "cluster {cluster}, which {host} is in now, is superseded; all of its changes are lost, except what it has adopted from the hosts"
        ));
    }
    for paused in preview.paused.iter().chain(&preview.paused_system) {
        let rollout = RolloutId(paused.rollout);
        let service = &paused.service;
        lines.push(format!("{rollout} of {service} is in progress, and will be paused"));
    }
    lines
}

pub(super) fn backup_text(BackupResult { metadata, path }: &BackupResult, paint: Paint) -> String {
    let mut lines = describe_backup(metadata).lines().map(str::to_owned).collect::<Vec<_>>();
    if let Some(stale) = lines.get_mut(1) {
        *stale = format!("  {}", paint.bad(stale));
    }
    let restore = if super::audience::current().can_recover {
        "`deployinator recover HOST --lost NAME --from FILE`"
    } else {
        "`deployinator cluster recover --from FILE --lost HOST --reason WHY`"
    };
    format!(
        "{}\n  {} store {} outside this fleet; to restore it: {restore}",
        lines.join("\n"),
        paint.faint("next:"),
        path.display()
    )
}

/// The suggested next steps.
pub(super) fn next_steps(RecoveryResult { recovery, responding }: &RecoveryResult) -> Vec<String> {
    if recovery.cluster.is_empty() {
        return vec!["to rebuild the cluster, run the same command without --dry-run".into()];
    }
    let mut steps = Vec::new();
    if !responding {
        steps.push(
            "the new cluster does not answer yet; read its host's log, and check again: \
             `deployinator cluster show`"
                .into(),
        );
    }
    steps.push("see what each host runs: `deployinator status`".into());
    if recovery.taken_at_ms.is_none() && recovery.revision > 0 {
        let lost = recovery.voters.iter().find(|voter| !voter.answers);
        if let Some(RecoveredVoter { host, .. }) = lost {
            steps.push(format!(
                "each lost host counts as out of service. If {host} {}",
                RemoveHost(host).when_gone()
            ));
        }
    }
    let resume = |service: &str| {
        format!(
            "review the paused rollout, then resume it: `deployinator resume --service {service}`; or, if \
             it is a push, abort it: `deployinator abort --service {service}`"
        )
    };
    steps.extend(
        recovery.paused.iter().chain(&recovery.paused_system).map(|paused| resume(&paused.service)),
    );
    steps
}

pub(super) fn recovery_text(result: &RecoveryResult, paint: Paint) -> String {
    let ClusterRecoverResponse { lost_cluster, cluster, host, revision, voters, .. } =
        &result.recovery;
    let mut text = match cluster.is_empty() {
        false => format!(
            "cluster {lost_cluster} was rebuilt on {host} as {}, as of revision {revision}; every fence is raised\n",
            paint.strong(super::ids::without_long_uuid(cluster))
        ),
        true => {
            let mut text = format!("{host} would rebuild cluster {lost_cluster}\n");
            let mut table = Table::new(["voter", "address", "log"]);
            for voter in voters {
                let log_state = match voter.answers {
                    true => format!("up to revision {}", voter.revision),
                    false => paint.bad("unreachable"),
                };
                table.row([voter.host.clone(), voter.address.clone(), log_state]);
            }
            text.push_str(&table.text(paint));
            text.push('\n');
            let voter_lines = voters.len();
            for line in describe_data_loss(&result.recovery).into_iter().skip(voter_lines) {
                text.push_str(&format!("  {line}\n"));
            }
            text
        }
    };
    for line in next_steps(result) {
        text.push_str(&format!("  {} {line}\n", paint.faint("next:")));
    }
    text
}
