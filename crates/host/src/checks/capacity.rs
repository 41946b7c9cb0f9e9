//! Checks that a second copy of a service fits beside the running one: its ports are free, and
//! there is enough memory.

use std::{collections::BTreeSet, fs, net::SocketAddr, ops::RangeInclusive, path::Path};

use super::listeners::{is_taken, listeners_at, with_owner};

/// Why a copy of these processes cannot start at these addresses, if it cannot.
pub(crate) fn second_copy_obstacle(
    addresses: &[SocketAddr],
    pids: BTreeSet<u32>,
) -> Option<String> {
    let Some(taken) = addresses.iter().find(|address| is_taken(**address)) else {
        return memory_obstacle(Path::new("/proc"), pids);
    };
    let holder = listeners_at(&[*taken])
        .pop()
        .map_or_else(|| "a connection".to_owned(), |holder| with_owner(holder).to_string());
    Some(format!("port {} is taken by {holder}: free the port", taken.port()))
}

/// The ports that the kernel picks from for outgoing connections.
pub(crate) fn outgoing_ports() -> Option<RangeInclusive<u16>> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ends = text.split_whitespace().map(|end| end.parse().ok());
    Some(ends.next()??..=ends.next()??)
}

/// Returns a message if a second copy of these processes would not fit in memory. Ignores mapped
/// files, which the kernel can evict and counts as available.
fn memory_obstacle(proc: &Path, pids: BTreeSet<u32>) -> Option<String> {
    let free = read_proc_field(&proc.join("meminfo"), "MemAvailable:")?;
    // Skip the scan of `/proc` if even a second copy of every process on the host would fit.
    if read_proc_field(&proc.join("meminfo"), "AnonPages:")? <= free {
        return None;
    }
    // Use the proportional set size (PSS), because forked workers share pages.
    let memory_of =
        |pid: &u32| read_proc_field(&proc.join(format!("{pid}/smaps_rollup")), "Pss_Anon:");
    let used: u64 = with_descendants(proc, pids).iter().filter_map(memory_of).sum();
    // The message has no figures, because every distinct reason adds an entry to the log.
    (free < used).then(|| {
        "the service uses more memory than is available for a second copy: free some memory"
            .to_owned()
    })
}

pub(super) fn with_descendants(proc: &Path, mut pids: BTreeSet<u32>) -> BTreeSet<u32> {
    let all = fs::read_dir(proc).into_iter().flatten().flatten().filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        Some((pid, u32::try_from(read_proc_field(&entry.path().join("status"), "PPid:")?).ok()?))
    });
    let mut others: Vec<(u32, u32)> = all.collect();
    while let Some(at) = others.iter().position(|(_, parent)| pids.contains(parent)) {
        pids.insert(others.swap_remove(at).0);
    }
    pids
}

/// Reads the number that follows `key` in a file of `/proc`.
pub(super) fn read_proc_field(file: &Path, key: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_check_counts_only_service_process_tree() {
        let proc = tempfile::tempdir().unwrap();
        for (pid, parent) in [(20, 1), (30, 20), (10, 30), (40, 1)] {
            let dir = proc.path().join(pid.to_string());
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("status"), format!("Name:\tx\nPPid:\t{parent}\n")).unwrap();
            fs::write(dir.join("smaps_rollup"), "Pss:  900 kB\nPss_Anon:  100 kB\n").unwrap();
        }
        for (free, lacks) in [(299, true), (300, false)] {
            fs::write(
                proc.path().join("meminfo"),
                format!("MemAvailable: {free} kB\nAnonPages: 400 kB\n"),
            )
            .unwrap();
            assert_eq!(memory_obstacle(proc.path(), [20].into()).is_some(), lacks, "{free} kB");
        }
    }

    #[test]
    fn kernel_provides_capacity_statistics() {
        for (file, key) in [
            ("meminfo", "MemAvailable:"),
            ("meminfo", "AnonPages:"),
            ("self/smaps_rollup", "Pss_Anon:"),
        ] {
            assert!(read_proc_field(&Path::new("/proc").join(file), key) > Some(0), "{key}");
        }
    }
}
