//! Adds latency to a link. The lab's kernels cannot delay frames, so this process does: it splits
//! the link, attaches a `macvtap` to each end, and copies frames between them after the delay.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{CWD, FileType, Mode, makedev, mknodat},
};

use super::{BRIDGE, Net, link_name, run};

/// The largest read from a tap, including the kernel's header.
const MAX_FRAME_BYTES: usize = 70_000;
/// How often an idle reader checks whether to stop.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// A delayed link. Dropping it removes the delay.
#[derive(Debug)]
pub(crate) struct DelayedLink {
    number: u8,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    _nodes: tempfile::TempDir,
}

impl Net {
    /// Delays each direction between this host and the bridge. [`super::Net::cut_off`] does not
    /// affect a delayed link.
    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    pub(crate) fn add_latency(&self, number: u8, delay: Duration) -> Result<DelayedLink> {
        let near = link_name(number);
        let far = format!("y{number}");
        let bridge_port = format!("x{number}");
        run(&["ip", "link", "set", &near, "nomaster"])?;
        run(&["ip", "link", "add", &bridge_port, "type", "veth", "peer", "name", &far])?;
        for end in [&bridge_port, &far] {
            run(&["ip", "link", "set", end, "up"])?;
        }
        run(&["ip", "link", "set", &bridge_port, "master", BRIDGE])?;
        let nodes = tempfile::tempdir().context("create a directory for taps")?;
        let host = Arc::new(tap(&near, &format!("s{number}"), nodes.path())?);
        let switch = Arc::new(tap(&far, &format!("t{number}"), nodes.path())?);
        let stop = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        for (from, to) in [(&host, &switch), (&switch, &host)] {
            let (frames, queued) = channel();
            let from = from.clone();
            let to = to.clone();
            let stop = stop.clone();
            threads.push(thread::spawn(move || read_frames(&from, delay, &frames, &stop)));
            threads.push(thread::spawn(move || write_frames(&to, &queued)));
        }
        Ok(DelayedLink { number, stop, threads, _nodes: nodes })
    }
}

impl Drop for DelayedLink {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
        let near = link_name(self.number);
        let links = [format!("s{}", self.number), format!("x{}", self.number)];
        for link in &links {
            let _ = run(&["ip", "link", "del", link]);
        }
        let _ = run(&["ip", "link", "set", &near, "master", BRIDGE]);
    }
}

/// Makes a tap at an end of a link, and opens it.
fn tap(end: &str, name: &str, nodes: &Path) -> Result<File> {
    run(&["ip", "link", "add", "link", end, "name", name, "type", "macvtap", "mode", "passthru"])?;
    run(&["ip", "link", "set", name, "up"])?;
    // /sys shows the network namespace in which it was mounted.
    let script = format!("mount -t sysfs sysfs /sys && cat /sys/class/net/{name}/tap*/dev");
    let numbers = run(&["unshare", "--mount", "--propagation", "private", "sh", "-c", &script])?;
    let (major, minor) = numbers
        .trim()
        .split_once(':')
        .with_context(|| format!("parse the device number of {name}"))?;
    let node: PathBuf = nodes.join(name);
    let device = makedev(
        major.parse().context("parse the major number")?,
        minor.parse().context("parse the minor number")?,
    );
    mknodat(CWD, &node, FileType::CharacterDevice, Mode::RUSR | Mode::WUSR, device)
        .context("create a node")?;
    fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(&node)
        .with_context(|| format!("open the tap {name}"))
}

/// Reads frames, and queues each with its delivery time.
fn read_frames(
    tap: &File,
    delay: Duration,
    frames: &Sender<(Instant, Vec<u8>)>,
    stop: &AtomicBool,
) {
    let mut frame = vec![0; MAX_FRAME_BYTES];
    while !stop.load(Ordering::SeqCst) {
        let mut ready = [PollFd::new(tap, PollFlags::IN)];
        if !poll(&mut ready, Some(&POLL_INTERVAL)).is_ok_and(|ready| ready > 0) {
            continue;
        }
        let mut tap = tap;
        let Ok(length) = tap.read(&mut frame) else { continue };
        if frames.send((Instant::now() + delay, frame[..length].to_vec())).is_err() {
            return;
        }
    }
}

/// Sends frames when they are due.
fn write_frames(mut tap: &File, frames: &Receiver<(Instant, Vec<u8>)>) {
    while let Ok((due, frame)) = frames.recv() {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        // A frame that the interface rejects is lost, as on a real link.
        let _ = tap.write(&frame);
    }
}
