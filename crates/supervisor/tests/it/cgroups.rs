//! Per-service cgroups. These tests are skipped if cgroups cannot be created, and do not rely on
//! any controller.

use std::{fs, path::PathBuf};

use ports::{Supervisor, supervisor::Process};
use rustix::process::Signal;

use crate::world::{GRACE, World, fence, is_alive, pid, report_skip};

/// A temporary cgroup under the root cgroup.
struct TestCgroup(PathBuf);

impl TestCgroup {
    fn new(world: &World) -> Option<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let mount = mounts
            .lines()
            .find(|line| line.contains(" - cgroup2 "))
            .and_then(|line| line.split(' ').nth(4));
        let name = world.root().file_name().unwrap().to_str().unwrap();
        let Some(mount) = mount else {
            report_skip("this system does not have cgroup v2");
            return None;
        };
        let dir = PathBuf::from(mount).join(format!("deployinator-test-{name}"));
        match fs::create_dir(&dir) {
            Ok(()) => Some(Self(dir)),
            Err(error) => {
                report_skip(&format!("make {}: {error}", dir.display()));
                None
            }
        }
    }

    fn groups(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.is_dir()).collect()
    }
}

impl Drop for TestCgroup {
    fn drop(&mut self) {
        for group in self.groups() {
            let _ = fs::remove_dir(group);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

fn cgroup(pid: u32) -> String {
    let contents = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    contents.lines().find_map(|line| line.strip_prefix("0::")).unwrap().to_owned()
}

#[tokio::test]
#[ignore = "needs root"]
async fn service_starts_in_own_cgroup_without_keeper() {
    let world = World::new();
    let Some(parent) = TestCgroup::new(&world) else { return };
    world.client.observe().await.unwrap();
    let keeper_cgroup = cgroup(world.keeper_pid());
    // The file `born` records the cgroup in which the service starts.
    let serve = world.script("serve", "cat /proc/self/cgroup > born; exec sleep 1000");
    let mut launch = world.launch(5, "a", &serve);
    launch.options.cgroup = Some(parent.0.clone());
    let observation = world.client.start(&launch).await.unwrap();
    let [group] = &parent.groups()[..] else { panic!("{:?}", parent.groups()) };
    let name = group.file_name().unwrap().to_str().unwrap();
    assert!(name.starts_with("web-") && name.ends_with("-serve"), "{name}");
    assert!(cgroup(pid(&observation)).ends_with(name));
    assert!(world.wait_for_file("born").await.contains(name), "must apply from the start");
    assert_eq!(cgroup(world.keeper_pid()), keeper_cgroup);
    world.client.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(parent.groups(), [] as [PathBuf; 0], "stop should remove the cgroup");
}

#[tokio::test]
#[ignore = "needs root"]
async fn stop_kills_orphans_from_earlier_keeper() {
    let world = World::new();
    let Some(parent) = TestCgroup::new(&world) else { return };
    // After the keeper dies, only the cgroup can identify an orphan in its own session.
    let serve = world.script("serve", "(setsid sleep 1000 &)\nexec sleep 1000");
    let mut launch = world.launch(5, "a", &serve);
    launch.options.cgroup = Some(parent.0.clone());
    world.client.start(&launch).await.unwrap();
    let sleepers = world.wait_for_sleepers(2).await;
    world.kill_keeper(Signal::KILL).await;
    let stopped = world.client.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(stopped.process, Process::Stopped);
    assert!(!sleepers.iter().any(|&pid| is_alive(pid)), "{:?}", world.program_pids());
    assert_eq!(parent.groups(), [] as [PathBuf; 0]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn unenforceable_limit_fails_before_start() {
    let world = World::new();
    let Some(parent) = TestCgroup::new(&world) else { return };
    let mut launch = world.launch(5, "a", &world.script("serve", "exec sleep 1000"));
    // The parent enables no controllers for its children, regardless of what the system supports.
    let without_controllers = TestCgroup(parent.0.join("inner"));
    fs::create_dir(&without_controllers.0).unwrap();
    launch.options.cgroup = Some(without_controllers.0.clone());
    launch.options.limits.memory_bytes = Some(1 << 30);
    let error = world.client.start(&launch).await.unwrap_err();
    let message = ports::fault::Chain(&error).to_string();
    assert!(message.contains("memory.max"), "{message}");
    assert_eq!(world.client.observe().await.unwrap().process, Process::Stopped);
    assert_eq!(world.program_pids(), [] as [u32; 0]);
}
