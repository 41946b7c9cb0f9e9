//! Verifies signatures with `ssh-keygen`, as Git does. It handles expiry, certificates and hardware
//! keys.

use std::{
    fs, io,
    os::unix::{fs::PermissionsExt as _, process::ExitStatusExt as _},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use model::signature::{NAMESPACE, Statement};
use ports::{Fault, FaultKind};
use tokio::{io::AsyncWriteExt as _, process::Command, time::timeout};

use super::signers::{self, Aliases};

pub(super) const PROGRAM: &str = "ssh-keygen";
/// Timeout for one run of `ssh-keygen`.
const TIMEOUT: Duration = Duration::from_secs(10);

/// `ssh-keygen` was killed by a signal. In OpenSSH 8.7 it crashes on valid signatures.
#[derive(Debug, thiserror::Error)]
#[error("it was killed by signal {0}; install OpenSSH 8.8 or later")]
pub(super) struct Crashed(pub(super) i32);

/// The author of a valid signature.
pub struct Signer {
    /// The principals on the line that accepts the key, or in its certificate.
    pub(super) names: Vec<String>,
    /// The key's fingerprint, and all names and keys that the list connects with it.
    pub(super) aliases: Aliases,
}

/// Reads the list of signers, unless it cannot be trusted.
pub(super) fn read_signers(signers: &Path) -> Result<String, Fault> {
    let read = || {
        if fs::metadata(signers)?.permissions().mode() & 0o002 != 0 {
            return Err(io::Error::other("it is world-writable: run chmod o-w on it"));
        }
        Ok(String::from_utf8_lossy(&fs::read(signers)?).into_owned())
    };
    read().map_err(|error| {
        Fault::new(
            FaultKind::Permanent,
            format!("read the signers in {}", signers.display()),
            error,
        )
    })
}

/// Returns the statement's signer, or why the signature does not count. The outer error means that
/// it could not be checked.
pub async fn verify(
    signers: &Path,
    dir: &Path,
    statement: &Statement,
    armored: &str,
) -> Result<Result<Signer, &'static str>, Fault> {
    // `ssh-keygen` fails in the same way for a missing file as for an unknown key.
    let list = read_signers(signers)?;
    let signature = TempFile::write(dir, "sig", armored)?;
    let first_names = principals(signers, &signature).await?;
    if first_names.is_empty() {
        return Ok(Err("its key is not among the signers, or has expired"));
    }
    let signer = |names: Vec<String>, fingerprint: String| {
        let own: Aliases = names.iter().chain(&first_names).cloned().chain([fingerprint]).collect();
        let listed = signers::people(signers::lines(&list))
            .into_iter()
            .filter(|person| !person.is_disjoint(&own));
        let aliases = listed.flatten().chain(own.clone()).collect();
        Signer { names, aliases }
    };
    if let Some(fingerprint) = verify_as(&first_names, signers, &signature, statement).await? {
        return Ok(Ok(signer(first_names.clone(), fingerprint)));
    }
    // `find-principals` stops at the key's first line, even if that line is for another namespace.
    for line in signers::repeats(&list, &first_names) {
        let line = TempFile::write(dir, "signers", &format!("{line}\n"))?;
        let names = principals(&line.0, &signature).await?;
        if let Some(fingerprint) = verify_as(&names, signers, &signature, statement).await? {
            return Ok(Ok(signer(names, fingerprint)));
        }
    }
    Ok(Err("it signs a different statement, or its key is limited to other namespaces"))
}

/// The names for the signature's key on the first line that has it and has not expired.
async fn principals(signers: &Path, signature: &TempFile) -> Result<Vec<String>, Fault> {
    let output =
        run(command(&["find-principals"], signers, signature), "").await?.unwrap_or_default();
    Ok(output.lines().filter(|name| !name.is_empty()).map(str::to_owned).collect())
}

/// Returns the key's fingerprint if the signature is valid for one of the names.
async fn verify_as(
    names: &[String],
    signers: &Path,
    signature: &TempFile,
    statement: &Statement,
) -> Result<Option<String>, Fault> {
    for name in names {
        let verify = command(&["verify", "-n", NAMESPACE, "-I", name], signers, signature);
        if let Some(output) = run(verify, &statement.to_string()).await? {
            // Good "NAMESPACE" signature for NAME with TYPE key FINGERPRINT
            let fingerprint = output.split_whitespace().rfind(|word| word.starts_with("SHA256:"));
            return Ok(Some(fingerprint.unwrap_or_default().to_owned()));
        }
    }
    Ok(None)
}

fn command(arguments: &[&str], signers: &Path, signature: &TempFile) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg("-Y").args(arguments).arg("-f").arg(signers).arg("-s").arg(&signature.0);
    command
}

/// Returns the program's output if it exited with 0.
async fn run(mut command: Command, input: &str) -> Result<Option<String>, Fault> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let execution = async {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // `ssh-keygen` may exit before it reads its input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = timeout(TIMEOUT, execution).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let attempted = format!("run {PROGRAM} to check a signature");
    let output = output.map_err(|error| Fault::new(FaultKind::Permanent, &attempted, error))?;
    if let Some(signal) = output.status.signal() {
        return Err(Fault::new(FaultKind::Permanent, attempted, Crashed(signal)));
    }
    Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// A temporary file that is removed even if the check is cancelled.
pub(super) struct TempFile(pub(super) PathBuf);

impl TempFile {
    fn write(dir: &Path, extension: &str, text: &str) -> Result<Self, Fault> {
        let file = Self(dir.join(format!("{}.{extension}", uuid::Uuid::new_v4().simple())));
        atomicfile::reserve::retry(&file.0, || fs::write(&file.0, text)).map_err(|error| {
            Fault::new(FaultKind::Transient, "write a temporary file to check a signature", error)
        })?;
        Ok(file)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
