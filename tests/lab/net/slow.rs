//! Adds latency to a cable. The lab's kernels cannot delay frames, so this process does: it splits the cable, attaches
//! a `macvtap` to each end, and copies frames between them after the delay.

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

use super::{Net, SWITCH, cable, run};

/// The largest read from a tap, including the kernel's header.
const MAX_FRAME_BYTES: usize = 70_000;
/// How often an idle reader checks whether to stop.
const IDLE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// A delayed cable. Dropping it removes the delay.
#[derive(Debug)]
pub(crate) struct Slow {
    number: u8,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    _nodes: tempfile::TempDir,
}

impl Net {
    /// Delays each direction between this host and the switch. [`super::Net::cut_off`] does not affect a delayed cable.
    #[expect(clippy::unused_self, reason = "there has to be a switch")]
    pub(crate) fn slow_down(&self, number: u8, delay: Duration) -> Result<Slow> {
        let near = cable(number);
        let far = format!("y{number}");
        let plug = format!("x{number}");
        run(&["ip", "link", "set", &near, "nomaster"])?;
        run(&["ip", "link", "add", &plug, "type", "veth", "peer", "name", &far])?;
        for end in [&plug, &far] {
            run(&["ip", "link", "set", end, "up"])?;
        }
        run(&["ip", "link", "set", &plug, "master", SWITCH])?;
        let nodes = tempfile::tempdir().context("make a directory for taps")?;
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
        Ok(Slow { number, stop, threads, _nodes: nodes })
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
        let near = cable(self.number);
        let links = [format!("s{}", self.number), format!("x{}", self.number)];
        for link in &links {
            let _ = run(&["ip", "link", "del", link]);
        }
        let _ = run(&["ip", "link", "set", &near, "master", SWITCH]);
    }
}

/// Makes a tap at an end of a cable, and opens it.
fn tap(end: &str, name: &str, nodes: &Path) -> Result<File> {
    run(&["ip", "link", "add", "link", end, "name", name, "type", "macvtap", "mode", "passthru"])?;
    run(&["ip", "link", "set", name, "up"])?;
    // /sys shows the network namespace in which it was mounted.
    let script = format!("mount -t sysfs sysfs /sys && cat /sys/class/net/{name}/tap*/dev");
    let numbers = run(&["unshare", "--mount", "--propagation", "private", "sh", "-c", &script])?;
    let (major, minor) = numbers.trim().split_once(':').with_context(|| format!("the device of {name}"))?;
    let node: PathBuf = nodes.join(name);
    let device = makedev(major.parse().context("its major number")?, minor.parse().context("its minor")?);
    mknodat(CWD, &node, FileType::CharacterDevice, Mode::RUSR | Mode::WUSR, device).context("make a node")?;
    fs::OpenOptions::new().read(true).write(true).open(&node).with_context(|| format!("open the tap {name}"))
}

/// Reads frames, and queues each with its delivery time.
fn read_frames(tap: &File, delay: Duration, frames: &Sender<(Instant, Vec<u8>)>, stop: &AtomicBool) {
    let mut frame = vec![0; MAX_FRAME_BYTES];
    while !stop.load(Ordering::SeqCst) {
        let mut ready = [PollFd::new(tap, PollFlags::IN)];
        if !poll(&mut ready, Some(&IDLE)).is_ok_and(|ready| ready > 0) {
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
        // A frame that the interface rejects is lost, as on a real cable.
        let _ = tap.write(&frame);
    }
}
