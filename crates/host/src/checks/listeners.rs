//! Who listens on a service's ports, as `/proc` tells.

use std::{
    fmt, fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
};

use tokio::net::TcpSocket;

/// A socket that accepts connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listener {
    /// Where.
    pub(crate) address: SocketAddr,
    /// The socket's number: another one is another listener.
    pub(crate) socket: u64,
    /// Whose it is; none where this process may not see it.
    pub(crate) owner: Option<Owner>,
    /// Whether root made it.
    by_root: bool,
}

/// A process that has a socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) pid: u32,
    name: String,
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
    /// Whether it is handed on to the service when that starts, or may be: by one of the `keepers` below this directory if they hold its
    /// sockets, otherwise by `systemd`. Only root sees what belongs to these.
    pub(crate) fn is_handed_on(&self, keepers: Option<&Path>) -> bool {
        match (&self.owner, keepers) {
            (None, _) => self.by_root,
            (Some(owner), None) => owner.pid == 1,
            (Some(owner), Some(keepers)) => {
                let line = fs::read_to_string(format!("/proc/{}/cmdline", owner.pid)).unwrap_or_default();
                let dir = line.trim_end_matches('\0').split_once("\0keeper\0--dir\0");
                dir.is_some_and(|(_, dir)| Path::new(dir).starts_with(keepers))
            }
        }
    }
}

/// Who keeps a service from listening at one of these addresses: there, or at all addresses of the host. Owners are not looked for.
pub(crate) fn of_ports(addresses: &[SocketAddr]) -> Vec<Listener> {
    if addresses.is_empty() {
        // The system may go through its whole table of connections for this: 30 ms on a host with 24 GiB.
        return Vec::new();
    }
    let tables = ["tcp", "tcp6"].map(|name| fs::File::open(format!("/proc/self/net/{name}")));
    let all = tables.into_iter().flatten().flat_map(|table| listeners(io::BufReader::new(table)));
    let in_the_way = |found: &Listener| {
        addresses.iter().filter(|address| found.address.port() == address.port()).any(|address| {
            let (here, there) = (found.address.ip(), address.ip().to_canonical());
            // Who listens at all addresses of IPv6 may have those of IPv4 as well: only the system knows.
            let is_same_kind = here.is_ipv4() == there.is_ipv4();
            here == there
                || here.is_unspecified() && (is_same_kind || is_taken(SocketAddr::new(there, address.port())))
        })
    };
    all.filter(in_the_way).collect()
}

/// Whether the system gives this address to nobody else. Nothing listens there meanwhile.
pub(super) fn is_taken(address: SocketAddr) -> bool {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound = socket.and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    });
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// The listeners of `/proc/net/tcp` or `tcp6`. They come before the connections, of which a busy host has megabytes.
pub(super) fn listeners(table: impl io::BufRead) -> impl Iterator<Item = Listener> {
    table.lines().skip(1).map_while(|line| parse(&line.ok()?))
}

/// One line of such a table, if that socket listens.
fn parse(line: &str) -> Option<Listener> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    if *fields.get(3)? != "0A" {
        return None;
    }
    let (socket, by_root) = (fields.get(9)?.parse().ok()?, *fields.get(7)? == "0");
    Some(Listener { address: address(fields.get(1)?)?, socket, owner: None, by_root })
}

/// The user who owns the socket of this machine that is connected `from` one address `to` another.
pub fn owner_of(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let wanted = [from, to].map(|end| Some(SocketAddr::new(end.ip().to_canonical(), end.port())));
    let tables =
        ["tcp", "tcp6"].into_iter().filter_map(|name| fs::File::open(format!("/proc/self/net/{name}")).ok());
    tables.flat_map(|table| io::BufRead::lines(io::BufReader::new(table)).map_while(Result::ok)).find_map(
        |line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            // A socket that its process has closed has inode 0, and is listed as root's.
            let is_it =
                [address(fields.get(1)?), address(fields.get(2)?)] == wanted && *fields.get(9)? != "0";
            fields.get(7).filter(|_| is_it)?.parse().ok()
        },
    )
}

fn address(field: &str) -> Option<SocketAddr> {
    let (address, port) = field.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let ip = if address.len() == 8 {
        IpAddr::V4(Ipv4Addr::from(word(0)?))
    } else {
        let words = [word(0)?, word(8)?, word(16)?, word(24)?];
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&words.concat());
        IpAddr::V6(Ipv6Addr::from(bytes)).to_canonical()
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// The same with its owner, as far as this process may see it.
pub(crate) fn owned(mut listener: Listener) -> Listener {
    let wanted = format!("socket:[{}]", listener.socket);
    let has_it = |pid: &u32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == wanted.as_str()))
    };
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<u32> = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable();
    // Several may have it: what systemd listens for is its own and its service's.
    listener.owner = pids.into_iter().find(has_it).map(|pid| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        Owner { pid, name: name.trim_end().to_owned() }
    });
    listener
}
