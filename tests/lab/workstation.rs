//! A user's machine with an SSH key, and hosts that have only systemd and sshd.

use std::{
    env, fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use demo::{failure::panics, programs::Programs};
use tests::LastCommand;
use tokio::{net::TcpStream, process::Command, time::timeout};

use crate::{
    fleet::log_tails,
    https::{ACME, ROOT_CERTIFICATE},
    machine::{Machine, MachineOptions},
    net::{self, Net},
};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
const SNAPSHOT: &str = "find /usr/local/bin /etc/deployinator /etc/systemd/system -mindepth 1 -printf '%p %i %T@\\n'; \
                        cat /etc/passwd; systemctl show -p MainPID deployinatord";

/// Runs in the host's disk folder. `lab-ann` has passwordless sudo, and `lab-bob` has none.
/// A host's root may have Caddy and runc, and Docker's engine, which depends on runc.
const PREPARE_HOST: &str = r#"
dpkg --purge --force-depends caddy containerd docker.io runc 2> /dev/null
useradd --password '*' --home-dir / lab-ann
useradd --password '*' --home-dir / lab-bob
usermod --password '*' root
echo 'lab-ann ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/lab
echo "127.0.1.1 $(hostname)" >> /etc/hosts
install -m 644 ../home/id.pub /etc/ssh/lab_keys
mount -t tmpfs tmpfs ../home
mkdir -p /run/sshd
cat > sshd_config <<END
HostKey $PWD/host_key
AuthorizedKeysFile /etc/ssh/lab_keys
AuthenticationMethods publickey
StrictModes no
END
"#;

/// Adds the lab's SSH configuration and CA to commands from the documentation.
const WRAPPER: &str = r#"deployinator() {
    case $* in
        setup*--domain*) "$CLI" "$@" --ssh-config ~/ssh_config ${ACME% *} ~/pebble.crt ;;
        setup* | "hosts uninstall"*) "$CLI" "$@" --ssh-config ~/ssh_config ;;
        *) "$CLI" "$@" ;;
    esac
}
"#;

pub(crate) struct Workstation {
    pub(crate) hosts: Vec<Machine>,
    pub(crate) net: Net,
    /// The user's home directory, which no host can see.
    pub(crate) home: PathBuf,
    pub(crate) last_command: LastCommand,
    programs: Programs,
    dir: tempfile::TempDir,
}

impl Workstation {
    /// Creates the user's key, and the SSH aliases `h1` to `h9`.
    pub(crate) fn new() -> Result<Self> {
        let net = Net::new()?;
        let dir = tempfile::Builder::new().prefix("deployinator-lab-").tempdir()?;
        let home = dir.path().join("home");
        fs::create_dir(&home)?;
        generate_key(&home.join("id"))?;
        let mut config = format!(
            "IdentityFile {0}/id\nIdentitiesOnly yes\nUserKnownHostsFile {0}/known_hosts\nGlobalKnownHostsFile none\n",
            home.display()
        );
        config.extend(
            (1..=9).map(|n| format!("Host h{n}\nHostName {}\nUser lab-ann\n", net::address(n))),
        );
        fs::write(home.join("ssh_config"), config)?;
        let last_command = LastCommand::default();
        Ok(Self { hosts: Vec::new(), net, home, last_command, programs: Programs::find()?, dir })
    }

    /// Boots the next host, and returns its index. Its sshd is started through the command
    /// `wrapper`.
    pub(crate) async fn boot(&mut self, wrapper: &str) -> Result<usize> {
        self.boot_from(None, wrapper).await
    }

    /// Boots the next host from a typical cloud image: minimal Debian 13 or testing, with ufw, and
    /// with SSH by IPv6.
    pub(crate) async fn boot_cloud_host(&mut self) -> Result<()> {
        let root = env::var("LAB_CLOUD_IMAGE")
            .context("LAB_CLOUD_IMAGE is not set: run this with `cargo lab`")?;
        let release = fs::read_to_string(Path::new(&root).join("usr/lib/os-release"))?;
        let index = self.boot_from(Some(root.into()), "env").await?;
        let booted = self.shell(index, "cat /etc/os-release")?;
        ensure!(booted == release, "the host has booted another system:\n{booted}");
        let host = &self.hosts[index];
        let ipv6 = net::add_ipv6_address(host.number)?;
        self.shell(index, "ufw limit 22/tcp; ufw --force enable")?;
        self.trust(index)?;
        let config = fs::read_to_string(self.home.join("ssh_config"))?;
        let ipv4 = host.address;
        let config = config.replace(
            &format!("HostName {ipv4}\n"),
            &format!("HostName {ipv6}\nHostKeyAlias {ipv4}\n"),
        );
        Ok(fs::write(self.home.join("ssh_config"), config)?)
    }

    /// Like [`Self::boot`], with another root file system than this machine's.
    pub(crate) async fn boot_from(
        &mut self,
        root: Option<PathBuf>,
        wrapper: &str,
    ) -> Result<usize> {
        let index = self.hosts.len();
        let options = MachineOptions {
            systemd: Some(self.programs.clone()),
            bare: true,
            root,
            ..MachineOptions::default()
        };
        let mut host = Machine::new(&self.net, u8::try_from(index + 1)?, self.dir.path(), options)?;
        generate_key(&host.disk.join("host_key"))?;
        host.power_on()?;
        let disk = host.disk.display().to_string();
        let address = host.address;
        self.hosts.push(host);
        let sshd = format!(
            "systemd-run --unit lab-sshd {wrapper} /usr/sbin/sshd -D -e -f '{disk}/sshd_config'"
        );
        self.shell(index, &format!("cd '{disk}'{PREPARE_HOST}{sshd}"))?;
        tests::poll_until("sshd listens", async || TcpStream::connect((address, 22)).await.ok())
            .await?;
        Ok(index)
    }

    /// Adds a host's key to the user's known hosts.
    pub(crate) fn trust(&self, index: usize) -> Result<()> {
        let host = &self.hosts[index];
        let key = fs::read_to_string(host.disk.join("host_key.pub"))?;
        let mut known_hosts =
            fs::File::options().create(true).append(true).open(self.home.join("known_hosts"))?;
        Ok(write!(known_hosts, "{} {key}", host.address)?)
    }

    /// Runs a script as root on a host, and returns its output.
    pub(crate) fn shell(&self, index: usize, script: &str) -> Result<String> {
        let mut command = self.hosts[index].command(Path::new("sh"))?;
        let output = command
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin")
            .args(["-ec", script])
            .output()?;
        ensure!(output.status.success(), "h{}: {script}: {output:?}", index + 1);
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The lab's folder, which all hosts can read.
    pub(crate) fn shared_dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn cli_program(&self) -> &Path {
        &self.programs.cli
    }

    /// Runs the CLI, checks its exit code, and returns all of its output.
    pub(crate) async fn cli(&self, arguments: &str, code: i32) -> Result<String> {
        self.run(&self.programs.cli, "ann", arguments, code).await
    }

    /// Like [`Self::cli`], for a user on another machine.
    pub(crate) async fn cli_as(&self, user: &str, arguments: &str, code: i32) -> Result<String> {
        self.run(&self.programs.cli, user, arguments, code).await
    }

    /// Runs a CLI. Users other than ann have a home of their own, under hers.
    pub(crate) async fn run(
        &self,
        cli: &Path,
        user: &str,
        arguments: &str,
        code: i32,
    ) -> Result<String> {
        let started = Instant::now();
        let (actual, text) = self.run_unchecked(cli, user, arguments).await?;
        println!("{user}$ deployinator {arguments}    # {} s\n{text}", started.elapsed().as_secs());
        ensure!(actual == code, "{arguments}: exit code {actual} instead of {code}");
        Ok(text)
    }

    /// Like [`Self::run`], but prints nothing, and returns the exit code too.
    pub(crate) async fn run_unchecked(
        &self,
        cli: &Path,
        user: &str,
        arguments: &str,
    ) -> Result<(i32, String)> {
        let home = if user == "ann" { self.home.clone() } else { self.home.join(user) };
        let mut command = Command::new(cli);
        command
            .args(arguments.split(' '))
            .current_dir(&self.home)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command.env_clear().env("PATH", "/usr/bin").env("HOME", home).env("USER", user);
        let output =
            timeout(COMMAND_TIMEOUT, command.output()).await.context(arguments.to_owned())??;
        let code = output.status.code().with_context(|| format!("{arguments}: {output:?}"))?;
        self.last_command.record(arguments, code);
        Ok((code, String::from_utf8([output.stdout, output.stderr].concat())?))
    }

    /// Runs a command that uses SSH. OpenSSH ignores `HOME`, so it needs the path of its
    /// configuration.
    pub(crate) async fn cli_over_ssh(&self, arguments: &str, code: i32) -> Result<String> {
        self.cli(&format!("{arguments} --ssh-config ssh_config"), code).await
    }

    pub(crate) async fn setup(&self, arguments: &str, code: i32) -> Result<String> {
        self.cli_over_ssh(&format!("setup {arguments}"), code).await
    }

    /// Runs commands from the documentation, in the folder `shop` once that exists, and checks
    /// their exit code.
    pub(crate) async fn run_script(&self, commands: &str, code: i32) -> Result<String> {
        let project = self.home.join("shop");
        let mut shell = Command::new(if commands.contains("pipefail") { "bash" } else { "sh" });
        shell.args(["-ec", &format!("exec 2>&1\n{WRAPPER}{commands}")]);
        shell.current_dir(if project.exists() { &project } else { &self.home });
        shell.env_clear().env("HOME", &self.home).env("USER", "ann").env("CLI", self.cli_program());
        shell.env("ACME", ACME).env("CURL_CA_BUNDLE", self.home.join(ROOT_CERTIFICATE));
        shell.env("PATH", format!("{}:/usr/sbin:/usr/bin", self.home.display()));
        let output = shell.stdin(Stdio::null()).kill_on_drop(true).output().await?;
        let text = String::from_utf8(output.stdout)?;
        println!("$ {commands}{text}");
        ensure!(
            output.status.code() == Some(code),
            "{commands}: {} instead of {code}",
            output.status
        );
        Ok(text)
    }

    /// Lists, for each host, everything that a command over SSH could change.
    pub(crate) fn snapshot(&self) -> Result<Vec<String>> {
        (0..self.hosts.len()).map(|host| self.shell(host, SNAPSHOT)).collect()
    }
}

/// Boots the hosts, and runs the scenario. Fails if an agent has panicked.
pub(crate) async fn run_scenario(
    hosts: usize,
    scenario: impl AsyncFnOnce(&mut Workstation) -> Result<()>,
) -> Result<()> {
    let mut user = Workstation::new()?;
    for _ in 0..hosts {
        let host = user.boot("env").await?;
        user.trust(host)?;
    }
    let outcome = scenario(&mut user).await;
    if outcome.is_err() {
        eprintln!("{}", log_tails(&user.hosts));
    }
    let panics: Vec<_> =
        user.hosts.iter().flat_map(|it| panics(&it.log(), &it.disk.join("state"))).collect();
    ensure!(panics.is_empty(), "{}", panics.join("\n"));
    outcome
}

fn generate_key(file: &Path) -> Result<()> {
    net::run(&["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", &file.display().to_string()])
        .map(drop)
}
