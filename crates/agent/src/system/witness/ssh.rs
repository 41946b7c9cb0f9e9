//! Asks an sshd whether it would accept a public key. The protocol allows that without the private
//! key (RFC 4252, section 7).

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
    process::Stdio,
    time::Duration,
};

use api::v1::{CallBackRequest, SshLogin};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
    time::{Instant, sleep, timeout},
};

use super::one_line;
use crate::context::witnesses::pacing::Pacing;

const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// No further login is tried after this time.
const START_WITHIN: Duration = Duration::from_secs(5);
/// Hardened servers set `MaxAuthTries` to 3.
const KEYS_PER_CONNECTION: usize = 3;
const MAX_OUTPUT_BYTES: u64 = 256 << 10;

/// With `-F /dev/null`, these keep the witness's own keys, agent and known hosts out of the check.
const OPTIONS: [&str; 10] = [
    "BatchMode=yes",
    "CheckHostIP=no",
    "GlobalKnownHostsFile=/dev/null",
    "HostKeyAlias=host",
    "IdentitiesOnly=yes",
    "IdentityAgent=none",
    // Much cheaper than the post-quantum default, and nothing secret is sent.
    "KexAlgorithms=^curve25519-sha256",
    "PreferredAuthentications=publickey",
    "UpdateHostKeys=no",
    "UserKnownHostsFile=known_hosts",
];

enum Answer {
    /// Contains the server's host keys.
    Accepted(Vec<String>),
    Rejected,
    Failed(String),
}

/// Checks the host key, and that one of the logins is accepted. Returns the host keys.
pub(super) async fn check(
    pacing: &Pacing,
    host: IpAddr,
    request: &CallBackRequest,
) -> Result<Vec<String>, String> {
    if request.logins.is_empty() {
        return Ok(Vec::new());
    }
    let mut keys = request.logins.iter().map(|login| &login.key).chain(&request.host_keys);
    let port = u16::try_from(request.ssh_port)
        .ok()
        .filter(|_| keys.all(|key| !key.contains(char::is_control)));
    let address = SocketAddr::new(host, port.ok_or("the SSH port or a key is invalid")?);
    let by_user = request.logins.chunk_by(|one, other| one.user == other.user);
    let batches: Vec<_> = by_user.flat_map(|logins| logins.chunks(KEYS_PER_CONNECTION)).collect();
    let began = Instant::now();
    let first = pacing.rejections(host);
    for turn in 0..batches.len() {
        let pause = pacing.pause(host);
        if turn != 0 && began.elapsed() + pause > START_WITHIN {
            break;
        }
        sleep(pause).await;
        let logins = batches[(first + turn) % batches.len()];
        match timeout(CONNECTION_TIMEOUT, offer(pacing, address, logins, &request.host_keys)).await
        {
            Ok(Ok(Answer::Accepted(host_keys))) => return Ok(host_keys),
            Ok(Ok(Answer::Rejected)) => pacing.record_rejection(host),
            Ok(Ok(Answer::Failed(why))) => return Err(format!("SSH to {address} failed: {why}")),
            Ok(Err(error)) => {
                return Err(format!(
                    "cannot run ssh: {error}; every host needs the OpenSSH client"
                ));
            }
            Err(_) => return Err(format!("SSH to {address} failed: no answer in time")),
        }
    }
    Err(format!("sshd at {address} accepts no key of system.ssh"))
}

/// Offers the keys of one user over one connection.
async fn offer(
    pacing: &Pacing,
    address: SocketAddr,
    logins: &[SshLogin],
    host_keys: &[String],
) -> io::Result<Answer> {
    let dir = tempfile::Builder::new()
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir()?;
    let mut child = command(dir.path(), address, logins, host_keys)?.spawn()?;
    let output = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = BufReader::new(output.take(MAX_OUTPUT_BYTES)).split(b'\n');
    let mut has_offered = false;
    let mut last = String::new();
    while let Some(line) = lines.next_segment().await? {
        let line = one_line(&String::from_utf8_lossy(&line));
        if line.starts_with("debug1: Server accepts key") {
            let known = fs::read_to_string(dir.path().join("known_hosts"))?;
            let keys = known.lines().filter_map(|line| line.strip_prefix("host "));
            return Ok(Answer::Accepted(keys.map(str::to_owned).collect()));
        }
        if let Some((_, software)) = line.split_once("remote software version ") {
            pacing.record_connection(address.ip(), software);
        }
        has_offered |= line.starts_with("debug1: Authentications that can continue");
        if !line.starts_with("debug") {
            last = line;
        }
    }
    Ok(match last.as_str() {
        _ if has_offered => Answer::Rejected,
        "Host key verification failed." => Answer::Failed("the host key has changed".into()),
        _ => Answer::Failed(last),
    })
}

/// File names are relative, because `ssh` expands `%` and splits at spaces in them.
fn command(
    dir: &Path,
    address: SocketAddr,
    logins: &[SshLogin],
    host_keys: &[String],
) -> io::Result<Command> {
    let known: Vec<String> = host_keys.iter().map(|key| format!("host {key}\n")).collect();
    fs::write(dir.join("known_hosts"), known.concat())?;
    let mut command = Command::new("ssh");
    command
        .current_dir(dir)
        .args(["-v", "-N", "-F", "/dev/null"])
        .args(OPTIONS.map(|option| format!("-o{option}")));
    command.arg(format!(
        "-oStrictHostKeyChecking={}",
        if host_keys.is_empty() { "accept-new" } else { "yes" }
    ));
    for (index, login) in logins.iter().enumerate() {
        let file = format!("{index}.pub");
        fs::write(dir.join(&file), format!("{}\n", login.key))?;
        command.args(["-i", &file]);
    }
    command.args([
        "-l",
        &logins[0].user,
        "-p",
        &address.port().to_string(),
        &address.ip().to_string(),
    ]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}
