//! Inspects processes through `/proc`, and signals them without races against pid reuse.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use rustix::process::{Pid, PidfdFlags, Signal};
use serde::{Deserialize, Serialize};

/// The maximum number of ancestors to check when matching a process to a service.
const ANCESTORS_LIMIT: usize = 64;
/// The maximum number of passes over the keeper's children in [`descendants`].
const PASSES_LIMIT: usize = 4;

/// Identifies a process within one boot. The start time guards against pid reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) pid: u32,
    /// The session of the keeper that started the process.
    pub(crate) session: u32,
    /// The start time, in clock ticks since boot.
    pub(crate) started: u64,
}

/// One line of `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stat {
    pub(crate) pid: u32,
    pub(crate) parent: u32,
    pub(crate) group: u32,
    pub(crate) session: u32,
    pub(crate) started: u64,
}

impl Stat {
    pub(crate) fn identity(&self) -> Identity {
        Identity { pid: self.pid, session: self.session, started: self.started }
    }
}

/// The variable with which tests override the boot id to simulate a reboot. Ignored in release
/// builds.
pub(crate) const BOOT_ID_OVERRIDE: &str = "DEPLOYINATOR_BOOT_ID";

pub(crate) fn boot_id() -> io::Result<String> {
    if let Some(boot_id) = std::env::var(BOOT_ID_OVERRIDE).ok().filter(|_| cfg!(debug_assertions)) {
        return Ok(boot_id);
    }
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Reads `/proc/PID/stat`. Returns `None` if the process does not exist or is a zombie.
pub(crate) fn stat(pid: u32) -> io::Result<Option<Stat>> {
    // One read gives all the fields that are used.
    let mut line = [0; 1024];
    let read = File::open(format!("/proc/{pid}/stat")).and_then(|mut file| file.read(&mut line));
    let Some(length) = none_if_exited(read)? else { return Ok(None) };
    match parse(pid, &String::from_utf8_lossy(&line[..length])) {
        Some((stat, is_dead)) => Ok((!is_dead).then_some(stat)),
        None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("/proc/{pid}/stat cannot be parsed"),
        )),
    }
}

/// Parses a stat line, and also returns whether the process is dead. The name is arbitrary, so
/// fields start after the last `)`.
fn parse(pid: u32, line: &str) -> Option<(Stat, bool)> {
    let (_, rest) = line.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
    let number_u32 = |at: usize| number(at).and_then(|n| u32::try_from(n).ok());
    let stat = Stat {
        pid,
        parent: number_u32(1)?,
        group: number_u32(2)?,
        session: number_u32(3)?,
        started: number(19)?,
    };
    // `Z` describes only the main thread, which may exit before the others.
    Some((stat, matches!(*fields.first()?, "Z" | "X" | "x") && number(17)? <= 1))
}

/// Reads the identity of a process. Also works for a child that has exited but has not been reaped.
pub(crate) fn identify(pid: u32) -> io::Result<Identity> {
    let line = fs::read(format!("/proc/{pid}/stat"))?;
    match parse(pid, &String::from_utf8_lossy(&line)) {
        Some((stat, _)) => Ok(stat.identity()),
        None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("/proc/{pid}/stat cannot be parsed"),
        )),
    }
}

/// All live processes.
pub(crate) fn all() -> io::Result<Vec<Stat>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        found.extend(stat(pid)?);
    }
    Ok(found)
}

/// All live descendants of this process, which must be a subreaper and must not reap concurrently.
/// This avoids scanning the whole host. Falls back to [`all`] if the kernel does not list children,
/// or if new orphans keep appearing.
///
/// The kernel's list can skip a child while a sibling is being reaped. Without a cgroup, a skipped
/// child that has left the process group does not receive the stop signal.
pub(crate) fn descendants() -> io::Result<Vec<Stat>> {
    if !Path::new("/proc/thread-self/children").exists() {
        return all();
    }
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    for _ in 0..PASSES_LIMIT {
        // Repeat, because the children of a process that exits during the scan are reparented to
        // this one.
        let mut next = children(std::process::id())?;
        next.retain(|pid| !seen.contains(pid));
        if next.is_empty() {
            return Ok(found);
        }
        while let Some(pid) = next.pop() {
            if seen.insert(pid) {
                found.extend(stat(pid)?);
                next.extend(children(pid)?);
            }
        }
    }
    all()
}

/// The children of all threads of a process, including zombies.
pub(crate) fn children(pid: u32) -> io::Result<Vec<u32>> {
    let threads =
        fs::read_dir(format!("/proc/{pid}/task")).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut found = Vec::new();
    for thread in none_if_exited(threads)?.unwrap_or_default() {
        let listed =
            none_if_exited(fs::read_to_string(thread.path().join("children")))?.unwrap_or_default();
        found.extend(listed.split_ascii_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
    }
    Ok(found)
}

/// An instance's main process, the orphans that its keeper has adopted, and their descendants.
#[must_use]
pub fn instance_processes(pid: u32) -> Option<BTreeSet<u32>> {
    let main = stat(pid).ok()??;
    let mut pending = vec![pid];
    // Look for orphans only if the parent is the keeper, which leads the session. If the keeper has
    // died, the new parent's other children are unrelated.
    if main.parent == main.session {
        let siblings = children(main.parent).unwrap_or_default();
        let siblings = siblings.into_iter().filter_map(|pid| stat(pid).ok()?);
        // Skip other process groups in the keeper's session, because they belong to a migration.
        let orphans =
            siblings.filter(|other| other.group == main.group || other.session != main.session);
        pending.extend(orphans.map(|orphan| orphan.pid));
    }
    let mut found = BTreeSet::new();
    while let Some(pid) = pending.pop() {
        if found.insert(pid) {
            pending.extend(children(pid).unwrap_or_default());
        }
    }
    Some(found)
}

/// Maps the errors for an exited process or thread to `None`.
fn none_if_exited<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        // ESRCH: the process exited between `open` and `read`.
        Err(e) if e.kind() == io::ErrorKind::NotFound || e.raw_os_error() == Some(3) => Ok(None),
        read => read.map(Some),
    }
}

/// Whether a process with this pid and start time is alive.
pub(crate) fn is_alive(identity: Identity) -> io::Result<bool> {
    Ok(stat(identity.pid)?.is_some_and(|stat| stat.started == identity.started))
}

/// Clock ticks since boot: no process that starts from now on has an earlier [`Identity::started`].
pub(crate) fn ticks() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let per_second = rustix::param::clock_ticks_per_second();
    let seconds_ticks = now.tv_sec.cast_unsigned() * per_second;
    seconds_ticks + now.tv_nsec.cast_unsigned() * per_second / 1_000_000_000
}

/// A process group leader, with the environment that identifies its orphans.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupLeader<'a> {
    pub(crate) identity: Identity,
    pub(crate) environment: &'a BTreeMap<String, String>,
}

/// All live processes of `leader`: its process group, orphans reparented to the keeper, and their
/// descendants. If `other` is also running, orphans are matched by their environment, and may
/// belong to neither.
pub(crate) fn members(
    processes: &[Stat],
    leader: GroupLeader<'_>,
    other: Option<GroupLeader<'_>>,
    keeper: u32,
) -> Vec<Stat> {
    let mut pids = group(processes, leader.identity);
    let other_pids = other.map(|other| {
        let mut other_pids = group(processes, other.identity);
        add_descendants(processes, &mut other_pids);
        other_pids
    });
    for orphan in processes.iter().filter(|stat| stat.parent == keeper) {
        if other_pids.as_ref().is_some_and(|other_pids| other_pids.contains(&orphan.pid)) {
            continue;
        }
        if other.is_none_or(|other| has_environment_of(orphan.pid, leader, other)) {
            pids.insert(orphan.pid);
        }
    }
    add_descendants(processes, &mut pids);
    processes.iter().filter(|stat| pids.contains(&stat.pid)).copied().collect()
}

/// The group that `leader` leads.
fn group(processes: &[Stat], leader: Identity) -> BTreeSet<u32> {
    processes.iter().filter(|stat| is_in_group(stat, leader)).map(|stat| stat.pid).collect()
}

/// Group ids can be reused, so the session and the start time are checked too.
fn is_in_group(stat: &Stat, leader: Identity) -> bool {
    stat.group == leader.pid && stat.session == leader.session && stat.started >= leader.started
}

/// Adds all descendants.
fn add_descendants(processes: &[Stat], found: &mut BTreeSet<u32>) {
    loop {
        let before = found.len();
        for stat in processes {
            if found.contains(&stat.parent) {
                found.insert(stat.pid);
            }
        }
        if found.len() == before {
            return;
        }
    }
}

/// Whether the process belongs to `leader`, as defined by [`members`]. Also works for zombies.
pub(crate) fn belongs(
    pid: u32,
    leader: GroupLeader<'_>,
    other: Option<GroupLeader<'_>>,
    keeper: u32,
) -> bool {
    let mut pid = pid;
    for _ in 0..ANCESTORS_LIMIT {
        let Ok(line) = fs::read(format!("/proc/{pid}/stat")) else { return false };
        let Some((stat, _)) = parse(pid, &String::from_utf8_lossy(&line)) else { return false };
        if is_in_group(&stat, leader.identity) {
            return true;
        }
        if other.is_some_and(|other| is_in_group(&stat, other.identity)) {
            return false;
        }
        if stat.parent == keeper {
            return other.is_none_or(|other| has_environment_of(pid, leader, other));
        }
        pid = stat.parent;
    }
    false
}

/// Whether an orphan has `leader`'s environment. If it also has `other`'s, the larger environment
/// wins.
fn has_environment_of(pid: u32, leader: GroupLeader<'_>, other: GroupLeader<'_>) -> bool {
    let Ok(bytes) = fs::read(format!("/proc/{pid}/environ")) else { return false };
    let environ: BTreeSet<&[u8]> = bytes.split(|&byte| byte == 0).collect();
    let has_variables = |leader: GroupLeader<'_>| {
        leader
            .environment
            .iter()
            .all(|(key, value)| environ.contains(format!("{key}={value}").as_bytes()))
    };
    has_variables(leader)
        && (!has_variables(other) || leader.environment.len() > other.environment.len())
}

/// Finds a group leader in `session`, other than `known`, that started at or after `since`. This
/// recovers a process whose keeper died before recording its pid.
pub(crate) fn find_started(
    processes: &[Stat],
    session: u32,
    since: u64,
    known: Option<Identity>,
) -> Option<Identity> {
    let is_match = |stat: &&Stat| {
        stat.session == session
            && stat.group == stat.pid
            && stat.pid != session
            && stat.started >= since
            && Some(stat.identity()) != known
    };
    processes.iter().find(is_match).map(Stat::identity)
}

/// Signals the process, unless it has exited or its pid has been reused.
pub(crate) fn signal(identity: Identity, signo: Signal) -> io::Result<()> {
    let Some(pid) = Pid::from_raw(identity.pid.cast_signed()) else { return Ok(()) };
    let fd = match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
        Ok(fd) => fd,
        Err(rustix::io::Errno::SRCH) => return Ok(()),
        Err(e) => return Err(e.into()),
    };
    // Check after opening the pidfd, to avoid a race with pid reuse.
    if !is_alive(identity)? {
        return Ok(());
    }
    match rustix::process::pidfd_send_signal(&fd, signo) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Signals each member once. `leader`'s process group is signalled as a whole, so that a concurrent
/// fork cannot escape.
pub(crate) fn signal_all(members: &[Stat], leader: Identity, signo: Signal) -> io::Result<()> {
    let in_group = |stat: &Stat| stat.group == leader.pid && stat.session == leader.session;
    if let Some(group) =
        Pid::from_raw(leader.pid.cast_signed()).filter(|_| members.iter().any(in_group))
    {
        match rustix::process::kill_process_group(group, signo) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => (),
            Err(e) => return Err(e.into()),
        }
    }
    members
        .iter()
        .filter(|stat| !in_group(stat))
        .try_for_each(|stat| signal(stat.identity(), signo))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parses_name_with_parentheses_and_spaces() {
        let line = "7 (a) S (1 2) R 5 6 4 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711 0";
        let (stat, dead) = parse(7, line).unwrap();
        assert_eq!(stat, Stat { pid: 7, parent: 5, group: 6, session: 4, started: 4711 });
        assert!(!dead);
        assert!(parse(7, "7 (a Z 5").is_none());
    }

    #[test]
    fn identity_detects_pid_reuse() {
        let me = identify(std::process::id()).unwrap();
        assert!(is_alive(me).unwrap());
        assert!(!is_alive(Identity { started: me.started + 1, ..me }).unwrap());
        assert!(ticks() >= me.started);
    }

    #[test]
    fn descendants_span_sessions_and_threads() {
        use std::process::{Command, Stdio};

        // Both processes exit when stdin is closed.
        let mut shell = Command::new("sh");
        shell
            .args(["-c", "setsid sh -c 'echo $$; exec cat'; :"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        let mut output = String::new();
        io::BufRead::read_line(
            &mut io::BufReader::new(child.stdout.as_mut().unwrap()),
            &mut output,
        )
        .unwrap();
        let found = std::thread::spawn(descendants).join().unwrap().unwrap();
        let has = |pid| found.iter().any(|stat| stat.pid == pid);
        let found = [child.id(), output.trim().parse().unwrap(), std::process::id()].map(has);
        child.wait().unwrap();
        assert_eq!(found, [true, true, !Path::new("/proc/thread-self/children").exists()]);
    }

    #[test]
    fn orphaned_service_is_found_by_session_and_time() {
        let stat = |pid, group, session, started| Stat { pid, parent: 1, group, session, started };
        let service = stat(200, 200, 100, 15);
        let processes = [
            stat(100, 100, 100, 12), // the session leader
            stat(150, 150, 100, 9),  // started too early
            stat(151, 151, 101, 15), // in another session
            service,
            stat(201, 200, 100, 16), // its child
        ];
        assert_eq!(find_started(&processes, 100, 10, None), Some(service.identity()));
        assert_eq!(find_started(&processes, 100, 10, Some(service.identity())), None);
        assert_eq!(find_started(&processes, 100, 16, None), None);
    }

    #[test]
    fn members_include_orphans_and_detached_children() {
        let environment = BTreeMap::new();
        let stat = |pid, parent, group, session| Stat { pid, parent, group, session, started: 10 };
        let processes = [
            stat(100, 1, 100, 100),   // the keeper
            stat(200, 100, 200, 100), // the service
            stat(201, 200, 200, 100), // its child
            stat(202, 201, 202, 202), // its grandchild, in a session of its own
            stat(203, 100, 203, 203), // an orphan
            stat(300, 1, 200, 300),   // an unrelated process with a reused group id
        ];
        let leader = GroupLeader { identity: processes[1].identity(), environment: &environment };
        let pids: Vec<u32> = members(&processes, leader, None, 100).iter().map(|m| m.pid).collect();
        assert_eq!(pids, [200, 201, 202, 203]);
    }
}
