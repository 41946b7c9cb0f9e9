use api::Exit;
use clap::Parser;
use model::definition::Definition;

use super::*;
use crate::{apply::programs::Build, edit::from_file, inspect::facts::Facts};

mod applications;
mod data;
mod fronts;
mod network;
mod record;
mod sites;

const WEB: &str = "--service web --port 8080 --probe /healthz";
/// Begins options that really name no host.
const NO_HOSTS: &str = "--yes";
const WEB_FILE: &str = "40-service-web.toml";

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    setup: Setup,
}

/// Hosts h1, h2 and so on, to which plans are applied in memory.
#[derive(Default)]
struct Fleet {
    hosts: Vec<Host>,
    members: Option<Vec<(HostId, SocketAddr)>>,
    formed: bool,
    status: StatusResponse,
    findings: Findings,
    record: FleetRecord,
    file: Option<FleetFile>,
    /// That of the current folder.
    manifest: Definition,
}

impl Fleet {
    fn running(hosts: usize) -> Self {
        let mut fleet = Self::default().with_new_hosts(hosts);
        fleet.apply();
        fleet
    }

    fn with_new_hosts(mut self, hosts: usize) -> Self {
        for _ in 0..hosts {
            let number = u8::try_from(self.hosts.len() + 1).unwrap();
            let facts = Facts {
                system: "Linux".into(),
                processor: "x86_64".into(),
                ssh_address: Some([10, 0, 0, number].into()),
                has_systemd: true,
                has_useradd: true,
                ..Facts::default()
            };
            self.hosts.push(Host {
                ssh: format!("h{number}").parse().unwrap(),
                requested_address: None,
                facts,
            });
        }
        self
    }

    fn plan(&self, options: &str) -> Result<Vec<Edit>, Failure> {
        self.whole_plan(options).map(|plan| plan.hosts)
    }

    fn whole_plan(&self, options: &str) -> Result<Plan, Failure> {
        // Options that name no host apply to all.
        let named = self
            .hosts
            .iter()
            .filter(|_| !options.starts_with('h') && !options.starts_with(NO_HOSTS));
        let hosts: Vec<String> = named.map(|host| host.ssh.to_string()).collect();
        let line = format!("setup {} {options}", hosts.join(" "));
        let mut args = Arguments::parse_from(line.split_whitespace()).setup;
        args.manifest = self.manifest.clone();
        if !self.formed && self.file.is_none() {
            args.imply_services();
        }
        let stored = self.imported();
        let mut sites = Vec::from_iter(SiteRequest::from_flags(&args, &stored)?);
        if let Some(file) = &self.file {
            from_file::check_hosts(file, &self.hosts, &stored)?;
            sites = from_file::site_requests(file, &stored)?;
        }
        for request in &mut sites {
            request.fronts.clone_from(&request.options.fronts);
            if request.fronts.is_empty() && !request.options.domains.is_empty() {
                request.fronts.push(self.hosts[0].name());
            }
        }
        let mut planner = Planner {
            transaction: Transaction {
                imported: stored.clone(),
                record: stored,
                hosts: Vec::new(),
                outdated: BTreeSet::new(),
            },
            file: self.file.clone(),
            sites,
            findings: self.findings.clone(),
            status: self.status.clone(),
            args,
            fleet: "prod".parse().unwrap(),
            local: Record { formed: self.formed, ..Record::new("ann.lee".parse().unwrap()) },
            own_name: None,
            ca: Some("our CA".into()),
            members: self.members.clone(),
            programs: Programs(vec![Build { processor: Some("x86_64"), programs: Vec::new() }]),
            hosts: self.hosts.clone(),
        };
        planner.imply_hosts();
        planner.plan()
    }

    fn imported(&self) -> FleetRecord {
        let mut record = self.record.clone();
        let existing = self.hosts.iter().filter(|host| !host.is_new());
        let (returning, members): (Vec<_>, Vec<_>) =
            existing.partition(|it| record.is_returning(it));
        record.retain_hosts(|name| members.iter().any(|host| host.name() == *name));
        record.import(&members);
        returning.into_iter().for_each(|host| record.readmit(host));
        record.stamp(&self.record);
        record
    }

    fn lose(&mut self, host: usize) -> Host {
        self.members.as_mut().unwrap().remove(host);
        self.hosts.remove(host)
    }

    fn apply(&mut self) {
        self.apply_with(WEB);
    }

    fn apply_with(&mut self, options: &str) {
        let Plan { hosts: plans, fronts, mut record, .. } = self.whole_plan(options).unwrap();
        record.stamp(&self.imported());
        self.record = record;
        for front in fronts {
            let host = self.hosts.iter_mut().find(|host| host.name() == front.host.name()).unwrap();
            host.facts.caddy.files = front.files(host.facts.caddy.is_recent());
        }
        self.members = Some(
            plans.iter().map(|plan| (plan.host.name(), plan.settings.agent.advertise)).collect(),
        );
        self.formed = true;
        for (Host { facts, .. }, plan) in self.hosts.iter_mut().zip(plans) {
            facts.record = Some(self.record.copy_for(&plan.host.name()));
            facts.files = plan.after;
            facts.system_files.extend(
                plan.host.missing_system_files().iter().map(|(name, _)| (*name).to_owned()),
            );
            facts.ca = Some("our CA".into());
            (facts.has_state, facts.is_running) = (true, true);
        }
    }

    fn file(&mut self, host: usize, name: &str) -> &mut String {
        self.hosts[host].facts.files.0.entry(name.to_owned()).or_default()
    }

    fn edit(&mut self, host: usize, name: &str, from: &str, to: &str) {
        let text = self.file(host, name);
        assert!(text.contains(from), "{text}");
        *text = text.replace(from, to);
    }

    #[track_caller]
    fn assert_refused(&self, options: &str, cause: &str) {
        let failure = self.plan(options).unwrap_err();
        assert!(failure.text.contains(cause) && failure.next.is_some(), "{failure:?}");
    }
}

fn web(plan: &Edit) -> &config::Service {
    &plan.settings.services[&"web".parse::<model::ServiceName>().unwrap()]
}

#[test]
fn a_new_fleet_gets_tls_and_a_service_account() {
    for options in [WEB, "--service web --port 8080", "--service web"] {
        for plan in Fleet::default().with_new_hosts(3).plan(options).unwrap() {
            assert_eq!(plan.written(), [FLEET_FILE, INVENTORY_FILE, WEB_FILE, HOST_FILE]);
            assert!(
                plan.settings.transport.tls.is_some()
                    && plan.setup.accounts.contains("web")
                    && plan.setup.warnings.is_empty()
            );
            assert_eq!(plan.settings.access.unlisted_may_view, Some(false));
            assert_eq!(web(&plan).programs.user.as_deref(), Some("web"));
        }
    }
}

#[test]
fn a_repeated_run_changes_nothing() {
    for plan in Fleet::running(3).plan(WEB).unwrap() {
        assert!(
            plan.written().is_empty()
                && plan.host.missing_system_files().is_empty()
                && plan.setup.accounts.is_empty()
                && !plan.is_change()
        );
    }
}

#[test]
fn a_run_resumes_after_any_file() {
    let complete = Fleet::default().with_new_hosts(2).plan(WEB).unwrap();
    let files = complete[0].written();
    for count in 0..=files.len() {
        let mut fleet = Fleet::default().with_new_hosts(2);
        let (done, remaining) = files.split_at(count);
        fleet.hosts[0].facts.ca = Some("our CA".into());
        for name in done {
            fleet.file(0, name).clone_from(&complete[0].after.0[*name]);
        }
        let resumed = fleet.plan(WEB).unwrap();
        assert_eq!(resumed[0].written(), remaining);
        assert_eq!(
            [&resumed[0].after, &resumed[1].after],
            [&complete[0].after, &complete[1].after]
        );
    }
}

#[test]
fn added_hosts_cannot_form_a_cluster_by_themselves() {
    let mut fleet = Fleet::running(1).with_new_hosts(4);
    assert!(fleet.plan("").unwrap().iter().all(|plan| plan.settings.cluster.bootstrap_expect == 5));
    fleet.file(0, "90-mine.toml").push_str("cluster.bootstrap_expect = 1");
    fleet.assert_refused("", "would override");
    fleet.members = None;
    assert_eq!(fleet.plan("").unwrap_err().exit, Exit::Unavailable);
}

#[test]
fn agents_restart_only_if_bootstrap_expect_is_no_longer_a_majority() {
    for (added, restarts) in [(2, false), (3, true)] {
        let plans = Fleet::running(3).with_new_hosts(added).plan(WEB).unwrap();
        assert_eq!((plans[0].written(), plans[0].needs_restart), (vec![INVENTORY_FILE], restarts));
    }
}

#[test]
fn edits_are_kept_and_copied_to_new_hosts() {
    let mut fleet = Fleet::running(2).with_new_hosts(1);
    fleet.edit(0, WEB_FILE, "8080", "9090");
    fleet.edit(0, WEB_FILE, "# balancer", "balancer");
    fleet.edit(1, WEB_FILE, "# socket", "socket");
    fleet.edit(1, INVENTORY_FILE, "\"h1\",", "\"h1\", zone = \"a\",");
    let plans = fleet.plan(WEB).unwrap();
    assert_eq!((plans[0].written(), plans[1].written()), (vec![INVENTORY_FILE], vec![]));
    assert!(web(&plans[2]).port() == Some(9090) && web(&plans[2]).balancer.is_some());
    for (plan, warning) in
        plans.iter().zip(["--port is ignored", "add { host = \"h3\"", "differs from that of h2"])
    {
        assert!(plan.setup.warnings[0].contains(warning), "{:?}", plan.setup.warnings);
    }
}

#[test]
fn existing_file_on_new_host_is_merged() {
    let mut fleet = Fleet::default().with_new_hosts(1);
    fleet.file(0, "90-mine.toml").push_str("service.web.environment.A = 'b'");
    let plan = &fleet.plan(WEB).unwrap()[0];
    assert!(plan.setup.accounts.contains("web") && web(plan).environment.len() == 1);
}

#[test]
fn a_second_service_gets_its_own_file_and_account() {
    let plan = &Fleet::running(1).plan("--service api --port 80").unwrap()[0];
    assert_eq!((plan.written(), plan.needs_restart), (vec!["40-service-api.toml"], false));
    assert_eq!(plan.setup.accounts, BTreeSet::from(["api".to_owned()]));
    assert!(plan.setup.warnings[0].contains("cannot listen on port 80"));
}

#[test]
fn a_reinstalled_host_must_be_removed_first() {
    let mut fleet = Fleet::running(3);
    fleet.hosts.pop();
    let mut fleet = fleet.with_new_hosts(1);
    fleet.assert_refused("", "already has a host named h3");
    fleet.members.as_mut().unwrap().pop();
    fleet.apply();
}

#[test]
fn an_unsuitable_host_is_refused() {
    let check = |change: fn(&mut Facts), cause| {
        let mut fleet = Fleet::default().with_new_hosts(2);
        change(&mut fleet.hosts[1].facts);
        fleet.assert_refused(WEB, cause);
    };
    check(|facts| facts.system = "FreeBSD".into(), "h2: it runs FreeBSD");
    check(
        |facts| facts.processor = "aarch64".into(),
        "is aarch64, but the programs are built for x86_64",
    );
    check(|facts| facts.has_systemd = false, "does not run systemd");
    check(|facts| facts.version = Some("deployinatord 0.2.0".into()), "it has deployinatord 0.2.0");
    check(|facts| facts.is_read_only = true, "read-only");
    check(|facts| facts.has_useradd = false, "useradd");
    check(|facts| facts.groups = vec!["web".into()], "a group of that name");
    check(|facts| facts.has_state = true, "not the CA of fleet prod");
    check(|facts| facts.ca = Some("another".into()), "not the CA of fleet prod");
    check(|facts| facts.ports_in_use = vec![7100], "port 7100 is in use");
    check(
        |facts| facts.addresses = vec![([10, 9, 9, 9].into(), "eth0".into())],
        "none of its interfaces",
    );
    check(|facts| facts.ssh_address = Some([127, 0, 0, 1].into()), "other hosts cannot use");
    check(|facts| facts.ssh_address = Some([10, 0, 0, 1].into()), "the same address");
    check(|facts| facts.ssh_address = "fd00::2".parse().ok(), "different IP versions");
}

#[test]
fn invalid_options_are_refused() {
    let fleet = Fleet::default().with_new_hosts(1);
    fleet.assert_refused("--service web --port 8080 --probe healthz", "probe.path");
    fleet.assert_refused("--service web --port 7100", "service.web.port");
    fleet.assert_refused("--service 1web", "1web");
}

#[test]
fn installed_programs_are_kept_whatever_the_processor() {
    let mut fleet = Fleet::default().with_new_hosts(1);
    fleet.hosts[0].facts.processor = "aarch64".into();
    fleet.hosts[0].facts.version = Some("deployinatord 9.0.0".into());
    assert!(fleet.plan(WEB).unwrap()[0].setup.warnings[0].contains("hosts upgrade"));
}

#[test]
fn new_host_copies_settings_of_named_services() {
    let mut fleet = Fleet::running(2);
    let files = &mut fleet.hosts[1].facts.files.0;
    files.insert(
        "40-service-worker.toml".into(),
        "[service.worker]\nuser = 'app'\nlimits.processes = 9".into(),
    );
    files.insert(
        "50-site.toml".into(),
        "service.worker.limits.open_files = 999\nservice.web.run = false".into(),
    );
    let site = "people.bob.role = 'viewer'\nservice.web.run = false";
    fleet.hosts[0].facts.files.0.insert("50-site.toml".into(), site.into());
    let fleet = fleet.with_new_hosts(1);
    for (options, expected) in
        [("--only --service worker", "worker"), ("--service worker", "web worker")]
    {
        let settings = fleet.plan(options).unwrap().remove(2).settings;
        assert_eq!(
            settings.services.keys().map(ServiceName::as_str).collect::<Vec<_>>().join(" "),
            expected
        );
        let worker = &settings.services[&"worker".parse::<ServiceName>().unwrap()].programs;
        assert_eq!(
            (worker.user.as_deref(), worker.limits.processes, worker.limits.open_files),
            (Some("app"), Some(9), Some(999))
        );
        assert_eq!(settings.people.len(), 2, "the other settings of a mixed file are copied");
    }
    let plans = fleet.plan("--only --service worker --user other").unwrap();
    assert_eq!(plans[2].setup.accounts, ["other".to_owned()].into());
    assert!(plans[0].setup.warnings.concat().contains("it keeps web"));
}

#[test]
fn preexisting_account_warns() {
    let mut fleet = Fleet::default().with_new_hosts(1);
    fleet.hosts[0].facts.accounts.insert("backup".into(), 34);
    assert!(
        fleet.plan("--service backup").unwrap()[0].setup.warnings[0]
            .contains("existing account backup")
    );
    fleet.hosts[0].facts.own_accounts.push("backup".into());
    assert_eq!(fleet.plan("--service backup").unwrap()[0].setup.warnings, [""; 0]);
}

#[test]
fn adding_host_warns_if_existing_services_differ() {
    let mut fleet = Fleet::running(2).with_new_hosts(1);
    assert!(fleet.whole_plan("").unwrap().warnings_to_confirm.is_empty());
    fleet.file(0, "40-service-redis.toml").push_str("service.redis.user = 'redis'");
    let warning = fleet.whole_plan("").unwrap().warnings_to_confirm.concat();
    assert!(
        warning
            .contains("h3 will get the services of h1, and run redis, web, although h2 runs web"),
        "{warning}"
    );
    assert!(fleet.whole_plan("--only --service web").unwrap().warnings_to_confirm.is_empty());
}
