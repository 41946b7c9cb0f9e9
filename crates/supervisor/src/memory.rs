//! Measures the memory of a service's instance. The keeper is not involved, so its version does not
//! matter.
//!
//! Anonymous and shared memory count. Cached files do not, because the kernel drops them when
//! memory is short.

use std::{fs, path::Path};

use crate::{cgroup, processes};

/// The memory in bytes of all processes of the instance whose main process is `pid`. `None` if that
/// has exited.
///
/// Without a cgroup, the kernel walks the page tables, which blocks for some milliseconds per
/// gigabyte.
#[must_use]
pub fn of_instance(pid: u32) -> Option<u64> {
    let in_cgroup = cgroup::of_service(pid).and_then(|dir| of_cgroup(&dir));
    in_cgroup.or_else(|| {
        processes::instance_processes(pid)?
            .into_iter()
            .filter_map(of_process)
            .reduce(u64::saturating_add)
    })
}

fn of_cgroup(dir: &Path) -> Option<u64> {
    sum_fields(dir.join("memory.stat"), ["anon", "shmem"])
}

fn of_process(pid: u32) -> Option<u64> {
    // Proportional sizes count the pages that forked workers share only once, but need the right to
    // trace the process.
    let kibibytes = sum_fields(format!("/proc/{pid}/smaps_rollup"), ["Pss_Anon:", "Pss_Shmem:"])
        .or_else(|| sum_fields(format!("/proc/{pid}/status"), ["RssAnon:", "RssShmem:"]))?;
    Some(kibibytes * 1024)
}

/// Adds the numbers that follow these names. `None` if one is missing.
fn sum_fields(file: impl AsRef<Path>, names: [&str; 2]) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let value = |name: &str| {
        let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok()
    };
    names.into_iter().map(value).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_memory_excludes_cached_files() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(of_cgroup(dir.path()), None, "the memory controller is off");
        fs::write(
            dir.path().join("memory.stat"),
            "anon_thp 7\nanon 4096\nfile 900000\nshmem 8192\n",
        )
        .unwrap();
        assert_eq!(of_cgroup(dir.path()), Some(12_288));
    }

    #[test]
    fn missing_process_has_no_memory() {
        assert_eq!(of_instance(u32::MAX), None);
    }
}
