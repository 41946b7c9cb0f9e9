//! Compares the pre-start checks with real starts. If a check reports an obstacle, the program must
//! really fail to start. A program that starts must have no obstacle.

use std::{
    io,
    net::{Ipv6Addr, SocketAddr, TcpListener},
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    process::{Command, Stdio},
};

use ports::supervisor::EnvironmentFile;
use socket2::{Domain, Socket, Type};

use super::*;

struct Release(tempfile::TempDir);

impl Release {
    /// A release with this content as its `bin/serve`.
    fn new(serve: &[u8]) -> Self {
        let release = Self(tempfile::tempdir().unwrap());
        fs::create_dir(release.0.path().join("bin")).unwrap();
        release.write("serve", serve);
        release
    }

    fn write(&self, name: &str, content: &[u8]) {
        let file = self.0.path().join("bin").join(name);
        fs::write(&file, content).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn findings(&self) -> Findings {
        self.findings_with(&Programs::default())
    }

    fn findings_with(&self, programs: &Programs) -> Findings {
        self.check(programs, false)
    }

    fn check(&self, programs: &Programs, migrates: bool) -> Findings {
        let root = self.0.path();
        let resolver = Resolver {
            service: None,
            host_keys: [].into(),
            programs: programs.clone(),
            variables: [("PATH".to_owned(), "/usr/local/bin:/usr/bin:/bin".to_owned())].into(),
            release_variables: crate::environment::ReleaseVariables::default(),
            directories: Directories { releases: root.into(), state: root.into() },
        };
        let release = model::Release {
            id: "a".parse().unwrap(),
            source: "a".into(),
            migrates,
            schema: None,
            definition: None,
            secrets: None,
        };
        check_release(&resolver, &release, root, migrates)
    }

    /// Starts the program as a keeper would. Returns whether it exited with 0.
    fn run(&self) -> io::Result<bool> {
        let mut command = Command::new(self.0.path().join("bin/serve"));
        command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").current_dir(self.0.path());
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        loop {
            match command.status() {
                // Another test forked while the file was open for writing, and its child has not
                // called exec yet.
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    std::thread::yield_now();
                }
                status => return Ok(status?.success()),
            }
        }
    }
}

/// Asserts that the start fails, and that the check reports an obstacle containing `expected`.
fn assert_obstacle(release: &Release, expected: &[&str]) {
    let started = release.run();
    assert!(!matches!(started, Ok(true)), "the start should fail: {started:?}");
    let found = release.findings().obstacles;
    let message =
        found.first().unwrap_or_else(|| panic!("no obstacle found; start result: {started:?}"));
    assert!(expected.iter().all(|part| message.contains(part)), "{message}");
}

#[test]
fn a_program_that_starts_has_no_obstacle() {
    let test_binary = fs::read(std::env::current_exe().unwrap()).unwrap();
    for serve in [
        &b"#!/bin/sh\nexit 0\n"[..],
        b"#! /bin/sh -e\nexit 0\n",
        b"#!/usr/bin/env sh\nexit 0\n",
        b"#!/usr/bin/env -S sh -e\nexit 0\n",
    ] {
        let release = Release::new(serve);
        assert!(release.run().unwrap(), "{serve:?}");
        assert_eq!(release.findings(), Findings::default(), "{serve:?}");
    }
    assert_eq!(Release::new(&test_binary).findings(), Findings::default());
}

#[test]
fn missing_interpreter_is_reported() {
    assert_obstacle(
        &Release::new(b"#!/opt/none/python3\n"),
        &["/opt/none/python3", "the first line of bin/serve"],
    );
    assert_obstacle(
        &Release::new(b"#!/usr/bin/env no-such-program\n"),
        &["no-such-program", "PATH"],
    );
    assert_obstacle(&Release::new(b"#!\nexit 0\n"), &["names no interpreter"]);
    assert_obstacle(&Release::new(b"#!"), &["names no interpreter"]);
}

#[test]
fn crlf_shebang_is_detected() {
    assert_obstacle(&Release::new(b"#!/bin/sh\r\nexit 0\r\n"), &["CR LF", "\"/bin/sh\""]);
    assert_obstacle(&Release::new(b"#!/usr/bin/env sh\r\nexit 0\r\n"), &["CR LF", "\"sh\""]);
    assert_obstacle(
        &Release::new(b"#!/bin/sh -e\r\nexit 0\r\n"),
        &["CR LF", "an option that ends with CR"],
    );
}

#[test]
fn missing_nested_interpreter_is_detected() {
    let release = Release::new(b"");
    let wrapper = release.0.path().join("bin/between");
    release.write("between", b"#!/opt/none/ruby\n");
    release.write("serve", format!("#!{}\n", wrapper.display()).as_bytes());
    assert_obstacle(&release, &["/opt/none/ruby"]);
}

#[test]
fn repairable_damage_warns_and_empty_program_blocks() {
    let release = Release::new(b"");
    assert_obstacle(&release, &["bin/serve is empty"]);
    let file = release.0.path().join("bin/serve");
    let warnings = || {
        let found = release.findings();
        assert_eq!((found.obstacles.len(), found.warnings.len()), (0, 1), "{found:?}");
        found.warnings[0].clone()
    };
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(warnings().contains("not executable"));
    fs::remove_file(&file).unwrap();
    assert!(warnings().contains("bin/serve does not exist"));
}

#[test]
fn foreign_binary_is_an_obstacle() {
    // This test's own binary, patched to name another machine type or loader.
    let test_binary = fs::read(std::env::current_exe().unwrap()).unwrap();
    let mut foreign = test_binary.clone();
    foreign[18..20].copy_from_slice(&243_u16.to_le_bytes());
    let release = Release::new(&foreign);
    let message = release.findings().all().next().unwrap();
    assert!(message.contains("another CPU architecture"), "{message}");
    assert!(!matches!(release.run(), Ok(true)));
    let loader = b"/lib64/ld-linux-x86-64.so.2\0";
    if let Some(at) = test_binary.windows(loader.len()).position(|window| window == loader) {
        let mut altered = test_binary;
        altered[at..at + 6].copy_from_slice(b"/lib65");
        assert_obstacle(
            &Release::new(&altered),
            &["/lib65/ld-linux-x86-64.so.2", "another system"],
        );
    }
}

#[test]
fn an_unknown_format_is_a_warning() {
    for serve in [&b"exit 0\n"[..], b"\xef\xbb\xbf#!/bin/sh\nexit 0\n"] {
        let found = Release::new(serve).findings();
        assert_eq!((found.obstacles.len(), found.warnings.len()), (0, 1), "{found:?}");
    }
}

#[test]
fn a_migration_is_checked_if_there_is_one() {
    let release = Release::new(b"#!/bin/sh\n");
    release.write("migrate", b"#!/opt/none/psql\n");
    let migrates = |migrates| release.check(&Programs::default(), migrates);
    assert_eq!(migrates(false), Findings::default());
    assert!(migrates(true).obstacles[0].contains("the first line of bin/migrate"));
}

#[test]
fn configured_files_and_accounts_must_exist() {
    let dir = tempfile::tempdir().unwrap();
    let directories = Directories { releases: dir.path().into(), state: dir.path().into() };
    let file = |name: &str, optional| EnvironmentFile { path: dir.path().join(name), optional };
    fs::write(dir.path().join("no-equals"), "A=1\nB\n").unwrap();
    let obstacles = |programs: Programs| check_host(&programs, &directories).obstacles;
    let with_file =
        |file| obstacles(Programs { environment_files: vec![file], ..Programs::default() });
    assert_eq!(obstacles(Programs::default()), [""; 0]);
    assert_eq!(with_file(file("gone", true)), [""; 0], "an optional file may be missing");
    let cases = [
        (with_file(file("gone", false)), "read environment file"),
        (with_file(file("no-equals", false)), "line 2: has no `=`"),
        (
            obstacles(Programs {
                working_directory: Some("/no/such".into()),
                ..Programs::default()
            }),
            "working_directory /no/such",
        ),
        (
            obstacles(Programs { user: Some("no-such-user".into()), ..Programs::default() }),
            "there is no user no-such-user",
        ),
        (
            obstacles(Programs { group: Some("no-such-group".into()), ..Programs::default() }),
            "there is no group no-such-group",
        ),
    ];
    for (found, expected) in cases {
        assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
    }
}

#[test]
fn owner_only_directory_blocks_and_group_directory_warns() {
    let dir = tempfile::tempdir().unwrap();
    let other = Account { user: "www".into(), uid: 3_999_999_999, gid: 3_999_999_999 };
    let with_mode = |mode| {
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
        check_access(Some(&other), dir.path(), "releases are below it")
    };
    let found = with_mode(0o700);
    assert!(
        found.obstacles[0].starts_with("user www (3999999999:3999999999) may not enter"),
        "{found:?}"
    );
    assert!(found.obstacles[0].ends_with("chmod o+x"), "{found:?}");
    let found = with_mode(0o710);
    assert_eq!((found.obstacles.len(), found.warnings.len()), (0, 1), "{found:?}");
    assert_eq!(with_mode(0o711), Findings::default());
}

#[test]
fn a_conflicting_listener_is_found_with_its_pid() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let found: Vec<Listener> = listeners_at(&[address]).into_iter().map(with_owner).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(TcpListener::bind(address).is_err(), "the port should be in use");
    assert!(
        port_taken_message(&found[0]).contains(&format!("(pid {})", std::process::id())),
        "{}",
        port_taken_message(&found[0])
    );
    let other_address = SocketAddr::new([127, 0, 0, 2].into(), address.port());
    assert_eq!(listeners_at(&[other_address]), [], "another address is not affected");
    // Closing is not enough: a process that another test is starting may still hold a copy of the
    // socket.
    Socket::from(listener).shutdown(std::net::Shutdown::Both).unwrap();
    assert_eq!(listeners_at(&[address]), []);
    let wildcard = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = wildcard.local_addr().unwrap().port();
    assert_eq!(listeners_at(&[SocketAddr::new([127, 0, 0, 1].into(), port)]).len(), 1);
    assert_eq!(
        listeners_at(&[SocketAddr::new(Ipv6Addr::LOCALHOST.into(), port)]),
        [],
        "IPv6 is free"
    );
}

#[test]
fn socket_table_scan_stops_at_first_connection() {
    let line = |state| format!("0: 00000000:1F90 00000000:0000 {state} 0:0 00:0 0 0 0 4711 1\n");
    let text =
        ["sl local_address\n".to_owned(), line("0A"), line("0A"), line("01"), line("06")].concat();
    let mut table = text.as_bytes();
    assert_eq!(listeners::listeners(&mut table).count(), 2);
    assert_eq!(table, line("06").as_bytes());
}

#[test]
fn ipv6_wildcard_listener_conflicts_only_if_it_is_dual_stack() {
    for only_ipv6 in [true, false] {
        let wildcard = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
        wildcard.set_only_v6(only_ipv6).unwrap();
        wildcard.bind(&SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0).into()).unwrap();
        wildcard.listen(1).unwrap();
        let port = wildcard.local_addr().unwrap().as_socket().unwrap().port();
        let found = listeners_at(&[SocketAddr::new([127, 0, 0, 1].into(), port)]);
        assert_eq!(found.is_empty(), only_ipv6, "{found:?}");
    }
}
