use super::*;

/// A fake cgroup hierarchy made of regular files.
struct Tree(tempfile::TempDir);

impl Tree {
    fn new(cgroups: &[(&str, &str)]) -> Self {
        let tree = Self(tempfile::tempdir().unwrap());
        for (path, controllers) in cgroups {
            let dir = tree.0.path().join(path);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("cgroup.controllers"), format!("{controllers}\n")).unwrap();
            fs::write(dir.join("cgroup.procs"), "").unwrap();
            fs::write(dir.join("cgroup.subtree_control"), "").unwrap();
        }
        tree
    }

    fn find(&self, cgroup: &str) -> Result<Delegation, CgroupError> {
        Delegation::from_own_cgroup(self.0.path(), Path::new(cgroup))
    }
}

#[test]
fn v2_mount_is_found_among_v1_mounts() {
    let mounts = "25 1 0:22 / /proc rw - proc proc rw\n\
                  30 25 0:26 / /sys/fs/cgroup/memory rw shared:5 - cgroup cgroup rw,memory\n\
                  31 25 0:27 / /sys/fs/cgroup/unified rw shared:6 - cgroup2 cgroup2 rw\n";
    assert_eq!(mount(mounts), Some("/sys/fs/cgroup/unified".into()));
    assert_eq!(mount(&mounts.replace("cgroup2", "cgroup")), None);
}

#[test]
fn controllers_are_enabled_in_parent_cgroup() {
    let tree = Tree::new(&[
        ("", "cpuset cpu io memory pids"),
        ("system.slice/deployinatord.service", "cpu memory pids"),
        ("system.slice/deployinatord.service/agent", "memory"),
    ]);
    let delegation = tree.find("/system.slice/deployinatord.service/agent").unwrap();
    assert_eq!(delegation.base(), tree.0.path().join("system.slice/deployinatord.service"));
    delegation.enable().unwrap();
    let enabled = fs::read_to_string(delegation.base().join("cgroup.subtree_control")).unwrap();
    assert_eq!(enabled, "+memory +pids +cpu");
}

#[test]
fn services_cgroup_is_found_from_other_units() {
    let agent = format!("{SERVICES_UNIT}/{SUBGROUP}");
    let tree = Tree::new(&[("", "cpu memory pids"), (SERVICES_UNIT, "memory pids"), (&agent, "")]);
    assert!(tree.find("/system.slice/amazon-init.service").is_err());
    assert_eq!(Delegation::of_services_unit(tree.0.path()), Some(tree.find(&agent).unwrap()));
    assert_eq!(Delegation::of_services_unit(Tree::new(&[("", "memory")]).0.path()), None);
    let unit = include_str!("../../../../packaging/systemd/deployinatord.service");
    assert!(unit.contains(&format!("group=/sys/fs/cgroup/{agent};")));
}

#[test]
fn undelegated_cgroup_is_rejected() {
    let tree = Tree::new(&[("", "cpu memory pids"), ("system.slice/deployinatord.service", "cpu")]);
    for cgroup in ["/system.slice/deployinatord.service", "/"] {
        let error = tree.find(cgroup).unwrap_err();
        assert_eq!(error, CgroupError::NotDelegated { path: cgroup.into() });
        assert!(
            error.to_string().ends_with("with the systemd units of packaging/systemd"),
            "{error}"
        );
    }
}

#[test]
fn tree_without_controllers_is_rejected() {
    let tree = Tree::new(&[("", ""), ("agent", "")]);
    let error = tree.find("/agent").unwrap_err();
    assert_eq!(error, CgroupError::NoControllers { mount: tree.0.path().to_owned() });
}

#[test]
fn unenforceable_limits_are_dropped_with_warning() {
    let limits = Limits {
        open_files: Some(300),
        memory_bytes: Some(1 << 30),
        cpu_weight: Some(50),
        processes: Some(9),
        core_bytes: None,
    };
    let full = Delegation { base: "/c".into(), controllers: Controller::ALL.into() };
    assert_eq!(enforceable(&limits, Ok(&full)), (limits, None));
    let memory_only = Delegation { controllers: [Controller::Memory].into(), ..full };
    let (enforced, actual_warning) = enforceable(&limits, Ok(&memory_only));
    assert_eq!(enforced, Limits { cpu_weight: None, ..limits });
    assert_eq!(
        actual_warning.unwrap(),
        "limits.cpu_weight is not enforced: there is no cpu controller"
    );
    let (enforced, actual_warning) = enforceable(&limits, Err(&CgroupError::Missing));
    assert_eq!(enforced, Limits { cpu_weight: None, memory_bytes: None, ..limits });
    let warning = "limits.memory_bytes and limits.cpu_weight are not enforced: this system does not have cgroup v2";
    assert_eq!(actual_warning.unwrap(), warning);
    assert_eq!(
        enforceable(&Limits::default(), Err(&CgroupError::Missing)),
        (Limits::default(), None)
    );
}

#[test]
fn process_limit_leaves_room_for_keeper_to_spawn() {
    let dir = tempfile::tempdir().unwrap();
    let group = Group::new(dir.path(), Path::new("/state/web"), Writer::Service);
    group.create(&Limits::default()).unwrap();
    let file = fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path().join("pids.max");
    let empty = || fs::write(&file, "").unwrap();
    empty();
    let limits = Limits { processes: Some(1), ..Limits::default() };
    // `create` cannot remove this non-empty directory, just like a populated cgroup, so `pids.max`
    // stays in place.
    group.create(&limits).unwrap();
    let pids_max: u64 = fs::read_to_string(&file).unwrap().parse().unwrap();
    assert!(pids_max >= 2, "the limit should allow both the keeper and its child: {pids_max}");
    empty();
    group.limit(&limits).unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), "1", "the exact limit applies after the spawn");
}

#[test]
fn remove_deletes_nested_cgroups() {
    let dir = tempfile::tempdir().unwrap();
    let group = Group::new(dir.path(), Path::new("/state/web"), Writer::Service);
    group.create(&Limits::default()).unwrap();
    let cgroup = fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    fs::create_dir_all(cgroup.join("workers/one/deep")).unwrap();
    fs::create_dir_all(cgroup.join("workers/two")).unwrap();
    group.remove();
    assert!(!cgroup.exists());
}

#[test]
fn limits_are_written_and_unset_ones_reset() {
    let dir = tempfile::tempdir().unwrap();
    let group = Group::new(dir.path(), Path::new("/state/web"), Writer::Service);
    let other = Group::new(dir.path(), Path::new("/state/web"), Writer::Migration);
    let limits = Limits { memory_bytes: Some(7), processes: Some(3), ..Limits::default() };
    let missing = group.create(&limits).unwrap_err().to_string();
    assert!(missing.contains("memory.max: No such file"), "limits must not be skipped: {missing}");
    other.create(&Limits::default()).unwrap();
    let mut created: Vec<PathBuf> =
        fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    created.sort();
    let [migrate, serve] = &created[..] else { panic!("{created:?}") };
    assert!(
        migrate.to_string_lossy().ends_with("-migrate")
            && serve.to_string_lossy().ends_with("-serve")
    );
    for name in ["memory.max", "memory.swap.max", "pids.max", "cpu.weight"] {
        fs::write(serve.join(name), "").unwrap();
    }
    group.limit(&limits).unwrap();
    let read = |name: &str| fs::read_to_string(serve.join(name)).unwrap();
    assert_eq!(
        [read("memory.max"), read("memory.swap.max"), read("pids.max"), read("cpu.weight")],
        ["7", "0", "3", "100"]
    );
    assert!(group.limits_pids() && !other.limits_pids());
    fs::write(serve.join("memory.events"), "low 0\nhigh 0\nmax 9\noom 2\noom_kill 2\n").unwrap();
    assert_eq!((group.oom_kills(), other.oom_kills()), (2, 0));
    assert!(group.hit_memory_limit() && !other.hit_memory_limit());
}
