//! Plays each command with each host off, restored from a snapshot, or cut at each request.

mod addresses;
pub(crate) mod machine;
mod rebuilds;
mod sites_file;
mod world;

use std::{collections::BTreeMap, fs, rc::Rc};

use api::{Exit, Operation, fake::OperatorRequest};

use self::world::{Snapshot, World};
use crate::{
    inspect::caddy::SITES_DIR,
    record::{
        FleetRecord,
        files::{CONFIG_DIR, TLS_DIR},
    },
    session::limits,
};

const PASSWORD: &str = "respond 401";

/// h1 and h2 run `web` and its site, and h3 a worker. Also returns two earlier states: before h2
/// had the site, and before the site had its password. The numeric domains need no DNS.
async fn fleet() -> (Rc<World>, [Snapshot; 2]) {
    let world = World::new(4).await;
    fs::write(world.home.path().join("password"), PASSWORD).unwrap();
    let file = "version = 1\nfleet = 'prod'\nservice.worker.hosts = ['h2', 'h3']";
    fs::write(world.home.path().join("worker.toml"), file).unwrap();
    let run = async |commands: &[&str]| {
        for command in commands {
            world.command(command).await.expect(command);
        }
        world.snapshot()
    };
    let first = run(&[
        "setup h1 --service web --port 8080 --domain 127.1",
        "setup h2",
        "setup h3 --only --service worker",
    ])
    .await;
    let second =
        run(&["setup --service web --front h2", "add-person people.eve.role='admin'"]).await;
    run(&[
        "setup --service web --domain 127.1,127.2 --directives ~/password --maintenance-page ~/password",
        "add-person people.eve.role='viewer'",
    ]).await;
    (world, [first, second])
}

impl World {
    /// Each host's settings and sites, on its disk and as loaded.
    fn state(&self) -> BTreeMap<String, String> {
        let mut state = BTreeMap::new();
        for machine in self.machines.borrow().iter() {
            let mut caddy = machine.caddy.clone();
            // Caddy reads a page at each request.
            caddy.retain(|name, _| !name.ends_with(".html"));
            for (kind, files) in [
                ("disk", machine.folder(CONFIG_DIR)),
                ("disk", machine.folder(SITES_DIR)),
                ("loaded", machine.agent.clone().unwrap_or_default().0),
                ("loaded", caddy),
            ] {
                let host = machine.number;
                state.extend(
                    files.into_iter().map(|(name, it)| (format!("h{host} {kind} {name}"), it)),
                );
            }
        }
        state
    }

    fn assert_state(&self, expected: &BTreeMap<String, String>, case: &str) {
        let state = self.state();
        for key in state.keys().chain(expected.keys()) {
            assert_eq!(state.get(key), expected.get(key), "{key} after {case}");
        }
    }

    fn assert_site_is_whole(&self, hosts: &[usize], case: &str) {
        for host in hosts {
            let caddy = &self.machines.borrow()[*host].caddy;
            let Some(site) = caddy.get("web.caddy") else { continue };
            assert!(site.contains("127.1, 127.2") && site.contains("web.directives"), "{case}");
            assert_eq!(caddy["web.directives"], PASSWORD, "{case}");
        }
    }

    /// A cut at a request that changes nothing equals one at the next request.
    async fn cut_and_repeat(
        self: &Rc<Self>,
        command: &str,
        intact: &[usize],
        expected: &BTreeMap<String, String>,
    ) {
        let start = self.snapshot();
        for budget in 1.. {
            let case = format!("{command}, cut after {budget} changes");
            self.restore(&start);
            self.budget.set(budget);
            let result = self.command(command).await;
            self.budget.set(usize::MAX);
            self.assert_site_is_whole(intact, &case);
            if result.is_ok() {
                return self.assert_state(expected, &case);
            }
            self.command(command).await.expect(&case);
            self.assert_state(expected, &case);
        }
    }
}

/// `needed` are the hosts without which the command must change nothing.
async fn play(command: &str, needed: &[usize]) {
    let (world, earlier) = fleet().await;
    let start = world.snapshot();
    let unchanged = world.state();
    if command.starts_with("setup") {
        world.command(&format!("{command} --dry-run")).await.unwrap();
        assert_eq!(*world.machines.borrow(), start.machines);
    }
    world.command(command).await.unwrap();
    let expected = world.state();
    assert_ne!(expected, unchanged);
    world.command("setup").await.unwrap();
    let settled = world.state();

    for host in 0..3 {
        let case = format!("{command}, with host {host} off");
        world.restore(&start);
        world.machines.borrow_mut()[host].is_off = true;
        if command.starts_with("setup") {
            let dry_run = world.command(&format!("{command} --dry-run")).await;
            assert_eq!(dry_run.is_err(), needed.contains(&host), "{case}: {dry_run:?}");
        }
        let result = world.command(command).await;
        assert_eq!(result.is_err(), needed.contains(&host), "{case}: {result:?}");
        world.assert_state(if result.is_ok() { &expected } else { &unchanged }, &case);

        for snapshot in &earlier {
            let case = format!("{command}, with host {host} restored");
            world.restore(&start);
            world.machines.borrow_mut()[host] = snapshot.machines[host].clone();
            world.command(command).await.expect(&case);
            world.command("setup").await.expect(&case);
            world.assert_state(&settled, &case);
        }
    }

    world.restore(&start);
    world.cut_and_repeat(command, &[0, 1], &expected).await;
}

#[tokio::test]
async fn new_host_converges() {
    play("setup h4", &[0, 1, 2]).await;
}

#[tokio::test]
async fn new_domain_converges() {
    play("setup --service web --domain 127.1,127.2,127.3", &[0, 1, 2]).await;
}

#[tokio::test]
async fn fleet_file_converges() {
    play("setup --file ~/worker.toml --yes", &[0, 1, 2]).await;
}

#[tokio::test]
async fn local_setting_converges() {
    play("configure store.keep_releases=9 h1", &[0]).await;
}

#[tokio::test]
async fn new_check_port_converges() {
    play("configure service.web.balancer.port=7000 h1 h2", &[0, 1, 2]).await;
}

#[tokio::test]
async fn removed_person_converges() {
    play("remove-person eve", &[0, 1, 2]).await;
}

#[tokio::test]
async fn removed_backend_converges() {
    play("remove web h2", &[0, 1, 2]).await;
}

#[tokio::test]
async fn removed_service_converges() {
    play("remove web", &[0, 1, 2]).await;
}

#[tokio::test]
async fn uninstalled_host_converges() {
    let (world, _) = fleet().await;
    let start = world.snapshot();
    world.command("uninstall h2").await.unwrap();
    let expected = world.state();
    assert!(!expected["h1 loaded web.caddy"].contains("192.0.2.2"));
    assert!(!expected["h3 loaded 30-inventory.toml"].contains("192.0.2.2"));

    world.restore(&start);
    world.cut_and_repeat("uninstall h2", &[0], &expected).await;
}

#[tokio::test]
async fn update_of_a_restored_front_host_converges() {
    let (world, earlier) = fleet().await;
    let expected = world.state();
    for snapshot in earlier {
        world.machines.borrow_mut()[1] = snapshot.machines[1].clone();
        world.command("export").await.unwrap();
        world.cut_and_repeat("setup", &[0], &expected).await;
    }
}

/// Without optimisation, `recover` needs more stack than a test's thread has.
fn on_main_stack(test: impl AsyncFnOnce() + Send + 'static) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let thread = std::thread::Builder::new().stack_size(8 << 20);
    thread.spawn(move || runtime.block_on(test())).unwrap().join().unwrap();
}

#[test]
fn recovery_of_a_restored_front_host_converges() {
    on_main_stack(async || {
        let (world, earlier) = fleet().await;
        let expected = world.state();
        assert_eq!(world.command("recover").await.unwrap(), "");

        for snapshot in earlier {
            world.machines.borrow_mut()[1] = snapshot.machines[1].clone();
            let start = world.snapshot();
            let steps = world.command("recover").await.unwrap();
            assert!(steps.contains("give h2 the settings"), "{steps}");
            world.assert_state(&expected, "recover");

            world.restore(&start);
            world.cut_and_repeat("recover", &[0], &expected).await;
            assert_eq!(world.command("recover").await.unwrap(), "");
        }
    });
}

#[test]
fn restored_majority_undoes_no_password_unless_the_user_chooses_that() {
    on_main_stack(async || {
        let (world, [_, earlier]) = fleet().await;
        let expected = world.state();
        // A colleague has set the password, so this machine's copy lacks it too.
        let h3 = world.machines.borrow()[2].clone();
        world.restore(&earlier);
        world.machines.borrow_mut()[2] = h3;
        let start = world.snapshot();

        for command in ["recover", "setup", "export"] {
            let failure = world.command(command).await.unwrap_err();
            assert!(failure.text.contains("service.web.site.directives"), "{}", failure.text);
            assert!(failure.next.unwrap().contains("recover --keep h3"));
            assert!(*world.machines.borrow() == start.machines, "{command}");
        }

        world.command("recover --keep h3").await.unwrap();
        world.assert_state(&expected, "keeping h3");
        assert_eq!(world.command("recover").await.unwrap(), "");

        world.restore(&start);
        world.command("recover --keep h1").await.unwrap();
        let state = world.state();
        assert!(!state["h1 loaded web.caddy"].contains("web.directives"));
        assert!(!state.values().any(|file| file.contains("viewer")), "{state:#?}");
        assert_eq!(world.command("recover").await.unwrap(), "");
    });
}

/// h1 is lost, and h2 must serve the whole site without it.
async fn play_loss(world: &Rc<World>, command: &str) {
    world.machines.borrow_mut()[0].is_off = true;
    let start = world.snapshot();
    let unchanged = world.state();
    let refusal = world.command("recover").await.unwrap_err();
    assert!(refusal.next.unwrap().contains("--lost h1"));
    world.assert_state(&unchanged, "a refusal");

    world.command(command).await.unwrap();
    let is_removal = |request: &OperatorRequest| {
        let OperatorRequest::Operation(Operation::RemoveHost(it)) = request else { return false };
        it.by.as_ref().is_some_and(|by| by.name == "bob" && by.reason == "it is gone")
    };
    assert!(world.cluster.script().operator_requests.iter().any(is_removal));
    let expected = world.state();
    assert!(!expected["h2 loaded web.caddy"].contains("192.0.2.1"));
    assert!(!expected["h3 loaded 30-inventory.toml"].contains("192.0.2.1"));
    world.assert_site_is_whole(&[1], command);

    world.restore(&start);
    world.cut_and_repeat(command, &[1], &expected).await;
    assert_eq!(world.command(command).await.unwrap(), "");
}

#[test]
fn recovery_without_a_lost_host_converges() {
    on_main_stack(async || {
        let (world, _) = fleet().await;
        play_loss(&world, "recover --lost h1").await;
    });
}

#[test]
fn recovery_moves_the_site_of_a_lost_front_host() {
    on_main_stack(async || {
        let (world, _) = fleet().await;
        world.command("setup --service web --no-front h2").await.unwrap();
        play_loss(&world, "recover --lost h1 --front h2").await;
    });
}

#[tokio::test]
async fn restored_host_gets_the_account_of_a_service_that_it_has_missed() {
    let (world, _) = fleet().await;
    let before = world.snapshot().machines.remove(1);
    world.command("setup --file ~/worker.toml --yes").await.unwrap();
    world.machines.borrow_mut()[1] = before;

    world.command("remove-person eve").await.unwrap();
    assert!(world.state().contains_key("h2 loaded 40-service-worker.toml"));
}

#[tokio::test]
async fn hosts_trust_each_other_throughout_a_new_ca() {
    for budget in 1.. {
        let world = World::new(2).await;
        world.command("setup h1 h2 --service web").await.unwrap();
        let read = |name: &str| -> Vec<String> {
            let path = format!("{TLS_DIR}/{name}");
            world.machines.borrow().iter().map(|it| it.disk[&path].clone()).collect()
        };
        let old_ca = read("ca.crt").remove(0);
        let old_certificates = read("tls.crt");
        let settings = world.state();

        world.budget.set(budget);
        let result = world.command("replace-ca").await;
        world.budget.set(usize::MAX);
        let new_ca = fs::read_to_string(world.folder().join("ca/ca.crt")).unwrap();
        assert_ne!(new_ca, old_ca);
        for certificate in read("tls.crt") {
            let issuer = if old_certificates.contains(&certificate) { &old_ca } else { &new_ca };
            assert!(read("ca.crt").iter().all(|it| it.contains(issuer.trim())), "cut at {budget}");
        }

        world.command("replace-ca").await.unwrap();
        assert!(read("ca.crt").iter().all(|it| it.trim() == new_ca.trim()), "cut at {budget}");
        world.assert_state(&settings, "a new CA");
        if result.is_ok() {
            break;
        }
    }
}

#[tokio::test]
async fn restored_host_keeps_a_later_edit() {
    let (world, [_, earlier]) = fleet().await;
    let mut machine = earlier.machines[1].clone();
    machine.disk.insert(format!("{SITES_DIR}/web.html"), "edited".into());
    machine.disk.insert(format!("{CONFIG_DIR}/own.toml"), "# edited".into());
    world.machines.borrow_mut()[1] = machine;

    world.command("setup").await.unwrap();
    world.assert_site_is_whole(&[0, 1], "setup");
    let state = world.state();
    assert_eq!([&state["h2 disk web.html"], &state["h2 disk own.toml"]], ["edited", "# edited"]);
}

#[tokio::test]
async fn edited_option_in_a_snapshot_removes_no_password() {
    let (world, [_, earlier]) = fleet().await;
    let mut machine = earlier.machines[1].clone();
    let site = machine.disk.get_mut(&format!("{SITES_DIR}/web.caddy")).unwrap();
    *site = site.replace(r#""compresses":true"#, r#""compresses":false"#);
    world.machines.borrow_mut()[1] = machine;

    world.command("setup").await.unwrap();
    world.assert_site_is_whole(&[0, 1], "setup");
    assert!(!world.state()["h1 loaded web.caddy"].contains("encode"));
}

#[tokio::test]
async fn changes_on_both_sides_of_a_partition_are_kept() {
    let (world, _) = fleet().await;
    let start = world.snapshot();
    world.command("configure store.keep_releases=7 h1").await.unwrap();
    let changed = world.snapshot().machines.remove(0);

    world.restore(&start);
    world.command("configure store.keep_releases=8 h2").await.unwrap();
    world.command("configure store.keep_releases=9 h2").await.unwrap();
    world.machines.borrow_mut()[0] = changed;
    world.command("setup").await.unwrap();
    assert_eq!(world.state()["h1 loaded mine.toml"], "store.keep_releases=7");
}

#[tokio::test]
async fn abandoned_check_port_is_taken_out_of_caddy() {
    let (world, _) = fleet().await;
    let undo = "configure #nothing h1 h2";
    world.command(undo).await.unwrap();
    let start = world.snapshot();
    let expected = world.state();
    for budget in 1..20 {
        world.restore(&start);
        world.budget.set(budget);
        let result = world.command("configure service.web.balancer.port=7000 h1 h2").await;
        world.budget.set(usize::MAX);
        world.command(undo).await.unwrap();
        world.assert_state(&expected, &format!("{budget} changes: {result:?}"));
    }
}

#[tokio::test]
async fn invalid_file_is_repaired_while_another_host_is_off() {
    let (world, _) = fleet().await;
    world.machines.borrow_mut()[0].disk.insert(format!("{CONFIG_DIR}/mine.toml"), "bad=1".into());
    world.machines.borrow_mut()[1].is_off = true;
    world.command("configure #good h1").await.unwrap();
    assert_eq!(world.state()["h1 loaded mine.toml"], "#good");
}

#[tokio::test]
async fn export_needs_no_particular_host() {
    let (world, _) = fleet().await;
    let expected = world.command("export").await.unwrap();
    world.machines.borrow_mut()[0].is_off = true;
    assert_eq!(world.command("export").await.unwrap(), expected);

    world.budget.set(0);
    assert_eq!(world.command("export").await.unwrap_err().exit, Exit::Unavailable);
}

#[tokio::test]
async fn file_is_not_stale_against_its_own_changes() {
    let (world, _) = fleet().await;
    let serial = spare(&world).serial;
    let apply = async |count: u8| {
        let text = format!(
            "version = 1\nfleet = 'prod'\nserial = {serial}\nsettings.store.keep_releases = {count}"
        );
        fs::write(world.home.path().join("prod.toml"), text).unwrap();
        world.command("setup --file ~/prod.toml --yes").await
    };
    apply(10).await.unwrap();
    apply(20).await.unwrap();
    world.command("setup --unset store.keep_releases").await.unwrap();
    assert_eq!(apply(30).await.unwrap_err().exit, Exit::Rejected);
}

#[tokio::test]
async fn second_project_cannot_take_the_site() {
    let (world, _) = fleet().await;
    world.owner.set(Some("shop"));
    let refusal = world.command("setup --service web --domain 127.9").await.unwrap_err();
    assert!(refusal.next.unwrap().contains("setup h1 --service blog-web --domain 127.9"));
    world.command("setup --service web --no-domain").await.unwrap_err();
}

#[tokio::test]
async fn bans_return_only_if_all_hosts_were_restored() {
    let (world, [earlier, _]) = fleet().await;
    let ban = r#"{"ban":"person eve","reason":"left","added_at_ms":1}"#;
    fs::write(world.folder().join("bans/eve.json"), ban).unwrap();

    for (restored, expected) in [(2, 0), (3, 1)] {
        world.machines.borrow_mut()[..restored].clone_from_slice(&earlier.machines[..restored]);
        world.command("setup").await.unwrap();
        let is_ban = |it: &&_| matches!(it, OperatorRequest::Operation(Operation::AddBan(_)));
        assert_eq!(
            world.cluster.script().operator_requests.iter().filter(is_ban).count(),
            expected
        );
    }
}

#[tokio::test]
async fn rebuild_lists_the_newest_limits() {
    let (world, _) = fleet().await;
    let gate = |approvals: u8| format!("gate = [{{ name = 'review', approvals = {approvals} }}]");
    let client = api::Client::new(vec![world.cluster.address().clone()]);
    limits::remember(&world.folder(), &client, true, |_| gate(2)).await.unwrap();
    let describe = |record: &_| limits::describe(&world.folder(), record).unwrap().concat();

    let mut record = spare(&world);
    for expected in ["eve (viewer)", "person bob", "review.approvals = 2"] {
        assert!(describe(&record).contains(expected), "{}", describe(&record));
    }

    // 0.6.0 updates only the record.
    record.services.values_mut().for_each(|it| it.policy = Some(gate(3)));
    assert!(describe(&record).contains("review.approvals = 3"));
    limits::forget(&world.folder(), &"person bob".parse().unwrap()).unwrap();
    assert!(!describe(&record).contains("person bob"));
}

fn spare(world: &World) -> FleetRecord {
    let text = fs::read_to_string(world.folder().join("record.json")).unwrap();
    FleetRecord::decode(&text).unwrap().unwrap()
}
