//! Hosts that get another address, and sites that refuse their visitors.

use super::{world::Deployment, *};

impl World {
    fn change_address(&self, host: usize, address: &str) {
        self.machines.borrow_mut()[host].new_address = address.parse().ok();
        self.publish();
    }

    /// The command that `recover` and `setup` print, without changing anything.
    async fn proposed_move(self: &Rc<Self>) -> String {
        let before = self.snapshot();
        let mut hints = Vec::new();
        for command in ["recover", "setup", "setup --file ~/worker.toml --yes"] {
            let refusal = self.command(command).await.unwrap_err();
            assert_eq!(refusal.exit, Exit::Rejected, "{refusal:?}");
            assert!(refusal.text.contains("no longer has its address"), "{refusal:?}");
            hints.extend(refusal.next);
        }
        assert!(*self.machines.borrow() == before.machines);
        assert!(hints.iter().all(|hint| *hint == hints[0] && hint.contains("may only be late")));
        hints[0].split('`').nth(1).unwrap().replace("deployinator ", "")
    }

    /// The files of the hosts and of this machine that name the address.
    fn mentions(&self, address: &str) -> Vec<String> {
        let mut files = self.state();
        let saved = fs::read_to_string(self.folder().join("setup.json")).unwrap();
        files.extend([("setup.json".into(), saved), ("record".into(), spare(self).encode())]);
        files.retain(|_, text| text.contains(address));
        files.into_keys().collect()
    }
}

async fn deployed_fleet() -> Rc<World> {
    let (world, _) = fleet().await;
    world.deployment.set(Deployment::Healthy);
    world
}

#[test]
fn only_host_moves_with_the_printed_command() {
    on_main_stack(async || {
        let world = World::new(1).await;
        fs::write(world.home.path().join("worker.toml"), "version = 1\nfleet = 'prod'").unwrap();
        world.command("setup h1 --service web --port 8080 --domain 127.1").await.unwrap();
        world.deployment.set(Deployment::Healthy);
        world.change_address(0, "198.51.100.1");
        let command = world.proposed_move().await;
        assert_eq!(command, "setup h1 --address 198.51.100.1");

        let before = world.snapshot();
        let plan = world.command(&format!("{command} --dry-run")).await.unwrap();
        assert!(plan.contains("move h1 from 192.0.2.1 to 198.51.100.1"), "{plan}");
        assert!(plan.contains("web.caddy") && *world.machines.borrow() == before.machines);

        let summary = world.command(&command).await.unwrap();
        assert!(summary.contains("DNS points https://127.1 to h1"), "{summary}");
        assert_eq!(world.mentions("192.0.2.1"), [""; 0]);
        assert_eq!(world.command("recover").await.unwrap(), "");
    });
}

#[test]
fn move_of_a_front_host_converges() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        world.change_address(0, "198.51.100.1");
        let command = world.proposed_move().await;
        let start = world.snapshot();
        world.command(&command).await.unwrap();
        assert_eq!(world.mentions("192.0.2.1"), [""; 0]);
        let expected = world.state();
        assert!(expected["h2 loaded 45-https-web.toml"].contains("198.51.100.1/32"));
        assert!(expected["h2 loaded web.caddy"].contains("198.51.100.1:8080"));

        world.restore(&start);
        world.cut_and_repeat(&command, &[0, 1], &expected).await;

        // After an interruption, `recover` completes the move or prints its command again.
        for budget in (1..30).step_by(3) {
            world.restore(&start);
            world.budget.set(budget);
            let interrupted = world.command(&command).await;
            world.budget.set(usize::MAX);
            match world.command("recover").await {
                Ok(_) => world.assert_state(&expected, &format!("{budget}: {interrupted:?}")),
                Err(refusal) => assert!(refusal.next.unwrap().contains(&command), "{budget}"),
            }
        }
    });
}

#[test]
fn all_hosts_move_at_once_and_may_swap_addresses() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        for (host, address) in ["192.0.2.2", "192.0.2.1", "198.51.100.3"].into_iter().enumerate() {
            world.change_address(host, address);
        }
        let command = world.proposed_move().await;
        assert_eq!(command, "setup h1 h2 h3 --address 192.0.2.2,192.0.2.1,198.51.100.3");
        let partial = world.command("setup h3 --address 198.51.100.3").await.unwrap_err();
        assert!(partial.text.contains("h1 no longer has"), "{partial:?}");

        let start = world.snapshot();
        world.command(&command).await.unwrap();
        let expected = world.state();
        let entry = r#"host = "h1", address = "192.0.2.2:7100""#;
        assert!(expected["h3 loaded 30-inventory.toml"].contains(entry));
        world.restore(&start);
        world.cut_and_repeat(&command, &[0, 1], &expected).await;
    });
}

#[test]
fn host_moves_while_another_one_is_dead() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        world.machines.borrow_mut()[2].is_off = true;
        world.change_address(1, "198.51.100.2");
        let refusal = world.command("recover --lost h3").await.unwrap_err();
        assert!(refusal.next.unwrap().contains("setup h2 --address 198.51.100.2"));

        let failure = world.command("setup h2 --address 198.51.100.2").await.unwrap_err();
        assert_eq!(failure.exit, Exit::Failed);
        assert!(failure.next.unwrap().contains("recover --lost h3"));
        world.command("recover --lost h3").await.unwrap();
        assert!(world.mentions("192.0.2.2").iter().all(|file| file.starts_with("h3")));
    });
}

#[test]
fn wrong_address_or_machine_changes_nothing() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        let assert_refused = async |command: &str, cause: &str| {
            let before = world.snapshot();
            let refusal = world.command(command).await.unwrap_err();
            assert!(refusal.exit == Exit::Rejected && refusal.text.contains(cause), "{refusal:?}");
            assert!(*world.machines.borrow() == before.machines, "{command}");
        };

        // h4 was made from a snapshot of h2.
        let mut copy = world.machines.borrow()[1].clone();
        copy.agent = None;
        world.change_address(1, "192.0.2.2");
        world.machines.borrow_mut()[3] = copy;
        world.change_address(3, "198.51.100.4");
        assert_refused("setup h4 --address 198.51.100.4", "it is a copy of h2").await;

        world.change_address(1, "198.51.100.2");
        assert_refused("setup h2 --address 198.51.100.9", "none of its interfaces").await;
        assert_refused("setup h2 --address 192.0.2.1", "have the same address").await;
        assert_refused("setup h2 --address 192.0.2.2", "no longer has its address").await;
        world.machines.borrow_mut()[1].disk.insert(format!("{TLS_DIR}/ca.crt"), "other".into());
        assert_refused("setup h2 --address 198.51.100.2", "its CA is not the CA").await;
    });
}

#[test]
fn snapshot_cannot_take_the_place_of_a_live_host() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        let mut copy = world.machines.borrow()[1].clone();
        copy.agent = None;
        world.change_address(1, "198.51.100.2");
        world.command("setup h2 --address 198.51.100.2").await.unwrap();
        world.machines.borrow_mut()[3] = copy;
        world.change_address(3, "198.51.100.4");
        let refusal = world.command("setup h4 --address 198.51.100.4").await.unwrap_err();
        assert!(refusal.text.contains("it is a copy of h2"), "{refusal:?}");

        // The login now leads to the copy, and the cluster still hears from the original.
        world.machines.borrow_mut().swap(1, 3);
        let refusal = world.command("setup h2 --address 198.51.100.4").await.unwrap_err();
        assert!(refusal.text.contains("still reports from 198.51.100.2"), "{refusal:?}");
    });
}

#[test]
fn private_address_gets_no_public_successor() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        world.change_address(2, "10.0.0.3");
        world.command("setup h3 --address 10.0.0.3").await.unwrap();
        world.change_address(2, "198.51.100.3");
        assert_eq!(world.proposed_move().await, "setup h3 --address IP");
    });
}

#[test]
fn fleet_file_moves_no_host_back() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        let file = "version = 1\nfleet = 'prod'\nhost.h3 = { ssh = 'h3', address = '192.0.2.3' }";
        fs::write(world.home.path().join("prod.toml"), file).unwrap();
        world.change_address(2, "198.51.100.3");
        world.command("setup h3 --address 198.51.100.3").await.unwrap();

        let refusal = world.command("setup --file ~/prod.toml --yes").await.unwrap_err();
        assert!(refusal.next.unwrap().contains(r#"address = "198.51.100.3""#));
        assert!(world.command("export").await.unwrap().contains("198.51.100.3"));
    });
}

#[test]
fn snapshot_from_before_a_move_keeps_the_address_that_it_has() {
    on_main_stack(async || {
        let world = deployed_fleet().await;
        let expected = world.state();
        let snapshot = world.machines.borrow()[1].clone();
        world.change_address(1, "198.51.100.2");
        world.command("setup h2 --address 198.51.100.2").await.unwrap();
        world.machines.borrow_mut()[1] = snapshot;
        world.command("setup").await.unwrap();
        world.assert_state(&expected, "a restore");
    });
}

#[test]
fn no_command_succeeds_while_a_deployed_site_refuses_visitors() {
    on_main_stack(async || {
        let (world, _) = fleet().await;
        for (deployment, cause) in [
            (Deployment::None, None),
            (Deployment::Healthy, None),
            (Deployment::Stopped, None),
            (Deployment::Drained, None),
            (Deployment::Down, Some("no host serves web")),
            (Deployment::Unreached, Some("shows the maintenance page on h1")),
        ] {
            world.deployment.set(deployment);
            for command in ["setup --timeout 0s", "recover"] {
                let failure = world.command(command).await.err();
                let case = format!("{command}, {deployment:?}: {failure:?}");
                assert_eq!(failure.is_some(), cause.is_some(), "{case}");
                let Some((failure, cause)) = failure.zip(cause) else { continue };
                assert!(failure.exit == Exit::Failed && failure.text.contains(cause), "{case}");
                assert!(!failure.text.contains("serves worker"), "{case}");
            }
        }
    });
}
