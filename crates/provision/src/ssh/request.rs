//! The requests that `scripts/host.sh` carries out on a host.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use model::ServiceName;

use crate::{options::Domain, record::files::HOST_FILE};

/// One step on a host. The steps of a connection run in order, until one fails.
///
/// A `socket` is that of the agent. With one, a restart waits until the agent is back in its
/// cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request<'a> {
    Inspect,
    /// Reports the JSON of `cluster show`, if the agent answers.
    ShowCluster {
        socket: String,
    },
    /// Reports the identity, cluster, bans and free space of this state directory's agent.
    InspectState(String),
    /// Runs `reset-cluster`, which leaves an intact log alone.
    ResetDamagedLog(String),
    /// Does the same to an intact log. The agent must be stopped.
    SetLogAside(String),
    /// Reports the path if it is a regular file.
    FindFile(&'a str),
    /// Likewise, if Caddy's account may read the file.
    FindCaddyFile(&'a str),
    /// Reports a file's `content`, if it exists.
    Read(String),
    /// Reports the `free` KiB for a state directory that may not exist, and whether it has `data`.
    InspectDisk(String),
    /// Replaces a file atomically.
    Write {
        path: String,
        mode: u32,
        content: &'a [u8],
    },
    /// Creates a folder with this mode, unless it exists.
    MakeFolder(String, u32),
    Remove(String),
    /// Leaves this command's mark on the host.
    Claim(&'a str),
    /// Fails if the host has another mark.
    ExpectClaim(&'a str),
    /// Records on the host that an action is due. If this run is interrupted, the next run performs
    /// it.
    Schedule(Action),
    /// Lets the agent check its configuration.
    Check,
    /// Starts a draft: a temporary configuration, which `Draft` fills and `CheckDraft` validates.
    BeginDraft,
    Draft {
        name: &'a str,
        content: &'a [u8],
    },
    CheckDraft,
    NewKey {
        folder: &'a str,
    },
    InstallKey {
        folder: &'a str,
    },
    /// Reloads or restarts the agent, if that is due.
    Refresh {
        socket: Option<String>,
    },
    /// Enables and starts the agent.
    Activate,
    /// Makes systemd read the unit files again, and starts the drain unit. Restarts nothing.
    ReloadUnits,
    InspectPrograms,
    /// Copies a program to the temporary folder.
    Stage {
        name: &'a str,
        content: &'a [u8],
    },
    TryPrograms,
    /// Lets the staged agent check the configuration.
    CheckStaged,
    InstallPrograms,
    DiscardPrograms,
    Upgrade {
        socket: Option<String>,
    },
    AddAccount(&'a str),
    /// Deletes an account that `AddAccount` has created, with its home.
    RemoveAccount(&'a str),
    StopAgent,
    Uninstall {
        deletes_data: bool,
    },
    /// Reports the packages that no source of the host has.
    FindPackages(&'a [&'a str]),
    RefreshPackages,
    InstallPackages(&'a [&'a str]),
    /// Closes the folder of the sites to all but root and Caddy's group, or reports `unprotected`.
    ProtectSites,
    ImportSites,
    RemoveImport,
    ReloadCaddy {
        starts: bool,
    },
    /// Only after [`Self::CheckCaddy`], because a Caddy with bad files does not start again.
    RestartCaddy,
    /// Creates the folders of the sites' logs, and lets Caddy check its files.
    CheckCaddy,
    /// Ends the state "reloading", in which a rejected reload leaves Caddy's unit.
    EndCaddyReload,
    /// Records that Caddy has loaded the current site files, and deletes the access logs that those
    /// no longer name.
    CaddyReloaded,
    ReadAccessLog {
        service: &'a ServiceName,
        min_status: u16,
        count: u16,
    },
    UninstallCaddy,
    /// Waits for the domain's certificate. Ignores Caddy's log entries before `since`, a time on
    /// the host's clock.
    AwaitCertificate {
        since: u64,
        timeout: Duration,
        domain: &'a Domain,
    },
    AwaitService {
        domain: &'a Domain,
        has_hold: bool,
    },
    /// Waits until a check responder answers.
    AwaitResponder(SocketAddr),
    /// Reports the addresses that refuse a connection, and those that cannot be reached.
    Connect(&'a [SocketAddr]),
    Listen(&'a [SocketAddr]),
    StopListening(&'a [SocketAddr]),
    /// The arguments of `ufw allow`.
    AllowInUfw(String),
}

/// A reload or restart that a change of files makes necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    ReloadAgent,
    RestartAgent,
    ReloadCaddy,
}

impl<'a> Request<'a> {
    /// Writes a file that only root can read.
    pub(crate) fn private(path: String, text: &'a str) -> Self {
        Self::Write { path, mode: atomicfile::PRIVATE, content: text.as_bytes() }
    }

    pub(crate) fn public(path: &str, text: &'a str) -> Self {
        Self::Write { path: path.into(), mode: atomicfile::PUBLIC, content: text.as_bytes() }
    }

    /// The requests that change the files of `folder` from `from` to `to`. Both map a file's name
    /// to its text.
    pub(crate) fn replace_files(
        folder: &str,
        mode: u32,
        from: &BTreeMap<String, String>,
        to: &'a BTreeMap<String, String>,
    ) -> Vec<Self> {
        let mut written: Vec<_> =
            to.iter().filter(|(name, text)| from.get(*name) != Some(text)).collect();
        // Write `HOST_FILE` last, because a host counts as new until it has that file.
        written.sort_by_key(|(name, _)| *name == HOST_FILE);
        let path = |name: &String| format!("{folder}/{name}");
        let writes = written.into_iter().map(|(name, text)| Self::Write {
            path: path(name),
            mode,
            content: text.as_bytes(),
        });
        let removed = from.keys().filter(|name| !to.contains_key(*name));
        writes.chain(removed.map(|name| Self::Remove(path(name)))).collect()
    }

    /// The text that the script reads, and the bytes that follow it.
    pub(crate) fn encode(&self) -> (String, &'a [u8]) {
        let (mode, content) = match self {
            Self::Write { mode, content, .. } => (*mode, *content),
            Self::Draft { content, .. } => (atomicfile::PRIVATE, *content),
            Self::Stage { content, .. } => (0o755, *content),
            _ => return (self.line(), &[]),
        };
        (format!("{}{mode:o} {}\n", self.line(), content.len()), content)
    }

    fn line(&self) -> String {
        let flag = |is_set: bool, word| if is_set { word } else { "" };
        let encode_all = |addresses: &[SocketAddr]| {
            addresses.iter().map(encode_address).collect::<Vec<_>>().join(" ")
        };
        match self {
            Self::Inspect => line("inspect", ""),
            Self::Claim(mark) => line("claim", mark),
            Self::ExpectClaim(mark) => line("expect-claim", mark),
            Self::ShowCluster { socket } => line("show-cluster", socket),
            Self::InspectState(folder) => line("inspect-state", folder),
            Self::ResetDamagedLog(folder) => line("reset-damaged-log", folder),
            Self::SetLogAside(folder) => line("set-log-aside", folder),
            Self::Read(path) => line("read", path),
            Self::InspectDisk(path) => line("inspect-disk", path),
            Self::FindFile(path) => line("find-file", path),
            Self::FindCaddyFile(path) => line("find-caddy-file", path),
            Self::Write { path, .. } => line("write", path),
            Self::MakeFolder(path, mode) => line("make-folder", &format!("{mode:o} {path}")),
            Self::Remove(path) => line("remove", path),
            Self::Schedule(Action::ReloadAgent) => line("schedule", "reload"),
            Self::Schedule(Action::RestartAgent) => line("schedule", "restart"),
            Self::Schedule(Action::ReloadCaddy) => line("schedule", "caddy"),
            Self::Check => line("check", ""),
            Self::BeginDraft => line("begin-draft", ""),
            Self::Draft { name, .. } => line("draft", name),
            Self::CheckDraft => line("check-draft", ""),
            Self::NewKey { folder } => line("new-key", folder),
            Self::InstallKey { folder } => line("install-key", folder),
            Self::Refresh { socket } => line("refresh", socket.as_deref().unwrap_or_default()),
            Self::ReloadUnits => line("reload-units", ""),
            Self::Activate => line("activate", ""),
            Self::InspectPrograms => line("inspect-programs", ""),
            Self::Stage { name, .. } => line("stage", name),
            Self::TryPrograms => line("try-programs", ""),
            Self::CheckStaged => line("check-staged", ""),
            Self::InstallPrograms => line("install-programs", ""),
            Self::DiscardPrograms => line("discard-programs", ""),
            Self::Upgrade { socket } => line("upgrade", socket.as_deref().unwrap_or_default()),
            Self::AddAccount(name) => line("add-account", name),
            Self::RemoveAccount(name) => line("remove-account", name),
            Self::StopAgent => line("stop-agent", ""),
            Self::Uninstall { deletes_data } => line("uninstall", flag(*deletes_data, "data")),
            Self::FindPackages(names) => line("find-packages", &names.join(" ")),
            Self::RefreshPackages => line("refresh-packages", ""),
            Self::InstallPackages(names) => line("install-packages", &names.join(" ")),
            Self::ProtectSites => line("protect-sites", ""),
            Self::ImportSites => line("import-sites", ""),
            Self::RemoveImport => line("remove-import", ""),
            Self::ReloadCaddy { starts } => line("reload-caddy", flag(*starts, "start")),
            Self::RestartCaddy => line("restart-caddy", ""),
            Self::CheckCaddy => line("check-caddy", ""),
            Self::EndCaddyReload => line("end-caddy-reload", ""),
            Self::ReadAccessLog { service, min_status, count } => {
                line("read-access-log", &format!("{service} {min_status} {count}"))
            }
            Self::CaddyReloaded => line("caddy-reloaded", ""),
            Self::UninstallCaddy => line("uninstall-caddy", ""),
            Self::AwaitCertificate { since, timeout, domain } => {
                line("await-certificate", &format!("{since} {} {domain}", timeout.as_secs()))
            }
            Self::AwaitService { domain, has_hold } => {
                line("await-service", &format!("{domain} {has_hold}"))
            }
            Self::AwaitResponder(address) => {
                line("reach", &format!("{} {}", address.ip(), address.port()))
            }
            Self::Connect(addresses) => line("connect", &encode_all(addresses)),
            Self::Listen(addresses) => line("listen", &encode_all(addresses)),
            Self::StopListening(addresses) => line("stop-listening", &encode_all(addresses)),
            Self::AllowInUfw(rule) => line("allow-in-ufw", rule),
        }
    }
}

fn line(name: &str, argument: &str) -> String {
    // A line break would start another request.
    format!("{name} {}\n", argument.replace('\n', " "))
}

/// An address as the script reads and reports it: without brackets, which the shell would take for
/// a pattern.
pub(crate) fn encode_address(address: &SocketAddr) -> String {
    format!("{}/{}", address.ip(), address.port())
}
