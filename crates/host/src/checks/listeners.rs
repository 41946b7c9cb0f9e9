//! Finds the listeners on a service's ports in `/proc`.

use std::{collections::BTreeSet, fmt, fs, io, iter, net::SocketAddr, path::Path};

use model::ServiceName;
use supervisor::table_address as address;
use tokio::net::TcpSocket;

use super::capacity::read_proc_field;

/// A socket that accepts connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listener {
    pub(crate) address: SocketAddr,
    /// The socket's inode, which identifies the listener.
    pub(crate) socket: u64,
    /// `None` if this process is not allowed to see the owner.
    pub(crate) owner: Option<Owner>,
    /// Whether root created the socket.
    by_root: bool,
}

/// A process that has the socket open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) pid: u32,
    pub(super) name: String,
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Some(Owner { pid, name }) => write!(f, "{name} (pid {pid})"),
            None => f.write_str("another program"),
        }
    }
}

impl Listener {
    /// The owner's name; empty if it is unknown.
    pub(crate) fn program(&self) -> &str {
        self.owner.as_ref().map_or("", |owner| &owner.name)
    }

    /// The service that the owner belongs to, from its environment. Also searches the owner's
    /// ancestors, because nginx and php-fpm overwrite their environment.
    pub(super) fn service(&self) -> Option<ServiceName> {
        let mut ancestors = iter::successors(Some(self.owner.as_ref()?.pid), |pid| parent(*pid));
        ancestors.find_map(|pid| process_variable(pid, "DEPLOYINATOR_SERVICE"))?.parse().ok()
    }

    /// Whether this socket may be held for the service, to be passed to it when it starts. With
    /// `socket = "held"`, the holder is a keeper whose directory is below `keepers`; otherwise
    /// it is systemd. Only root can see the sockets of those processes, so a socket with an
    /// unknown owner counts if root created it.
    pub(crate) fn is_passed_to_service(&self, keepers: Option<&Path>) -> bool {
        match (&self.owner, keepers) {
            (None, _) => self.by_root,
            (Some(owner), None) => owner.pid == 1,
            (Some(owner), Some(keepers)) => {
                let line =
                    fs::read_to_string(format!("/proc/{}/cmdline", owner.pid)).unwrap_or_default();
                let dir = line.trim_end_matches('\0').split_once("\0keeper\0--dir\0");
                dir.is_some_and(|(_, dir)| Path::new(dir).starts_with(keepers))
            }
        }
    }
}

/// The listeners that block one of these addresses, including wildcard listeners. Does not look up
/// their owners.
pub(crate) fn listeners_at(addresses: &[SocketAddr]) -> Vec<Listener> {
    if addresses.is_empty() {
        // Skip the read: the kernel may scan its whole connection table, which takes 30 ms on a
        // host with 24 GiB.
        return Vec::new();
    }
    let conflicts = |listener: &Listener| {
        addresses.iter().filter(|address| listener.address.port() == address.port()).any(
            |address| {
                let bound_ip = listener.address.ip();
                let wanted_ip = address.ip().to_canonical();
                // An IPv6 wildcard listener may cover IPv4 too. Only a test bind can tell.
                let is_same_kind = bound_ip.is_ipv4() == wanted_ip.is_ipv4();
                bound_ip == wanted_ip
                    || (bound_ip.is_unspecified()
                        && (is_same_kind || is_taken(SocketAddr::new(wanted_ip, address.port()))))
            },
        )
    };
    all_listeners().filter(conflicts).collect()
}

pub(super) fn all_listeners() -> impl Iterator<Item = Listener> {
    let tables = ["tcp", "tcp6"].map(|name| fs::File::open(format!("/proc/self/net/{name}")));
    tables.into_iter().flatten().flat_map(|table| listeners(io::BufReader::new(table)))
}

/// The inodes of the sockets that these processes have open.
pub(super) fn open_sockets(pids: impl IntoIterator<Item = u32>) -> BTreeSet<u64> {
    let folders = pids.into_iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    let inode = |file: fs::DirEntry| {
        fs::read_link(file.path())
            .ok()?
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse()
            .ok()
    };
    folders.flatten().flatten().filter_map(inode).collect()
}

pub(super) fn parent(pid: u32) -> Option<u32> {
    read_proc_field(Path::new(&format!("/proc/{pid}/status")), "PPid:")?.try_into().ok()
}

/// Such as "port 80" or "ports 80, 443".
pub(super) fn format_ports(ports: &BTreeSet<u16>) -> String {
    format!("{} {}", if ports.len() == 1 { "port" } else { "ports" }, model::secrets::list(ports))
}

/// Reads a variable from a process's initial environment.
pub(crate) fn process_variable(pid: u32, name: &str) -> Option<String> {
    let environ = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let entries =
        environ.split(|byte| *byte == 0).filter_map(|entry| std::str::from_utf8(entry).ok());
    entries
        .filter_map(|entry| entry.split_once('='))
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value.to_owned())
}

/// Whether binding the address fails because it is in use. The test socket never listens.
pub(super) fn is_taken(address: SocketAddr) -> bool {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound = socket.and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    });
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// The listeners in `/proc/net/tcp` or `tcp6`. Stops at the first connection: listeners come first,
/// and a busy host has megabytes of connections.
pub(super) fn listeners(table: impl io::BufRead) -> impl Iterator<Item = Listener> {
    table.lines().skip(1).map_while(|line| parse(&line.ok()?))
}

/// Parses one line of the table. Returns `None` unless the socket is listening.
fn parse(line: &str) -> Option<Listener> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    if *fields.get(3)? != "0A" {
        return None;
    }
    let socket = fields.get(9)?.parse().ok()?;
    let by_root = *fields.get(7)? == "0";
    Some(Listener { address: address(fields.get(1)?)?, socket, owner: None, by_root })
}

/// The uid that owns the local socket connected `from` one address `to` another.
pub fn owner_of(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    find_connection(from, to, |fields| fields.get(7)?.parse().ok())
}

/// How many retransmissions or probes in a row the remote end of a local socket has not
/// acknowledged.
pub fn unanswered_packets(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    find_connection(from, to, |fields| {
        let retransmissions = u32::from_str_radix(fields.get(6)?, 16).ok()?;
        Some(retransmissions.max(fields.get(8)?.parse().ok()?))
    })
}

/// Reads a value from the row of the local socket connected `from` one address `to` another.
fn find_connection(
    from: SocketAddr,
    to: SocketAddr,
    read: fn(&[&str]) -> Option<u32>,
) -> Option<u32> {
    let wanted = [from, to].map(|end| Some(SocketAddr::new(end.ip().to_canonical(), end.port())));
    let tables = ["tcp", "tcp6"]
        .into_iter()
        .filter_map(|name| fs::File::open(format!("/proc/self/net/{name}")).ok());
    tables
        .flat_map(|table| io::BufRead::lines(io::BufReader::new(table)).map_while(Result::ok))
        .find_map(|line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            // A socket that its process has closed has inode 0, and is listed as root's.
            let is_match = [address(fields.get(1)?), address(fields.get(2)?)] == wanted
                && *fields.get(9)? != "0";
            is_match.then(|| read(&fields))?
        })
}

/// Fills in the listener's owner, if this process is allowed to see it.
pub(crate) fn with_owner(mut listener: Listener) -> Listener {
    let wanted = format!("socket:[{}]", listener.socket);
    let has_socket = |pid: &u32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| {
            fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == wanted.as_str())
        })
    };
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<u32> =
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable();
    // Several processes can share a socket, such as systemd and the service that it activated.
    listener.owner = pids.into_iter().find(has_socket).map(|pid| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        Owner { pid, name: name.trim_end().to_owned() }
    });
    listener
}
