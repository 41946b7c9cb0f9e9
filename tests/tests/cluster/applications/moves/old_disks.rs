//! A host returns with a copy of its disk from before a move.

use tests::{service_pid, service_pids};

use super::*;

async fn start_exclusive() -> Result<TestFleet> {
    let keys = format!("{IDLE}\ndata = 'exclusive'");
    let fixture = start(TestFleet::headless(1, "")?, &keys).await?;
    poll_until("h2 has a copy of the log", async || {
        tests::cluster_show(&fixture, 0).await.ok().filter(|it| !it.learners.is_empty())
    })
    .await?;
    fs::write(stored(&fixture, 0, "page"), "old")?;
    Ok(fixture)
}

fn restore(fixture: &mut TestFleet, host: usize) -> Result<()> {
    fixture.power_off(host)?;
    fixture.restore_disk(host)?;
    fixture.fleet.start(host)
}

async fn wait_until_only(fixture: &TestFleet, host: usize) -> Result<()> {
    let runs = |host: usize| !service_pids(&fixture.fleet.agents[host]).is_empty();
    poll_until("one copy runs", async || (runs(host) && !runs(1 - host)).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restored_voter_stops_its_copy_without_a_leader() -> Result<()> {
    for discarded in ["h1", "h2"] {
        let mut fixture = start_exclusive().await?;
        fixture.copy_disk(0)?;
        run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
        let pid = service_pid(&fixture.fleet.agents[1])?;

        restore(&mut fixture, 0)?;
        poll_until("h1 learns of the move", async || {
            let log = fs::read_to_string(&fixture.fleet.agents[0].log).ok()?;
            log.contains("its data has moved").then_some(())
        })
        .await?;
        wait_until_only(&fixture, 1).await?;
        assert_eq!(fs::read_to_string(stored(&fixture, 0, "page"))?, "old");

        let recover = format!("cluster recover --lost {discarded} --reason test --yes");
        run_ok(&fixture, &[0, 1], &recover).await?;
        if discarded == "h2" {
            wait_for_output(&fixture, "status", "cluster choose").await?;
            assert!(service_pids(&fixture.fleet.agents[0]).is_empty());
            run_ok(&fixture, &[0], "cluster choose --log --reason test --yes").await?;
        }
        poll_until("the check passes", async || {
            run_ok(&fixture, &[0], "status --check").await.ok()
        })
        .await?;
        wait_until_only(&fixture, 1).await?;
        assert_eq!(service_pid(&fixture.fleet.agents[1])?, pid);

        run_ok(&fixture, &[0], "data move --to h1 --yes").await?;
        wait_until_only(&fixture, 0).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovered_voter_stops_its_copy_before_the_choice() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    fixture.copy_disk(0)?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    restore(&mut fixture, 0)?;
    wait_for_output(&fixture, "status", "lacks changes reported by h2").await?;
    wait_until_only(&fixture, 1).await?;

    fixture.fleet.kill(1)?;
    run_ok(&fixture, &[0], "cluster recover --lost h2 --reason test --yes").await?;
    poll_until("h1 runs its old copy", async || service_pid(&fixture.fleet.agents[0]).ok()).await?;

    fixture.fleet.start(1)?;
    wait_for_output(&fixture, "status", "Either choice keeps that data host").await?;
    wait_until_only(&fixture, 1).await?;

    run_ok(&fixture, &[0], "cluster choose --log --reason test --yes").await?;
    poll_until("the check passes", async || run_ok(&fixture, &[0], "status --check").await.ok())
        .await?;
    wait_until_only(&fixture, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restored_voter_keeps_serving_without_a_move() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    fixture.copy_disk(0)?;
    run_ok(&fixture, &[0], "restart --wait").await?;

    restore(&mut fixture, 0)?;
    // A starting agent has other short-lived processes in its state directory.
    let pid = poll_until("h1 has started the service's program", async || {
        let pid = service_pid(&fixture.fleet.agents[0]).ok()?;
        (fs::read_to_string(format!("/proc/{pid}/comm")).ok()? == "sleep\n").then_some(pid)
    })
    .await?;
    wait_until_only(&fixture, 0).await?;
    wait_for_output(&fixture, "status", "cluster recover --lost h1").await?;
    run_ok(&fixture, &[0, 1], "cluster recover --lost h1 --reason test --yes").await?;
    poll_until("the check passes", async || run_ok(&fixture, &[0], "status --check").await.ok())
        .await?;
    assert_eq!(service_pid(&fixture.fleet.agents[0])?, pid);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restored_learner_stops_its_copy() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    fixture.copy_disk(1)?;
    run_ok(&fixture, &[0], "data move --to h1 --yes").await?;

    restore(&mut fixture, 1)?;
    wait_for_output(&fixture, "events", "its log went back").await?;
    wait_until_only(&fixture, 0).await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    wait_until_only(&fixture, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_data_host_stays_out_and_stops_after_a_restore() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    follow_advice(&fixture, "deployinator data save --to FILE").await?;
    let old = tests::cluster_show(&fixture, 1).await?.cluster;
    fixture.power_off(0)?;
    run_ok(&fixture, &[1], "cluster recover --lost h1 --reason test --yes").await?;
    tests::wait_for_new_cluster(&fixture, 1, &old).await?;
    let mut client = tests::client(fixture.fleet.agents[1].address).await?;
    let by = tests::test_operator("test");
    let mark = api::v1::MarkHostLostRequest { host: "h1".into(), by, undo: false };
    client.mark_host_lost(mark.clone()).await?;

    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "status", "`deployinator recover USER@h1`").await?;
    wait_until_only(&fixture, 0).await?;
    follow_advice(&fixture, "deployinator data restore --from FILE --host h2").await?;
    wait_until_only(&fixture, 1).await?;
    assert_eq!(fs::read_to_string(stored(&fixture, 0, "page"))?, "old");
    let cluster = tests::cluster_show(&fixture, 1).await?;
    assert_eq!((cluster.hosts.len(), cluster.voters.len(), cluster.learners.len()), (1, 1, 0));

    client.mark_host_lost(api::v1::MarkHostLostRequest { undo: true, ..mark }).await?;
    let stands_by = |it: &StatusResponse| tests::host(it, "h1").is_some_and(|it| it.stands_by);
    fixture.wait_at(1, "h1 has joined", stands_by).await?;
    wait_until_only(&fixture, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_host_restored_from_before_the_move_stands_by() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    fixture.copy_disk(1)?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;

    restore(&mut fixture, 1)?;
    wait_for_output(&fixture, "status", "reinstalled or restored").await?;
    assert!(service_pids(&fixture.fleet.agents[1]).is_empty());
    assert!(run_ok(&fixture, &[0], "status --check").await.is_err());

    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("data.tar.zst").display().to_string();
    run_ok(&fixture, &[0], &format!("data save --host h1 --to {archive} --yes")).await?;
    run_ok(&fixture, &[0], &format!("data restore --host h2 --from {archive} --yes")).await?;
    wait_until_only(&fixture, 1).await?;
    assert_eq!(fs::read_to_string(stored(&fixture, 1, "page"))?, "old");

    // A later snapshot has the data.
    fs::remove_dir_all(fixture.fleet.agents[1].state.with_extension("lost"))?;
    fixture.copy_disk(1)?;
    restore(&mut fixture, 1)?;
    wait_until_only(&fixture, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_host_restored_from_before_a_migration_fails_the_check() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    let migrate = async |fixture: &TestFleet, name: &str| {
        let root = fixture.dir().join(name);
        fs::create_dir(&root)?;
        let service = format!("persistent = ['storage']\ndata = 'exclusive'\n{IDLE}");
        let manifest =
            format!("version = 1\nmigrate = ['echo', '{name}']\n[service.web]\n{service}");
        fs::write(root.join("deployinator.toml"), manifest)?;
        run_ok(fixture, &[0], &format!("push {} --wait", root.display())).await
    };
    let wait_until_healthy = async |fixture: &TestFleet| {
        let check = async || run_ok(fixture, &[0], "status --check").await.ok();
        poll_until("the check passes", check).await
    };
    migrate(&fixture, "two").await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    fixture.copy_disk(1)?;
    migrate(&fixture, "three").await?;
    wait_until_healthy(&fixture).await?;

    restore(&mut fixture, 1)?;
    wait_for_output(&fixture, "status", "has data from before a migration").await?;
    wait_until_only(&fixture, 1).await?;
    assert!(run_ok(&fixture, &[0], "status --check").await.is_err());

    migrate(&fixture, "four").await?;
    wait_until_healthy(&fixture).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_host_restored_from_its_earlier_turn_stands_by() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    fixture.copy_disk(1)?;
    run_ok(&fixture, &[0], "data move --to h1 --yes").await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;

    restore(&mut fixture, 1)?;
    wait_for_output(&fixture, "status", "reinstalled or restored").await?;
    poll_until("the obsolete copy stops", async || {
        service_pids(&fixture.fleet.agents[1]).is_empty().then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_host_restored_before_its_first_start_stands_by() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    fixture.copy_disk(1)?;
    run_ok(&fixture, &[0], "stop --reason test --yes --wait").await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    poll_until("the fleet has the receipt", async || {
        let backup = run_ok(&fixture, &[0], "cluster backup --to -").await.ok()?;
        backup.contains("data_receipt").then_some(())
    })
    .await?;

    restore(&mut fixture, 1)?;
    run_ok(&fixture, &[0], "start").await?;
    wait_for_output(&fixture, "status", "reinstalled or restored").await?;
    assert!(service_pids(&fixture.fleet.agents[1]).is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn former_data_host_that_is_ahead_of_the_log_stops_its_copy() -> Result<()> {
    let mut fixture = start_exclusive().await?;
    fixture.fleet.add()?;
    fixture.fleet.start(2)?;
    poll_until("the cluster has three voters", async || {
        let cluster = tests::cluster_show(&fixture, 0).await.ok()?;
        (cluster.voters.len() == 3).then_some(())
    })
    .await?;
    follow_advice(&fixture, "deployinator data save --to FILE").await?;
    let old = tests::cluster_show(&fixture, 1).await?.cluster;

    // Only h1 keeps the second release.
    fixture.copy_disk(1)?;
    fixture.copy_disk(2)?;
    push(&fixture, "two", &format!("{IDLE}\ndata = 'exclusive'")).await?;
    fixture.power_off(0)?;
    fixture.power_off(2)?;
    restore(&mut fixture, 1)?;
    fixture.wait_at(1, "h2 answers", |_| true).await?;
    run_ok(&fixture, &[1], "cluster recover --lost h1 --lost h3 --reason test --yes").await?;
    tests::wait_for_new_cluster(&fixture, 1, &old).await?;
    fixture.restore_disk(2)?;
    fixture.fleet.start(2)?;
    fixture.fleet.add()?;
    fixture.fleet.start(3)?;
    poll_until("the new cluster has three voters", async || {
        tests::cluster_show(&fixture, 1).await.ok().filter(|it| it.voters.len() == 3)
    })
    .await?;
    run_ok(&fixture, &[1], "hosts remove h1 --reason test --yes").await?;
    follow_advice(&fixture, "deployinator data restore --from FILE --host h2").await?;
    wait_until_only(&fixture, 1).await?;

    // A member that never answers lets the first assignment overtake h1's survey of the members.
    fixture.power_off(2)?;
    let _silent = std::net::TcpListener::bind(fixture.fleet.agents[2].address)?;
    fixture.fleet.start(0)?;
    poll_until("h1 is ahead of the log", async || {
        run_ok(&fixture, &[1], "status").await.ok().filter(|it| it.contains("cluster choose"))
    })
    .await?;
    let stops = || {
        let log = fs::read_to_string(&fixture.fleet.agents[0].log).unwrap_or_default();
        log.matches("its data has moved").count()
    };
    poll_until("h1 stops its old copy", async || (stops() > 0).then_some(())).await?;
    wait_until_only(&fixture, 1).await?;

    run_ok(&fixture, &[1], "cluster choose --log --reason test --yes").await?;
    run_ok(&fixture, &[1], "data move --to h1 --yes").await?;
    wait_until_only(&fixture, 0).await?;
    assert_eq!(stops(), 1, "only the old copy stops");
    Ok(())
}
