//! Restores that meet newer code, and moves that cannot work.

use std::net::TcpListener;

use demo::{fleet::SERVICE_PORT, programs::Released};

use super::*;
use crate::observability::notifications::receiver::Receiver;

const EXCLUSIVE: &str = "command = ['sleep', '1000']\ndata = 'exclusive'";

async fn expect(fixture: &TestFleet, command: &str, code: i32) -> Result<String> {
    let output = timeout(2 * WAIT_TIMEOUT, cli(fixture, command).output())
        .await
        .context(command.to_owned())??;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.code() == Some(code), "{command}: {}: {text}", output.status);
    Ok(text)
}

/// Writes the release `two`, whose migration appends to the file `order`.
fn write_migration(fixture: &TestFleet) -> Result<()> {
    let manifest = format!(
        "version = 1\nmigrate = ['sh', '-c', 'printf +two >> storage/order']\n[service.web]\npersistent = ['storage']\n{EXCLUSIVE}"
    );
    fs::create_dir(fixture.dir().join("two"))?;
    Ok(fs::write(fixture.dir().join("two/deployinator.toml"), manifest)?)
}

async fn saved_fleet(config: &str) -> Result<TestFleet> {
    let fixture = start(TestFleet::headless(1, config)?, EXCLUSIVE).await?;
    fs::write(stored(&fixture, 0, "order"), "paid")?;
    expect(&fixture, "data save web --to night.tar --yes", 0).await?;
    write_migration(&fixture)?;
    Ok(fixture)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_names_another_fleets_archive() -> Result<()> {
    let fixture = saved_fleet("").await?;
    let output = expect(&fixture, "data restore web --from night.tar --yes", 0).await?;
    assert!(!output.contains("the fleet"), "{output}");

    // All test fleets have the same name, so this changes the name in the label.
    let archive = fs::read_to_string(fixture.dir().join("night.tar"))?;
    let mut foreign = archive.replace(r#""fleet":"demo""#, r#""fleet":"test""#);
    let record = foreign.rfind("20 comment=").context("the archive has no checksum")?;
    let checksum = crc32fast::hash(&foreign.as_bytes()[..record]);
    foreign.replace_range(record..record + 20, &format!("20 comment={checksum:08x}\n"));
    fs::write(fixture.dir().join("foreign.tar"), foreign)?;
    let warning = "from the fleet test, but this restores it in the fleet demo";
    for (option, code) in [("", 64), (" --yes", 0)] {
        let restore = format!("data restore web --from foreign.tar{option}");
        let output = expect(&fixture, &restore, code).await?;
        assert!(output.contains(warning), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn printed_commands_repeat_a_missing_migration() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let fixture = saved_fleet(&receiver.webhook_config("ops")).await?;
    expect(&fixture, "push ./two --wait", 0).await?;
    expect(&fixture, "data save web --to two/noon.tar --yes", 0).await?;
    assert!(expect(&fixture, "push ./two --dry-run", 0).await?.contains("noon.tar"));
    let output = expect(&fixture, "data restore web --from two/noon.tar --yes", 0).await?;
    assert!(
        output.contains("the data of web from 20") && !output.contains("migration"),
        "{output}"
    );

    for (source, expected) in [("--from night.tar", "paid+two"), ("--empty", "+two")] {
        let output = expect(&fixture, &format!("data restore web {source} --yes"), 0).await?;
        let (_, advice) = output.split_once("repeat it").context(output.clone())?;
        for command in advice.split('`').filter_map(|it| it.strip_prefix("deployinator ")) {
            expect(&fixture, &format!("{command} --yes"), 0).await?;
        }
        assert_eq!(fs::read_to_string(stored(&fixture, 0, "order"))?, expected);
    }
    receiver.wait_for_message("with empty folders").await?;

    expect(&fixture, "data restore web --from two/deployinator.toml --yes", 5).await?;
    assert!(expect(&fixture, "events", 0).await?.contains("failed: the archive"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn push_and_restore_work_in_either_order() -> Result<()> {
    const RESTORE: &str = "data restore web --from ../night.tar --host h1 --yes";
    let mut old = saved_fleet("").await?;
    expect(&old, "cluster backup --to fleet.backup", 0).await?;
    old.fleet.kill(0)?;
    old.fleet.kill(1)?;
    fs::remove_dir_all(old.dir().join("one"))?;

    for steps in [
        &[(RESTORE, 0), ("push ./two --wait", 0)][..],
        &[("push ./two", 0), (RESTORE, 0)],
        &[
            ("policy set deadlines.stage=5s --service web --yes", 0),
            ("push ./two --wait", 3),
            (RESTORE, 0),
        ],
    ] {
        let mut new = TestFleet::headless(1, "")?;
        AgentCommand::new(new.agent_program(), &new.fleet.agents[0].config)
            .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
        new.fleet.start_all()?;
        new.fleet.wait_until_formed().await?;
        write_migration(&new)?;
        let run = async |command: &str, code| {
            expect(&new, &command.replace("..", &old.dir().to_string_lossy()), code).await
        };
        run("cluster recover --from ../fleet.backup --lost h1 --reason lost --yes", 0).await?;
        new.wait_at(0, "h1 stands by", |it: &StatusResponse| {
            tests::host(it, "h1").is_some_and(|it| it.stands_by)
        })
        .await?;

        run("hosts admit h1 --service web --wait", 1).await?;
        for (command, code) in steps {
            run(command, *code).await?;
        }
        assert_eq!(fs::read_to_string(stored(&new, 0, "order"))?, "paid+two", "{steps:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_move_shows_the_output_and_the_way_back() -> Result<()> {
    let keys = "command = ['sh', '-c', 'test $DEPLOYINATOR_HOST = h1 && exec sleep 1000; echo no runtime; exit 3']\n\
                probe = { kind = 'command', command = ['sh', '-c', 'test $DEPLOYINATOR_HOST = h1'] }\ndata = 'exclusive'";
    let fixture = start(TestFleet::headless(1, "")?, keys).await?;
    let output = expect(&fixture, "data move web --to h2 --yes", 1).await?;
    let (_, advice) = output.split_once("no runtime").context(output.clone())?;
    follow_advice(&fixture, advice).await?;
    expect(&fixture, "status --check", 0).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn move_without_a_grant_stops_nothing() -> Result<()> {
    let fixture = saved_fleet("").await?;
    fs::write(fixture.dir().join("values"), "TOKEN=made-up-value")?;
    expect(&fixture, "secrets import values --service web --wait", 0).await?;
    expect(&fixture, "secrets revoke h2 --service web --yes", 0).await?;
    assert!(expect(&fixture, "data move web --to h2 --yes", 5).await?.contains("secrets grant h2"));
    assert!(!expect(&fixture, "events", 0).await?.contains("move requested"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn move_to_a_taken_port_stops_nothing() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, NOTES).await?;
    let _taken = TcpListener::bind((fixture.fleet.agents[1].address.ip(), SERVICE_PORT))?;
    let output = expect(&fixture, "data move web --to h2 --yes", 5).await?;
    assert!(output.contains("web would not start") && output.contains("port"), "{output}");
    assert!(!expect(&fixture, "events", 0).await?.contains("move requested"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_leaves_an_unrelated_halt_alone() -> Result<()> {
    let fixture = saved_fleet("").await?;
    for (command, code) in [
        ("policy set deadlines.stage=5s --service web --yes", 0),
        ("hosts drain h1 --service web --wait", 0),
        ("push ./two --wait", 3),
        ("data restore web --from night.tar --yes", 0),
    ] {
        expect(&fixture, command, code).await?;
    }
    assert!(!expect(&fixture, "events --details", 0).await?.contains("the data is restored"));
    Ok(())
}

tests::for_each_release!(from level 6: old_agent_restores_a_labelled_archive);

async fn old_agent_restores_a_labelled_archive(release: Released) -> Result<()> {
    let new = saved_fleet("").await?;
    let mut old = TestFleet::headless(1, "")?;
    AgentCommand::new(old.agent_program(), &old.fleet.agents[0].config)
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    old.fleet.agents[0].program = Some(release.agent()?);
    old.fleet.start_all()?;
    wait_for_output(&old, "cluster show", &format!("level {}", release.level)).await?;
    old.set_policy("").await?;
    push(&old, "one", EXCLUSIVE).await?;

    let archive = new.dir().join("night.tar");
    expect(&old, &format!("data restore web --from {} --yes", archive.display()), 0).await?;
    assert_eq!(fs::read_to_string(stored(&old, 0, "order"))?, "paid");
    assert_eq!(fs::read_dir(stored(&old, 0, ""))?.count(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_on_a_drained_host_resumes_the_first_push() -> Result<()> {
    let old = saved_fleet("").await?;
    let mut new = TestFleet::headless(1, "")?;
    AgentCommand::new(new.agent_program(), &new.fleet.agents[0].config)
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    new.fleet.start_all()?;
    new.fleet.wait_until_formed().await?;
    wait_for_output(&new, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    new.set_policy("").await?;
    write_migration(&new)?;

    // These are the steps that a rebuild without a backup prints.
    let archive = old.dir().join("night.tar");
    for (command, code) in [
        ("policy set deadlines.stage=5s --service web --yes", 0),
        ("hosts drain h1 --service web", 0),
        ("push ./two --wait", 3),
        (&format!("data restore web --from {} --host h1 --yes", archive.display()), 0),
        ("hosts admit h1 --service web", 0),
        ("watch web", 0),
    ] {
        expect(&new, command, code).await?;
    }
    assert_eq!(fs::read_to_string(stored(&new, 0, "order"))?, "paid+two");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unlabelled_archive_is_named_before_anything_stops() -> Result<()> {
    let fixture = saved_fleet("").await?;
    expect(&fixture, "push ./two --wait", 0).await?;
    let mut tar = Command::new("tar");
    tar.arg("-cf").arg(fixture.dir().join("own.tar")).arg("storage");
    ensure!(tar.current_dir(stored(&fixture, 0, "..")).status().await?.success());

    let output = expect(&fixture, "data restore web --from own.tar", 64).await?;
    assert!(
        output.contains("unknown release") && output.contains("may lack the migration"),
        "{output}"
    );
    assert!(!expect(&fixture, "events", 0).await?.contains("restore"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn missing_disk_is_neither_served_nor_saved() -> Result<()> {
    tests::with_own_mounts(async || {
        let fixture =
            start(TestFleet::headless(1, "")?, &format!("{IDLE}\ndata = 'exclusive'")).await?;
        let folder = stored(&fixture, 0, "");
        let disk = fixture.dir().join("disk");
        fs::create_dir(&disk)?;
        fs::write(disk.join("page"), "kept")?;
        let mount = async || {
            let status =
                Command::new("mount").arg("--bind").args([&disk, &folder]).status().await?;
            ensure!(status.success());
            Ok(())
        };
        mount().await?;
        run_ok(&fixture, &[0], "restart --wait").await?;

        // The running service now writes to the folder below the mount point.
        ensure!(Command::new("umount").arg("--lazy").arg(&folder).status().await?.success());
        wait_for_output(&fixture, "status", "lacks a disk of web").await?;
        assert!(run_ok(&fixture, &[0], "status --check").await.is_err());
        mount().await?;

        run_ok(&fixture, &[0], "stop web --reason test --wait --yes").await?;
        ensure!(Command::new("umount").arg(&folder).status().await?.success());
        let save = format!("data save web --to {} --yes", fixture.dir().join("web.tar").display());
        let error = run_ok(&fixture, &[0], &save).await.err().context("the save succeeded")?;
        assert!(format!("{error:#}").contains("mount that disk"), "{error:#}");
        run_ok(&fixture, &[0], "start web").await?;
        wait_for_output(&fixture, "status", "mount that disk").await?;
        assert!(tests::service_pids(&fixture.fleet.agents[0]).is_empty());

        mount().await?;
        poll_until("the check passes", async || {
            run_ok(&fixture, &[0], "status --check").await.ok()
        })
        .await?;
        run_ok(&fixture, &[0], &save).await?;
        ensure!(Command::new("umount").arg("--lazy").arg(&folder).status().await?.success());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn full_data_disk_fails_the_check() -> Result<()> {
    tests::with_own_mounts(async || {
        let fixture =
            start(TestFleet::headless(1, "")?, &format!("{IDLE}\ndata = 'exclusive'")).await?;
        let folder = stored(&fixture, 0, "");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=20m", "data"]).arg(&folder);
        ensure!(mount.status().await?.success());
        run_ok(&fixture, &[0], "restart --wait").await?;
        run_ok(&fixture, &[0], "status --check").await?;

        fs::write(folder.join("large"), vec![1; 10 << 20])?;
        wait_for_output(&fixture, "status", "has a full disk at").await?;
        assert!(run_ok(&fixture, &[0], "status --check").await.is_err());
        ensure!(Command::new("umount").arg("--lazy").arg(&folder).status().await?.success());
        Ok(())
    })
    .await
}

/// These are the steps that `recover --from` prints for a renamed service.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drained_host_gets_its_data_before_the_first_start() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    fixture.fleet.start_all()?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    wait_for_output(&fixture, "status web --details", "h1").await?;
    fixture.set_policy("").await?;

    let root = fixture.dir().join("release");
    fs::create_dir_all(fixture.dir().join("storage"))?;
    fs::write(fixture.dir().join("storage/page"), "old")?;
    let mut tar = Command::new("tar");
    ensure!(
        tar.args(["-cf", "old.tar", "storage"])
            .current_dir(fixture.dir())
            .status()
            .await?
            .success()
    );
    fs::create_dir(&root)?;
    let command =
        "['sh', '-c', 'cat storage/page >> storage/seen || touch storage/empty; exec sleep 1000']";
    fs::write(
        root.join("deployinator.toml"),
        format!(
            "version = 1\n[service.web]\npersistent = ['storage']\ndata = 'exclusive'\ncommand = {command}"
        ),
    )?;

    run_ok(&fixture, &[0], "hosts drain h1 --service web --wait").await?;
    run_ok(&fixture, &[0], &format!("push {}", root.display())).await?;
    let archive = fixture.dir().join("old.tar");
    let restore = format!("data restore web --from {} --yes", archive.display());
    poll_until("the host has the release", async || run_ok(&fixture, &[0], &restore).await.ok())
        .await?;
    assert!(!stored(&fixture, 0, "seen").exists());

    run_ok(&fixture, &[0], "hosts admit h1 --service web").await?;
    poll_until("the service reads its data", async || {
        fs::read_to_string(stored(&fixture, 0, "seen")).ok().filter(|it| it == "old")
    })
    .await?;
    Ok(())
}
