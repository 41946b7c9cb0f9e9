//! An agent probes a site's service with its domain. So it must know the domain as soon as it can
//! start the service.

use std::fs;

use super::{machine::SITES_PATH, on_main_stack, world::World};

impl World {
    /// Checks the file of each running agent, and the one that the `loaded` hosts had at their last
    /// start or reload.
    fn assert_domains(&self, loaded: &[usize], domains: &str, case: &str) {
        let machines = self.machines.borrow();
        let running = machines.iter().filter(|machine| machine.agent.is_some() && !machine.is_off);
        let current = running.map(|machine| machine.disk.get(SITES_PATH));
        let early = loaded.iter().map(|index| machines[*index].sites_at_load.as_ref());
        for text in current.chain(early) {
            let sites: serde_json::Value = serde_json::from_str(text.expect(case)).unwrap();
            assert_eq!(sites["web"]["domains"].to_string(), domains, "{case}");
        }
    }
}

#[test]
fn agents_know_the_domains_before_they_load_a_service() {
    on_main_stack(async || {
        let world = World::new(4).await;
        let file = "version = 1\nfleet = 'prod'\nhost.h4.ssh = 'h4'\n\
                service.web = { hosts = ['h4'], site.domains = ['127.3'] }";
        fs::write(world.home.path().join("prod.toml"), file).unwrap();
        for (command, loaded, domains) in [
            ("setup h1 h2 --service web --port 8080 --domain 127.1", &[0, 1][..], r#"["127.1"]"#),
            ("setup h3", &[2], r#"["127.1"]"#),
            ("setup --service web --no-domain", &[0, 1, 2], "null"),
            ("setup --service web --port 8080 --domain 127.1", &[0, 1, 2], r#"["127.1"]"#),
            ("setup --service web --domain 127.2", &[], r#"["127.2"]"#),
            ("setup --file ~/prod.toml --yes", &[3], r#"["127.2","127.3"]"#),
        ] {
            world.command(command).await.expect(command);
            world.assert_domains(loaded, domains, command);
        }

        world.command("setup --service web --redirect 127.2").await.unwrap();
        let file = world.machines.borrow()[2].disk[SITES_PATH].clone();
        assert!(file.contains(r#""redirects":["127.2"]"#), "{file}");

        world.machines.borrow_mut()[0].is_off = true;
        world.command("recover --lost h1 --front h2").await.unwrap();
        world.assert_domains(&[], r#"["127.2","127.3"]"#, "recover");
    });
}

#[test]
fn terminal_asks_before_a_domain_is_dropped() {
    on_main_stack(async || {
        let world = World::new(1).await;
        world.command("setup h1 --service web --port 8080 --domain 127.1").await.unwrap();
        for (domains, asks) in [("127.1,127.2", false), ("127.3", true)] {
            world.output.take();
            world.command(&format!("setup --service web --domain {domains}")).await.unwrap();
            let output = world.output.take();
            assert_eq!(output.contains("question: change the hosts"), asks, "{output}");
        }
    });
}
