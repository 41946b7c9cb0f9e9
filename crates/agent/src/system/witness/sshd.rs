//! Reads the settings of this host's sshd that apply only after a key is accepted. A witness cannot
//! detect these.

use std::{collections::BTreeMap, net::SocketAddr, process::Stdio, time::Duration};

use api::v1;
use config::SshLogin;
use tokio::{process::Command, time::timeout};

const PROGRAMS: [&str; 3] = ["/run/current-system/sw/bin/sshd", "/usr/sbin/sshd", "sshd"];
const TIMEOUT: Duration = Duration::from_secs(2);

/// The logins that the configuration does not forbid, grouped by user. Fails if it forbids all.
pub(super) async fn permitted(
    logins: &[SshLogin],
    address: SocketAddr,
) -> Result<Vec<v1::SshLogin>, String> {
    let mut by_user = BTreeMap::<&str, Vec<_>>::new();
    for SshLogin { user, key } in logins {
        by_user
            .entry(user)
            .or_default()
            .push(v1::SshLogin { user: user.clone(), key: key.clone() });
    }
    let mut permitted = Vec::new();
    let mut problem = None;
    for (user, logins) in by_user {
        let settings = settings(user, address).await.unwrap_or_default();
        match lockout_setting(&settings, user, address.port()) {
            Some(setting) => {
                problem = Some(format!("sshd does not let {user} log in: it has {setting}"));
            }
            None => permitted.extend(logins),
        }
    }
    problem.filter(|_| permitted.is_empty()).map_or(Ok(permitted), Err)
}

/// The output of `sshd -T`, if it can be run.
async fn settings(user: &str, address: SocketAddr) -> Option<String> {
    let ip = address.ip();
    let port = address.port();
    let connection = format!("user={user},host={ip},addr={ip},laddr={ip},lport={port}");
    for program in PROGRAMS {
        let mut command = Command::new(program);
        command.args(["-T", "-C", &connection]).stdin(Stdio::null()).kill_on_drop(true);
        if let Ok(output) = timeout(TIMEOUT, command.output()).await.ok()? {
            return Some(String::from_utf8_lossy(&output.stdout).to_lowercase());
        }
    }
    None
}

/// The setting in the `sshd -T` output that locks `user` out, if any. Output that does not list
/// `port` describes a different sshd, and is ignored.
pub(super) fn lockout_setting(settings: &str, user: &str, port: u16) -> Option<&'static str> {
    let has = |setting: &str| settings.lines().any(|line| line.eq_ignore_ascii_case(setting));
    let suffix = format!(":{port}");
    settings.lines().find(|line| line.starts_with("listenaddress ") && line.ends_with(&suffix))?;
    let for_root = ["PermitRootLogin no", "PermitRootLogin forced-commands-only"];
    let for_all = ["PubkeyAuthentication no", "MaxSessions 0", "ForceCommand internal-sftp"];
    for_root.into_iter().filter(|_| user == "root").chain(for_all).find(|setting| has(setting))
}
