//! The SSH check against a real sshd on loopback, and the rules around it.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    os::{fd::OwnedFd, unix::fs::chown},
    path::Path,
    process::Stdio,
    time::Duration,
};

use api::v1::{CallBackRequest, SshLogin};
use futures_util::FutureExt as _;
use tokio::{net::TcpListener, process::Command};

use super::{ssh, sshd};
use crate::context::witnesses::{challenges::Challenges, pacing::Pacing};

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NOBODY: u32 = 65534;

/// A command that runs as `nobody` if the test runs as root. As root, sshd would need the machine's
/// privilege separation directory.
fn unprivileged(program: &str, dir: &Path) -> Command {
    let mut command = Command::new(program);
    if rustix::process::geteuid().is_root() {
        chown(dir, Some(NOBODY), None).unwrap();
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir(dir).kill_on_drop(true);
    command
}

async fn new_key(dir: &Path, name: &str) -> String {
    let arguments = ["-q", "-t", "ed25519", "-N", "", "-C", "", "-f", name];
    assert!(unprivileged("ssh-keygen", dir).args(arguments).status().await.unwrap().success());
    fs::read_to_string(dir.join(format!("{name}.pub"))).unwrap().trim().to_owned()
}

/// Starts an sshd for each connection, as inetd would.
async fn serve(listener: TcpListener, dir: std::path::PathBuf) {
    let authorized = format!("-oAuthorizedKeysFile={}/listed.pub", dir.display());
    let mut servers = Vec::new();
    loop {
        let stream = OwnedFd::from(listener.accept().await.unwrap().0.into_std().unwrap());
        let mut sshd = unprivileged("/usr/sbin/sshd", &dir);
        sshd.args(["-i", "-e", "-f", "/dev/null", "-h", "host", "-oStrictModes=no", &authorized]);
        // Without PAM, sshd rejects accounts whose password is locked, such as `nobody`.
        sshd.arg("-oUsePAM=yes");
        sshd.stdin(stream.try_clone().unwrap()).stdout(stream).stderr(Stdio::null());
        servers.push(sshd.spawn().expect("failed to start sshd"));
    }
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn ssh_passes_only_with_a_listed_key_and_the_same_host_key() {
    if !Path::new("/usr/sbin/sshd").exists() {
        return eprintln!("skipped: it needs openssh-server");
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let host = new_key(dir, "host").await;
    let listed = new_key(dir, "listed").await;
    let other = new_key(dir, "other").await;
    let user = String::from_utf8(unprivileged("id", dir).arg("-un").output().await.unwrap().stdout)
        .unwrap();
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let ssh_port = listener.local_addr().unwrap().port().into();
    let server = tokio::spawn(serve(listener, dir.to_owned()));
    let check = async |keys: &[&str], host_keys: &[String]| {
        let logins = keys
            .iter()
            .map(|key| SshLogin { user: user.trim().into(), key: (*key).into() })
            .collect();
        let request =
            CallBackRequest { logins, ssh_port, host_keys: host_keys.into(), ..Default::default() };
        ssh::check(&Pacing::default(), LOOPBACK, &request).await
    };
    let known_keys = check(&[&listed], &[]).await.unwrap();
    assert_eq!(known_keys, [host]);
    assert_eq!(
        check(&[&other, &other, &other, &other, &listed], &known_keys).await.unwrap(),
        known_keys
    );
    let assert_fails = |result: Result<_, String>, expected| {
        assert!(result.as_ref().is_err_and(|it| it.contains(expected)), "{result:?}");
    };
    assert_fails(check(&[&other], &known_keys).await, "accepts no key");
    assert_fails(check(&[&listed], &[other]).await, "the host key has changed");
    assert_fails(check(&["two\nlines"], &known_keys).await, "is invalid");
    server.abort();
    let _ = server.await;
    assert_fails(check(&[&listed], &known_keys).await, "Connection");
}

#[test]
fn sshd_restriction_applies_per_user_and_port() {
    let settings = "port 22\nlistenaddress [::]:22\npermitrootlogin no\nmaxsessions 10\n";
    assert_eq!(sshd::lockout_setting(settings, "root", 22), Some("PermitRootLogin no"));
    assert_eq!(sshd::lockout_setting(settings, "ann", 22), None);
    assert_eq!(sshd::lockout_setting(settings, "root", 2222), None);
}

#[tokio::test(start_paused = true)]
async fn checks_are_paced_only_if_sshd_has_penalties() {
    for (software, expected) in [("OpenSSH_9.2p1 Debian", [0; 4]), ("OpenSSH_10.0", [0, 1, 5, 5])] {
        let pacing = Pacing::default();
        for pause in expected.map(Duration::from_secs) {
            pacing.record_connection(LOOPBACK, software);
            assert_eq!(pacing.pause(LOOPBACK), pause, "{software}");
            tokio::time::advance(pause).await;
        }
    }
}

#[tokio::test]
async fn stale_nonce_does_not_answer_challenge() {
    let challenges = Challenges::default();
    let earlier = challenges.open().nonce().to_owned();
    assert!(!challenges.is_open(&earlier) && challenges.next().now_or_never().is_none());
    let current = challenges.open();
    challenges.close(&earlier);
    assert!(current.answered().now_or_never().is_none());
    challenges.close(&challenges.next().await);
    assert!(current.answered().now_or_never().is_some());
}
