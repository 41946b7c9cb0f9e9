//! Asks `ssh-keygen` who made a signature, as Git does. It knows expiry, certificates and hardware keys.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use model::signature::{NAMESPACE, Statement};
use ports::{Fault, FaultKind};
use tokio::{io::AsyncWriteExt as _, process::Command, time::timeout};

use super::signers::{self, Aliases};

pub(super) const PROGRAM: &str = "ssh-keygen";
/// Longest time for one run of it.
const LIMIT: Duration = Duration::from_secs(10);

/// Who made a valid signature.
pub struct Signer {
    /// The principals on the key's first line, or in its certificate.
    pub(super) names: Vec<String>,
    /// The key's fingerprint, and all names and keys that the list connects with it.
    pub(super) aliases: Aliases,
}

/// Reads the list of signers, unless it cannot be trusted.
pub(super) fn read_signers(signers: &Path) -> Result<String, Fault> {
    let read = || {
        if fs::metadata(signers)?.permissions().mode() & 0o002 != 0 {
            return Err(io::Error::other("every user may write to it: chmod o-w it"));
        }
        Ok(String::from_utf8_lossy(&fs::read(signers)?).into_owned())
    };
    read().map_err(|error| {
        Fault::new(FaultKind::Permanent, format!("read the signers in {}", signers.display()), error)
    })
}

/// Who has signed the statement, or why the signature does not count. The outer error: it could not be checked.
pub async fn verify(
    signers: &Path,
    dir: &Path,
    statement: &Statement,
    armored: &str,
) -> Result<Result<Signer, &'static str>, Fault> {
    // `ssh-keygen` fails in the same way for a missing file as for an unknown key.
    let list = read_signers(signers)?;
    let file = Scratch(dir.join(format!("{}.sig", uuid::Uuid::new_v4().simple())));
    fs::write(&file.0, armored)
        .map_err(|error| Fault::new(FaultKind::Transient, "write a signature down to check it", error))?;
    let command = |arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.arg("-Y").args(arguments).arg("-f").arg(signers).arg("-s").arg(&file.0);
        command
    };
    let Some(found) = run(command(&["find-principals"]), "").await? else {
        return Ok(Err("its key is not among the signers, or has expired"));
    };
    let names: Vec<String> = found.lines().filter(|name| !name.is_empty()).map(str::to_owned).collect();
    for name in &names {
        if let Some(said) =
            run(command(&["verify", "-n", NAMESPACE, "-I", name]), &statement.to_string()).await?
        {
            // Good "NAMESPACE" signature for NAME with TYPE key FINGERPRINT
            let fingerprint = said.split_whitespace().next_back().unwrap_or_default().to_owned();
            let own: Aliases = names.iter().cloned().chain([fingerprint]).collect();
            let listed =
                signers::people(signers::lines(&list)).into_iter().filter(|person| !person.is_disjoint(&own));
            let aliases = listed.flatten().chain(own.clone()).collect();
            return Ok(Ok(Signer { names, aliases }));
        }
    }
    Ok(Err("it is for something else, or its key is limited to other namespaces"))
}

/// What the program printed, if it said yes.
async fn run(mut command: Command, input: &str) -> Result<Option<String>, Fault> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let ran = async {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // It may say no before it has read anything.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = timeout(LIMIT, ran).await.unwrap_or_else(|late| Err(late.into()));
    let output = output.map_err(|error| {
        Fault::new(FaultKind::Permanent, format!("run {PROGRAM} to check a signature"), error)
    })?;
    Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// A file that is removed also when the check is cancelled.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
