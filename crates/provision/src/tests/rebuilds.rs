//! Backs up fleets of several hosts, loses them, and recovers them on h4.

mod random;

use std::{collections::BTreeSet, fs, panic, rc::Rc, thread};

use api::{Exit, Operation, fake::OperatorRequest};
use model::fleet::{Fleet, Secrets, Service};
use serde_json::{Value, json};

use super::{machine::Machine, world::World};
use crate::{
    backup::STATE_FILE,
    record::files::{CONFIG_DIR, ConfigFiles},
};

const RECOVER: &str = "recover h4 --lost h1 h2 h3 --from ~/backup";

/// The completed release of a service.
struct Deployed {
    service: &'static str,
    application: &'static str,
    /// The port in its manifest.
    port: Option<u16>,
}

impl World {
    async fn run_all(self: &Rc<Self>, commands: &[&str]) {
        for command in commands {
            self.command(command).await.expect(command);
        }
    }

    fn files(&self, host: usize) -> ConfigFiles {
        ConfigFiles(self.machines.borrow()[host - 1].folder(CONFIG_DIR))
    }

    /// Adds lines to a file, as a user on that host would.
    fn append(&self, host: usize, file: &str, lines: &str) {
        let machine = &mut self.machines.borrow_mut()[host - 1];
        machine.disk.entry(format!("{CONFIG_DIR}/{file}")).or_default().push_str(lines);
    }

    async fn back_up(self: &Rc<Self>, releases: &[Deployed]) {
        self.back_up_with(releases, |_| ()).await;
    }

    /// Saves a state that has `releases`, and that `edit` has changed.
    async fn back_up_with(self: &Rc<Self>, releases: &[Deployed], edit: impl FnOnce(&mut Value)) {
        let mut state = json!(Fleet::default());
        for Deployed { service, application, port } in releases {
            let keys = port.map_or(json!({}), |port| json!({ "port": port.to_string() }));
            let id = format!("dir-{application:0>40}");
            state["services"][service] = json!(Service::default());
            state["services"][service]["completed"] = json!([{
                "id": id,
                "source": format!("upload://{id}"),
                "migrates": false,
                "definition": {
                    "name": application,
                    "services": [{ "name": service, "line": 1, "keys": keys }],
                },
            }]);
        }
        edit(&mut state);
        let folder = self.home.path().join("backup");
        fs::create_dir_all(&folder).unwrap();
        let header = json!({ "name": "prod", "voters": [] });
        fs::write(folder.join(STATE_FILE), format!("{header}\n{state}\n")).unwrap();
        self.run_all(&["backup ~/backup"]).await;
    }

    fn lose_hosts(&self) {
        for machine in &mut self.machines.borrow_mut()[..3] {
            *machine = Machine::new(machine.number);
            machine.is_off = true;
        }
    }

    fn stopped_services(&self) -> BTreeSet<String> {
        let script = self.cluster.script();
        let stops = script.operator_requests.iter().filter_map(|request| match request {
            OperatorRequest::Operation(Operation::Stop(stop)) => Some(stop.service.clone()),
            _ => None,
        });
        stops.collect()
    }

    #[track_caller]
    fn assert_said(&self, parts: &[&str]) {
        let output = self.output.borrow();
        assert!(parts.iter().all(|part| output.contains(part)), "{parts:?} in {output}");
    }
}

/// Without optimisation, a rebuild overflows a test's stack. The command line has this larger one.
fn run(test: impl AsyncFnOnce() + Send + 'static) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let thread = thread::Builder::new().stack_size(8 << 20).spawn(move || runtime.block_on(test()));
    thread.unwrap().join().unwrap_or_else(|payload| panic::resume_unwind(payload));
}

/// `web` on h1 needs a file there, and `db` runs on h2. Both hosts are still up.
async fn saved_fleet() -> Rc<World> {
    let world = World::new(4).await;
    world.run_all(&["setup h1 --service web", "setup h2 --only --service db"]).await;
    world.append(1, "50-web.toml", "service.web.environment_files = ['/etc/web.env']\n");
    world.back_up(&[]).await;
    world
}

#[test]
fn dry_run_shows_the_plan_while_production_runs() {
    run(async || {
        let world = saved_fleet().await;
        let before = world.machines.borrow().clone();

        for command in [RECOVER, "recover h4 --from ~/backup", "recover --from ~/backup"] {
            let refusal = world.command(&format!("{command} --dry-run")).await.unwrap_err();
            assert_eq!(refusal.exit, Exit::Rejected);
            assert!(refusal.text.contains("h1, h2 still has an agent's state"), "{refusal:?}");
            world.assert_said(&["restore the releases and data of night", "/etc/web.env"]);
        }
        assert_eq!(world.command(RECOVER).await.unwrap_err().exit, Exit::Rejected);
        assert_eq!(*world.machines.borrow(), before);
    });
}

#[test]
fn dry_run_names_a_service_that_is_newer_than_the_backup() {
    run(async || {
        let world = World::new(4).await;
        world.run_all(&["setup h1 h2 h3 --service web"]).await;
        world.back_up(&[Deployed { service: "web", application: "a", port: None }]).await;
        world.run_all(&["setup h1 --service blog"]).await;
        world.lose_hosts();

        world.run_all(&[&format!("{RECOVER} --dry-run")]).await;
        world.assert_said(&["blog is newer than the backup", "down: [blog]"]);
    });
}

#[test]
fn dry_run_names_a_service_whose_secrets_are_not_in_the_backup() {
    run(async || {
        let world = World::new(4).await;
        world.run_all(&["setup h1 h2 h3 --service web", "setup h1 --service blog"]).await;
        let deployed = |service, application| Deployed { service, application, port: None };
        let entry = json!({ "batch": "0".repeat(32), "by": "ann", "at": 0 });
        let add_secret = |state: &mut Value| {
            let secrets = &mut state["services"]["web"]["secrets"];
            *secrets = json!(Secrets::default());
            secrets["current"] = json!({ "incarnation": 1, "revision": 7 });
            secrets["versions"] =
                json!([{ "id": secrets["current"], "entries": { "TOKEN": entry } }]);
        };
        world.back_up_with(&[deployed("web", "a"), deployed("blog", "b")], add_secret).await;
        world.lose_hosts();

        world.run_all(&[&format!("{RECOVER} --dry-run")]).await;
        world.assert_said(&["the backup lacks the secrets of web: TOKEN", "down: [web]"]);
    });
}

#[test]
fn dry_run_names_a_service_that_was_removed_after_the_backup() {
    run(async || {
        let world = World::new(4).await;
        world.run_all(&["setup h1 h2 h3 --service web", "setup h1 --service blog"]).await;
        let deployed = |service, application| Deployed { service, application, port: None };
        world.back_up(&[deployed("web", "a"), deployed("blog", "b")]).await;
        world.run_all(&["remove blog h1"]).await;
        world.lose_hosts();

        world.run_all(&[&format!("{RECOVER} --dry-run")]).await;
        world.assert_said(&["blog was removed, so its data is not restored", "down: []"]);
    });
}

#[test]
fn missing_certificate_files_stop_no_recovery() {
    const TLS: &str = "tls /etc/ssl/shop.crt /etc/ssl/shop.key";
    run(async || {
        for (directives, has_files, expected) in [
            (format!("{TLS}\n"), true, format!("{TLS}\n")),
            (format!("{TLS}\nencode gzip\n"), false, format!("# {TLS}\nencode gzip\n")),
            (
                format!("{TLS} {{\nclient_auth\n}}\n"),
                false,
                format!("# {TLS} {{\ntls {{\nclient_auth\n}}\n"),
            ),
        ] {
            let world = World::new(4).await;
            fs::write(world.home.path().join("site.caddy"), directives).unwrap();
            let setup = "setup h1 h2 h3 --service web --port 8080 --domain 127.1";
            world.run_all(&[&format!("{setup} --directives ~/site.caddy")]).await;
            world.back_up(&[]).await;
            world.lose_hosts();
            for path in TLS.split(' ').skip(1).filter(|_| has_files) {
                world.machines.borrow_mut()[3].disk.insert(path.to_owned(), "PEM".to_owned());
            }

            world.run_all(&[RECOVER]).await;
            world.assert_said(&["which no backup has: /etc/ssl/shop.crt, /etc/ssl/shop.key"]);
            let files = world.machines.borrow()[3].folder(crate::inspect::caddy::SITES_DIR);
            assert_eq!(files["web.directives"], expected);
        }
    });
}

#[test]
fn colleague_learns_that_a_rebuild_has_undone_a_change_of_directives() {
    run(async || {
        let world = World::new(4).await;
        let spare = world.folder().join("record.json");
        let set_password = async |password: &str| {
            fs::write(world.home.path().join("site.caddy"), format!("basicauth {password}"))
                .unwrap();
            let setup = "setup h1 h2 h3 --service web --port 8080 --domain 127.1";
            world.run_all(&[&format!("{setup} --directives ~/site.caddy")]).await;
            fs::read(&spare).unwrap()
        };
        let own = set_password("old").await;
        world.back_up(&[]).await;
        let colleagues = set_password("new").await;
        fs::write(&spare, own).unwrap();
        world.lose_hosts();
        world.run_all(&[RECOVER]).await;
        assert!(!world.output.borrow().contains("Repeat any change"));

        fs::write(&spare, colleagues).unwrap();
        world.run_all(&["recover h4"]).await;
        world.assert_said(&["Repeat any change", "directives"]);
    });
}

#[test]
fn dry_run_refuses_what_the_rebuild_refuses() {
    run(async || {
        let world = saved_fleet().await;
        world.lose_hosts();
        world.append(4, "99-mine.toml", "metrcs.listen = 1\n");

        let dry_run = world.command(&format!("{RECOVER} --dry-run")).await.unwrap_err();
        assert!(dry_run.text.contains("99-mine.toml"), "{dry_run:?}");
        assert!(dry_run.text.ends_with(&world.command(RECOVER).await.unwrap_err().text));
    });
}

#[test]
fn anything_but_a_whole_backup_is_refused() {
    run(async || {
        let world = saved_fleet().await;
        world.lose_hosts();
        let golden = include_str!("../../../agent/src/membership/recovery/golden2.backup");
        let folder = world.home.path();
        fs::write(folder.join("cut"), &golden[..golden.len() - 9]).unwrap();
        fs::write(folder.join("altered"), golden.replace("\"demo\"", "\"prod\"")).unwrap();
        fs::write(folder.join("other"), golden).unwrap();

        for (name, cause) in [
            ("missing", "No such file"),
            ("cut", "damaged"),
            ("altered", "damaged"),
            ("other", "not of prod"),
        ] {
            for option in [" --dry-run", ""] {
                let command = RECOVER.replace("backup", name) + option;
                let refusal = world.command(&command).await.expect_err(&command);
                assert_eq!(refusal.exit, Exit::Rejected, "{command}");
                assert!(refusal.text.contains(cause), "{refusal:?}");
                assert!(!refusal.next.unwrap().contains("omit"));
            }
        }
    });
}

#[test]
fn file_in_a_folder_means_that_folder() {
    run(async || {
        let world = saved_fleet().await;
        world.lose_hosts();
        for file in ["fleet.backup", "backup.json"] {
            let command = RECOVER.replace("backup", &format!("backup/{file}")) + " --dry-run";
            assert!(world.command(&command).await.unwrap().contains("restore the releases"));
        }
    });
}

#[test]
fn backup_file_may_have_the_name_of_a_folders_index() {
    run(async || {
        let world = saved_fleet().await;
        world.lose_hosts();
        let home = world.home.path();
        fs::copy(home.join("backup").join(STATE_FILE), home.join("backup.json")).unwrap();

        let steps = world.command(&format!("{RECOVER}.json --dry-run")).await.unwrap();
        assert!(!steps.contains("restore the releases"), "{steps}");
    });
}

#[test]
fn second_recovery_from_one_backup_stops_the_same_services() {
    run(async || {
        let world = World::new(5).await;
        world.run_all(&["setup h1 --service web", "setup h2 --only --service db"]).await;
        let deployed = |service, application| Deployed { service, application, port: Some(3000) };
        world.back_up(&[deployed("web", "alpha"), deployed("db", "beta")]).await;
        world.lose_hosts();

        for command in [RECOVER, "recover h5 --lost h4 --from ~/backup"] {
            world.cluster.script().operator_requests.clear();
            world.run_all(&[command]).await;
            assert_eq!(Vec::from_iter(world.stopped_services()), ["db"], "{command}");
            world.assert_said(&["down: [db]"]);

            let mut machines = world.machines.borrow_mut();
            machines[3] = Machine::new(machines[3].number);
            machines[3].is_off = true;
        }
    });
}

#[test]
fn private_address_does_not_become_a_public_one() {
    run(async || {
        let world = saved_fleet().await;
        world.append(2, "10-host.toml", "[service.db]\naddress = '10.8.0.2'\n");
        world.run_all(&["setup"]).await;
        world.lose_hosts();
        world.run_all(&[RECOVER]).await;
        assert_eq!(world.files(4).keys()["service.db.address"], "\"127.0.0.1\"");
    });
}

#[test]
fn missing_file_does_not_end_the_rebuild() {
    run(async || {
        let world = saved_fleet().await;
        let deployed = |service| Deployed { service, application: "shop", port: None };
        world.back_up(&["web", "db"].map(deployed)).await;
        world.lose_hosts();
        world.run_all(&[RECOVER]).await;
        world.assert_said(&["/etc/web.env", "down: [web]"]);
    });
}

#[test]
fn replacement_gets_the_settings_of_a_services_last_host() {
    run(async || {
        let world = saved_fleet().await;
        world.append(
            2,
            "10-host.toml",
            "[service.db]\naddress = '192.0.2.2'\nenvironment.A = 'b'\n",
        );
        world.run_all(&["setup"]).await;
        world.machines.borrow_mut()[1].is_off = true;
        world.run_all(&["recover --lost h2", "setup h3 --only --service db"]).await;

        world.assert_said(&["service.db.address"]);
        let keys = world.files(3).keys();
        assert_eq!(keys["service.db.environment.A"], "\"b\"");
        assert!(!keys.contains_key("service.db.address"));
    });
}

/// 0.7.0 gave a host the part of a later service under another name.
#[test]
fn removal_takes_renamed_copies_unless_they_were_edited() {
    run(async || {
        let world = World::new(3).await;
        world.run_all(&["setup h1 h2 h3 --service web --service worker"]).await;
        let part =
            |name: &str, value: u8| format!("[service.{name}.environment]\nA = \"{value}\"\n");
        world.append(1, "50-debug.toml", &(part("web", 1) + &part("worker", 1)));
        for (host, value) in [(2, 1), (3, 2)] {
            world.append(host, "50-debug.toml", &part("web", 1));
            world.append(host, "50-debug-worker.toml", &part("worker", value));
        }

        world.run_all(&["remove-file 50-debug.toml"]).await;
        let has_copy = [2, 3].map(|host| world.files(host).0.contains_key("50-debug-worker.toml"));
        assert_eq!(has_copy, [false, true]);
        world.assert_said(&["hosts configure 50-debug-worker.toml --remove --host h3"]);
    });
}
