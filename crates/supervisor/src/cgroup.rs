//! cgroup v2 support: finds the delegated subtree, and creates a cgroup for each program.
//!
//! A cgroup contains all processes of a program, even daemonized ones, and limits them together.
//! Its parent must be delegated to the agent and must not contain processes, so the agent itself
//! runs in a child cgroup.
//!
//! Out of scope: cgroup v1, and moving other processes between cgroups.

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
};

use ports::supervisor::Limits;

use crate::logs::Writer;

mod group;

pub(crate) use group::{EnterGuard, Group};

const ADVICE: &str = "run it with the systemd units of packaging/systemd";
/// If the agent's cgroup has this name, its parent counts as delegated even without systemd's
/// extended attribute.
const SUBGROUP: &str = "agent";
/// The cgroup of the unit that holds the services. The units of packaging/systemd use the same
/// path.
const SERVICES_UNIT: &str = "system.slice/deployinator-services.service";
const MOUNTS: &str = "/proc/self/mountinfo";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Controller {
    Memory,
    Pids,
    Cpu,
}

impl Controller {
    const ALL: [Self; 3] = [Self::Memory, Self::Pids, Self::Cpu];
}

impl fmt::Display for Controller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => "memory",
            Self::Pids => "pids",
            Self::Cpu => "cpu",
        })
    }
}

/// A cgroup in which the agent may create child cgroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegation {
    base: PathBuf,
    controllers: BTreeSet<Controller>,
}

/// The reason why cgroups are unavailable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CgroupError {
    #[error("this system does not have cgroup v2")]
    Missing,
    /// All controllers are bound to cgroup v1.
    #[error("cgroup v2 at {mount} has no controllers: they are bound to cgroup v1", mount = mount.display())]
    NoControllers { mount: PathBuf },
    #[error("the agent's cgroup {path} is not delegated to it; {ADVICE}", path = path.display())]
    NotDelegated {
        /// The agent's cgroup, relative to the mount point.
        path: PathBuf,
    },
    #[error("{attempted} {path}: {problem}", path = path.display())]
    Io { attempted: &'static str, path: PathBuf, problem: String },
}

fn io_error(attempted: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CgroupError {
    let path = path.to_owned();
    move |error| CgroupError::Io { attempted, path, problem: error.to_string() }
}

fn read(path: &str) -> Result<String, CgroupError> {
    fs::read_to_string(path).map_err(io_error("read", Path::new(path)))
}

/// The directory of the cgroup of process `pid`, if a keeper created that cgroup for a service.
pub(crate) fn of_service(pid: u32) -> Option<PathBuf> {
    let listed = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let path = listed.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let (_, program) = path.rsplit_once('-')?;
    if program != group::SERVICE_SUFFIX {
        return None;
    }
    Some(mount(&read(MOUNTS).ok()?)?.join(path))
}

impl Delegation {
    /// Finds the cgroup that is delegated to this process. Read-only.
    ///
    /// # Errors
    /// No usable cgroup is delegated.
    pub fn find() -> Result<Self, CgroupError> {
        let mounts = read(MOUNTS)?;
        let own = read("/proc/self/cgroup")?;
        let mount = mount(&mounts).ok_or(CgroupError::Missing)?;
        let path =
            own.lines().find_map(|line| line.strip_prefix("0::")).ok_or(CgroupError::Missing)?;
        Self::from_own_cgroup(&mount, Path::new(path))
    }

    /// Predicts the agent's cgroup from outside the agent. Returns the cgroup of
    /// `deployinator-services.service` if it exists, and otherwise the one delegated to this
    /// process. Read-only.
    ///
    /// # Errors
    /// As [`Self::find`].
    pub fn find_for_agent() -> Result<Self, CgroupError> {
        let from_unit = mount(&read(MOUNTS)?).and_then(|mount| Self::of_services_unit(&mount));
        from_unit.map_or_else(Self::find, Ok)
    }

    /// The cgroup of [`SERVICES_UNIT`]. Does not check write access: the caller may have fewer
    /// rights than the agent.
    fn of_services_unit(mount: &Path) -> Option<Self> {
        let base = mount.join(SERVICES_UNIT);
        let controllers = controllers(&base).ok().filter(|found| !found.is_empty())?;
        base.join(SUBGROUP).is_dir().then_some(Self { base, controllers })
    }

    fn from_own_cgroup(mount: &Path, own: &Path) -> Result<Self, CgroupError> {
        if controllers(mount)?.is_empty() {
            return Err(CgroupError::NoControllers { mount: mount.to_owned() });
        }
        let inside = own.strip_prefix("/").unwrap_or(own);
        let not_delegated = || CgroupError::NotDelegated { path: own.to_owned() };
        let base = mount.join(inside.parent().ok_or_else(not_delegated)?);
        let may_write = |file: &str| {
            let access = rustix::fs::Access::WRITE_OK;
            rustix::fs::access(base.join(file), access).is_ok()
        };
        let is_marked = inside.ends_with(SUBGROUP) || is_delegated(&base);
        if !is_marked || !may_write("cgroup.procs") || !may_write("cgroup.subtree_control") {
            return Err(not_delegated());
        }
        let controllers = controllers(&base)?;
        Ok(Self { base, controllers })
    }

    /// The parent directory of new cgroups.
    #[must_use]
    pub fn base(&self) -> &Path {
        &self.base
    }

    /// Whether the pids controller is available.
    #[must_use]
    pub fn counts_processes(&self) -> bool {
        self.controllers.contains(&Controller::Pids)
    }

    /// Enables the controllers for child cgroups.
    ///
    /// # Errors
    /// `cgroup.subtree_control` cannot be written.
    pub fn enable(&self) -> Result<(), CgroupError> {
        let file = self.base.join("cgroup.subtree_control");
        let entries: Vec<String> =
            self.controllers.iter().map(|controller| format!("+{controller}")).collect();
        fs::write(&file, entries.join(" ")).map_err(io_error("write", &file))
    }
}

/// Returns the limits that can be enforced, and a warning about the others.
#[must_use]
pub fn enforceable(
    limits: &Limits,
    lookup: Result<&Delegation, &CgroupError>,
) -> (Limits, Option<String>) {
    let mut enforced = *limits;
    let mut unenforced = Vec::new();
    let mut why = BTreeSet::new();
    let mut drop_without = |name: &'static str, controller, value: &mut Option<u64>| {
        let missing = match lookup {
            Ok(delegation) if delegation.controllers.contains(&controller) => return,
            Ok(_) => format!("there is no {controller} controller"),
            Err(error) => error.to_string(),
        };
        if value.take().is_some() {
            unenforced.push(format!("limits.{name}"));
            why.insert(missing);
        }
    };
    drop_without("memory_bytes", Controller::Memory, &mut enforced.memory_bytes);
    drop_without("cpu_weight", Controller::Cpu, &mut enforced.cpu_weight);
    if unenforced.is_empty() {
        return (enforced, None);
    }
    let verb = if unenforced.len() == 1 { "is" } else { "are" };
    let why: Vec<String> = why.into_iter().collect();
    (
        enforced,
        Some(format!("{} {verb} not enforced: {}", unenforced.join(" and "), why.join("; "))),
    )
}

/// Finds the cgroup v2 mount point in `mountinfo`.
fn mount(mounts: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let (fields, kind) = line.split_once(" - ")?;
        let mount_point = fields.split(' ').nth(4)?;
        (kind.split(' ').next()? == "cgroup2").then(|| PathBuf::from(mount_point))
    })
}

/// Whether systemd has marked the cgroup as delegated.
fn is_delegated(cgroup: &Path) -> bool {
    ["user.delegate", "trusted.delegate"].iter().any(|name| {
        let mut value = [0; 8];
        rustix::fs::getxattr(cgroup, *name, &mut value[..])
            .is_ok_and(|length| &value[..length] == b"1")
    })
}

fn controllers(cgroup: &Path) -> Result<BTreeSet<Controller>, CgroupError> {
    let file = cgroup.join("cgroup.controllers");
    let text = fs::read_to_string(&file).map_err(io_error("read", &file))?;
    let named = |controller: &Controller| {
        text.split_whitespace().any(|word| word == controller.to_string())
    };
    Ok(Controller::ALL.into_iter().filter(named).collect())
}

#[cfg(test)]
mod tests;
