//! Random fleets, with equal ports, hosts' own settings, shared files and later additions.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    ops::Range,
    rc::Rc,
};

use api::Exit;

use super::{Deployed, RECOVER, World, run};
use crate::record::files::{ConfigFiles, HOST_FILE, HOST_SETTINGS_FILE};

/// Each service with its application, and the domain of its site.
const SERVICES: [(&str, &str, Option<&str>); 5] = [
    ("shop", "a", Some("127.1")),
    ("db", "a", None),
    ("blog", "b", Some("127.2")),
    ("cache", "b", None),
    ("wiki", "c", None),
];
const SHARED_FILE: &str = "50-shared.toml";
const STEPS: usize = 12;

#[derive(Clone, Copy, PartialEq)]
enum Focus {
    Ports,
    HostSettings,
    SharedFiles,
    Everything,
}

struct Game {
    world: Rc<World>,
    seed: u64,
    state: u64,
    focus: Focus,
    releases: Vec<Deployed>,
}

impl Game {
    fn below(&mut self, limit: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.state >> 33).unwrap() % limit
    }

    fn plays(&self, focus: Focus) -> bool {
        [focus, Focus::Everything].contains(&self.focus)
    }

    async fn step(&mut self, number: usize) {
        let host = 1 + self.below(3);
        let services = Vec::from_iter(self.world.files(host).services());
        match self.below(8) {
            _ if services.is_empty() => self.add_service(host).await,
            0 | 1 if self.plays(Focus::HostSettings) => {
                let name = &services[self.below(services.len())];
                self.edit_host(host, name, number);
            }
            2 | 3 if self.plays(Focus::SharedFiles) => {
                if !self.world.files(host).0.contains_key(SHARED_FILE) {
                    let line = |name| format!("service.{name}.environment.SHARED = '{number}'\n");
                    let mut lines: Vec<_> = services.iter().map(line).collect();
                    lines.extend((self.below(2) == 0).then(|| "store.keep_releases = 9\n".into()));
                    self.world.append(host, SHARED_FILE, &lines.concat());
                }
            }
            4 if self.plays(Focus::SharedFiles) && self.below(2) == 0 => self.remove_file().await,
            _ => self.add_service(host).await,
        }
    }

    async fn add_service(&mut self, host: usize) {
        let index = self.below(SERVICES.len());
        let (service, application, domain) = SERVICES[index];
        let mut command = format!("setup h{host} --only --service {service}");
        let is_new = self.releases.iter().all(|release| release.service != service);
        let offset = if self.plays(Focus::Ports) { self.below(2) } else { index };
        let port = 3000 + u16::try_from(offset).unwrap();
        let is_in_manifest = domain.is_none() && self.below(2) == 0;
        if is_new && !is_in_manifest {
            command = format!("{command} --port {port}");
            command.extend(domain.map(|domain| format!(" --domain {domain}")));
        }

        match self.world.command(&command).await {
            Ok(_) if is_new => {
                let port = is_in_manifest.then_some(port);
                self.releases.push(Deployed { service, application, port });
            }
            Ok(_) => (),
            Err(refusal) => assert!(
                refusal.exit == Exit::Rejected && refusal.text.contains("is already used by"),
                "seed {}: {command}: {refusal:?}",
                self.seed
            ),
        }
    }

    fn edit_host(&mut self, host: usize, service: &str, number: usize) {
        let file = [HOST_FILE, HOST_SETTINGS_FILE][self.below(2)];
        let (table, line) = match self.below(4) {
            0 => (format!("service.{service}"), format!("address = '192.0.2.{host}'")),
            1 => ("alarms".to_owned(), format!("poll = '{}s'", number + 1)),
            _ => (format!("service.{service}.environment"), format!("OWN = '{number}'")),
        };
        let old = self.world.files(host).0.remove(file).unwrap_or_default();
        let lines = format!("[{table}]\n{line}\n");
        if format!("{old}{lines}").parse::<toml::Table>().is_ok() {
            self.world.append(host, file, &lines);
        }
    }

    async fn remove_file(&self) {
        self.world.run_all(&[&format!("remove-file {SHARED_FILE}")]).await;
        for host in 1..=4 {
            let files = self.world.files(host);
            let left = files.0.iter().find(|(_, text)| text.contains("SHARED"));
            assert_eq!(left, None, "seed {}: h{host} keeps a removed setting", self.seed);
        }
    }

    /// The dry run must change nothing, and name all that the real run names.
    async fn recover(&mut self) -> String {
        let mut command = RECOVER.to_owned();
        if self.below(2) == 0 {
            for entry in fs::read_dir(self.world.home.path()).unwrap().flatten() {
                if entry.file_name() != "backup" {
                    fs::remove_dir_all(entry.path())
                        .or_else(|_| fs::remove_file(entry.path()))
                        .unwrap();
                }
            }
            command += " --replace-ca";
        }
        let world = &self.world;
        let case = format!("seed {}: {command}", self.seed);
        let state = || {
            let local = ["setup.json", "record.json", "ca/ca.crt"];
            (
                world.machines.borrow().clone(),
                local.map(|it| fs::read(world.folder().join(it)).ok()),
            )
        };

        let before = state();
        let plan = world.command(&format!("{command} --dry-run")).await.expect(&case);
        assert_eq!(state(), before, "{case}");
        let output = world.output.take();
        assert_eq!(world.command(&command).await.expect(&case), plan, "{case}");
        output
    }

    fn check_settings(&self, old_hosts: &[ConfigFiles], output: &str) {
        let seed = self.seed;
        let new = self.world.files(4);
        let variables = |files: &ConfigFiles, service: &str| {
            files.value(&["service", service, "environment"]).unwrap_or(toml::Table::new().into())
        };
        for Deployed { service, .. } in &self.releases {
            let mut own = old_hosts.iter().filter(|files| files.services().contains(*service));
            assert!(
                own.any(|old| variables(old, service) == variables(&new, service)),
                "seed {seed}: {service} has the variables of none of its hosts"
            );
            assert!(new.value(&["service", service, "user"]).is_some(), "seed {seed}: {service}");
            assert_eq!(new.value(&["service", service, "address"]), None, "seed {seed}");
        }

        for old in old_hosts.iter().filter(|files| files.host().is_some()) {
            for key in old.changed_keys(&new) {
                let is_expected = match key.split('.').collect::<Vec<_>>()[..] {
                    ["agent" | "inventory" | "cluster" | "people", ..]
                    | ["service", _, "balancer", "from"] => true,
                    ["service", name, ..] => !old.services().contains(name),
                    _ => false,
                };
                assert!(is_expected || output.contains(&key), "seed {seed}: {key} in {output}");
            }
        }
    }

    fn check_ports(&self, old_hosts: &[ConfigFiles]) {
        let seed = self.seed;
        let mut owners = BTreeMap::new();
        let mut moved = Vec::new();
        for release in &self.releases {
            let name = release.service.parse().unwrap();
            let port = |files: &ConfigFiles| files.service_number(&name, &["port"]);
            let old = old_hosts.iter().find_map(port).or(release.port).unwrap();
            let files = self.world.files(4);
            let new = port(&files).or(release.port).unwrap();
            assert_eq!(owners.insert(new, files.has_site(&name)), None, "seed {seed}: port {new}");
            if new != old {
                moved.push((release, old, files.has_site(&name)));
            }
        }

        let mut expected = BTreeSet::new();
        for (release, old_port, is_site) in moved {
            // A port stays in use, and a site takes none from another kind of service.
            assert!(is_site || !owners[&old_port], "seed {seed}: port {old_port}");
            assert!(owners.contains_key(&old_port), "seed {seed}: port {old_port}");
            let partners =
                self.releases.iter().filter(|other| other.application == release.application);
            expected.extend(partners.filter(|_| !is_site).map(|other| other.service.to_owned()));
        }
        assert_eq!(self.world.stopped_services(), expected, "seed {seed}");
    }
}

/// `DEPLOYINATOR_SEEDS` sets the number of seeds.
async fn play(focus: Focus, mut seeds: Range<u64>) {
    if let Ok(count) = env::var("DEPLOYINATOR_SEEDS") {
        seeds.end = seeds.start + count.parse::<u64>().unwrap();
    }
    for seed in seeds {
        let world = World::new(4).await;
        let mut game = Game { world, seed, state: seed, focus, releases: Vec::new() };
        for number in 0..STEPS {
            game.step(number).await;
        }
        game.world.back_up(&game.releases).await;
        let old_hosts = [1, 2, 3].map(|host| game.world.files(host));
        game.world.lose_hosts();

        let output = game.recover().await;
        game.check_settings(&old_hosts, &output);
        game.check_ports(&old_hosts);
        game.remove_file().await;
    }
}

#[test]
fn equal_ports_are_separated() {
    run(|| play(Focus::Ports, 0..4));
}

#[test]
fn hosts_own_settings_return() {
    run(|| play(Focus::HostSettings, 1000..1004));
}

#[test]
fn shared_files_leave_no_copies() {
    run(|| play(Focus::SharedFiles, 2000..2004));
}

#[test]
fn any_fleet_returns() {
    run(|| play(Focus::Everything, 3000..3008));
}
