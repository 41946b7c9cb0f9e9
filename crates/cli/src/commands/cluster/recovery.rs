//! `cluster backup` and `cluster recover`.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Read as _, Write as _},
    path::Path,
    time::{Duration, Instant},
};

use api::{
    Exit,
    v1::{ClusterRecoverRequest, ClusterRecoverResponse, ClusterShowResponse},
};
use model::HostId;

use crate::{
    args::{Backup, Recover},
    commands::{Context, shared::confirm::Override, stale_exit_code},
    failure::Failure,
    render::{self, BackupResult, RecoveryResult},
};

/// How long to wait for the rebuilt cluster to respond.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn backup(context: &mut Context, args: Backup) -> Result<u8, Failure> {
    let to = args.to.filter(|path| path != Path::new("-"));
    if to.is_none() && context.json {
        let text = "back up the cluster: the backup and JSON cannot both go to standard output";
        return Err(Failure::usage(text, "add --to FILE, or omit --output json"));
    }
    if to.is_none() && io::stdout().is_terminal() {
        let text = "back up the cluster: refusing to write the backup to a terminal";
        return Err(Failure::usage(text, "add --to FILE, or redirect standard output"));
    }
    let (metadata, file) = context.client.backup().await?;
    if String::from_utf8_lossy(&file).contains("?redacted") {
        render::warn(
            "the backup omits the tokens in release addresses: after a recovery, new hosts need \
             store.headers to fetch those releases",
        );
    }
    let exit = stale_exit_code(metadata.stale);
    match to {
        Some(path) => {
            keep_other_cluster(&path, &file).and_then(|()| write(&path, &file)).map_err(
                |error| {
                    Failure::new(
                        Exit::Usage,
                        format!("write the backup {}: {error}", path.display()),
                        None,
                    )
                },
            )?;
            crate::commands::shared::privacy::warn_unless_private(&path, &path);
            context.printer.backup(&BackupResult { metadata, path });
        }
        None => {
            // A broken pipe is an error here, because the reader has a truncated backup.
            let mut stdout = io::stdout().lock();
            stdout.write_all(&file).and_then(|()| stdout.flush()).map_err(|error| {
                Failure::new(
                    Exit::Usage,
                    format!("write the backup to standard output: {error}"),
                    None,
                )
            })?;
            eprintln!("{}", render::format_for_stderr(&render::describe_backup(&metadata)));
        }
    }
    Ok(exit)
}

/// After a total loss, a scheduled backup of the new, empty cluster would replace the one that the
/// recovery needs.
fn keep_other_cluster(path: &Path, new: &[u8]) -> io::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    let cluster = fs::read(path).map_or(Some("unreadable".to_owned()), |old| cluster_of(&old));
    let Some(cluster) = cluster.filter(|it| Some(it) != cluster_of(new).as_ref()) else {
        return Ok(());
    };

    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{}", cluster.replace('/', "-")));
    let kept = path.with_file_name(name).with_added_extension(path.extension().unwrap_or_default());
    fs::rename(path, &kept)?;
    render::warn(&format!(
        "{} had a backup of another cluster, which is kept as {}",
        path.display(),
        kept.display()
    ));
    Ok(())
}

fn cluster_of(backup: &[u8]) -> Option<String> {
    let header = backup.split(|byte| *byte == b'\n').next()?;
    let header: serde_json::Value = serde_json::from_slice(header).ok()?;
    Some(header["cluster"].as_str()?.to_owned())
}

/// Writes the file atomically. Only the owner may read it, because it lists every host.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    atomicfile::replace(path, content, atomicfile::PRIVATE)
}

pub(super) async fn recover(context: &mut Context, args: Recover) -> Result<u8, Failure> {
    let Recover { lost, from, adopt, dry_run, confirmation } = args;
    let backup = from.as_deref().map(read).transpose()?;
    let request = |dry_run| ClusterRecoverRequest {
        lost: lost.iter().map(ToString::to_string).collect(),
        by: Some(confirmation.operator().into()),
        dry_run,
        adopt,
        ..ClusterRecoverRequest::default()
    };
    let preview = context.client.recover(request(true), backup.as_deref()).await?;
    if dry_run {
        context.printer.recovery(&RecoveryResult { recovery: preview, responding: false });
        return Ok(0);
    }
    let names: Vec<&str> = lost.iter().map(HostId::as_str).collect();
    let names = names.join(", ");
    let (lost, assumption) = if preview.chooses_log() {
        (format!("the log of {names}"), format!("you trust {} and its log", preview.host))
    } else {
        (names.clone(), format!("you cannot bring back {names}"))
    };
    Override {
        action: format!("rebuild cluster {} without {lost}", preview.lost_cluster),
        current_state: render::describe_data_loss(&preview),
        assumption,
        risk: risk(&preview, &names),
    }
    .confirm(confirmation.yes)?;
    let recovery = context.client.recover(request(false), backup.as_deref()).await?;
    let is_ready = wait_until_ready(context, &recovery).await;
    context.printer.recovery(&RecoveryResult { recovery, responding: is_ready });
    Ok(if is_ready { 0 } else { Exit::GaveUp.code() })
}

fn risk(preview: &ClusterRecoverResponse, names: &str) -> String {
    if preview.chooses_log() {
        return "all hosts move to the releases in that log, and a migration may run twice".into();
    }

    let data_loss = if !preview.replaces.is_empty() {
        "changes since the backup are lost, except for adopted releases and secrets, and a migration may run twice"
    } else if preview.taken_at_ms.is_some() {
        "hosts that run a release newer than the backup are rolled back, changes since the backup may be \
         lost, and a migration may run twice"
    } else {
        "the latest acknowledged changes may be lost, and a migration may run twice"
    };
    format!(
        "{data_loss}. If a majority of the old cluster is still running, it acts on its own until it reaches \
         the new one, then discards its changes: power off {names} first, or stop the agents there"
    )
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let read_error = |why: String| {
        Failure::new(Exit::Usage, format!("read the backup {}: {why}", path.display()), None)
    };
    let limit = u64::try_from(api::BACKUP_LIMIT_BYTES).unwrap_or(u64::MAX);
    let mut file = Vec::new();
    let opened = File::open(path).and_then(|opened| opened.take(limit + 1).read_to_end(&mut file));
    opened.map_err(|error| read_error(error.to_string()))?;
    if limit < file.len() as u64 {
        return Err(read_error(format!("it is larger than {limit} bytes, the limit for a backup")));
    }
    Ok(file)
}

/// Waits until an agent reports the new cluster with a quorum. Returns `false` on timeout.
async fn wait_until_ready(context: &Context, recovery: &ClusterRecoverResponse) -> bool {
    let deadline = Instant::now() + READY_TIMEOUT;
    let is_new =
        |cluster: &ClusterShowResponse| cluster.cluster == recovery.cluster && !cluster.stale;
    while Instant::now() < deadline {
        if context.client.cluster().await.is_ok_and(|cluster| is_new(&cluster)) {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_of_another_cluster_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fleet.backup");
        let backup = |cluster, state| format!("{{\"cluster\":\"{cluster}\"}}\n{state}");
        for file in [backup("c1", "old"), backup("c1", "last"), backup("c2", "empty")] {
            keep_other_cluster(&path, file.as_bytes()).unwrap();
            write(&path, file.as_bytes()).unwrap();
        }
        let kept = fs::read_to_string(dir.path().join("fleet-c1.backup")).unwrap();
        assert_eq!(kept, backup("c1", "last"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn backup_replaces_file_with_private_mode() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fleet.backup");
        write(&path, b"one").unwrap();
        write(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file should remain");
        assert!(write(&dir.path().join("none/fleet.backup"), b"x").is_err());
    }
}
