//! The accounts and hosts of services that share a folder, and of schedulers.

use std::fs;

use api::v1;
use model::Release;

use super::*;

const SHOP: &str = "name = 'shop'
service.web = { command = ['serve'], port = 8080, persistent = ['storage'] }
service.worker = { command = ['work'], persistent = ['storage', 'outbox'] }
service.mailer = { command = ['mail'], persistent = ['outbox'] }
service.search = { command = ['index'], persistent = ['index'] }";
const ONE_HOST: &str = "name = 'shop'
service.web = { port = 8080, persistent = ['storage'], data = 'one-host' }
service.worker = { persistent = ['storage'], data = 'one-host' }";
const BEAT: &str = "name = 'shop'
service.web = { port = 8080 }
service.beat = { command = ['celery', '-A', 'shop', 'beat'] }";

fn manifest(text: &str) -> Definition {
    let text = format!("version = 1\n{text}");
    config::Application::read(&text.parse().unwrap(), &text).unwrap().record
}

impl Fleet {
    /// Bare hosts, and a project in the current folder.
    fn in_project(hosts: usize, text: &str) -> Self {
        Self { manifest: manifest(text), ..Self::default() }.with_new_hosts(hosts)
    }

    fn deploy(&mut self, service: &str, text: &str, data_host: Option<&str>) {
        let release = Release {
            id: "dir-1".parse().unwrap(),
            source: "/releases/1".into(),
            migrates: false,
            schema: None,
            definition: Some(manifest(text).into()),
            secrets: None,
        };
        self.status.services.retain(|status| status.service != service);
        self.status.services.push(v1::ServiceStatus {
            service: service.into(),
            completed: Some(release.into()),
            data_host: data_host.map(Into::into),
            ..Default::default()
        });
    }

    fn leave_project(&mut self) {
        self.manifest = Definition::default();
    }

    fn use_file(&mut self, services: &str) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("prod.toml");
        fs::write(&path, format!("version = 1\nfleet = 'prod'\n{services}")).unwrap();
        self.file = Some(FleetFile::read(&path).unwrap());
    }

    /// Each host's services as `NAME:ACCOUNT`, with ` | ` between the hosts.
    fn layout(&self, options: &str) -> String {
        let describe = |plan: &Edit| {
            let services = plan.settings.services.iter().map(|(name, service)| {
                format!("{name}:{}", service.programs.user.as_deref().unwrap())
            });
            services.collect::<Vec<_>>().join(" ")
        };
        self.plan(options).unwrap().iter().map(describe).collect::<Vec<_>>().join(" | ")
    }

    fn notes(&self, options: &str) -> String {
        self.whole_plan(options).unwrap().service_notes.join("\n")
    }
}

#[test]
fn new_services_with_a_common_folder_get_one_account() {
    let mut fleet = Fleet::in_project(1, SHOP);
    assert_eq!(fleet.layout(""), "mailer:web search:search web:web worker:web");
    assert_eq!(Vec::from_iter(&fleet.plan("").unwrap()[0].setup.accounts), ["search", "web"]);
    assert!(fleet.notes("").contains("worker gets the account of web"));
    assert_eq!(fleet.layout("--service web --service worker --user app"), "web:app worker:app");

    fleet.apply_with("");
    fleet.leave_project();
    fleet = fleet.with_new_hosts(1);
    assert!(fleet.layout("h2 --only --service worker").ends_with("| worker:web"));
    assert!(fleet.layout("h2").ends_with("| mailer:web search:search web:web worker:web"));
}

#[test]
fn later_service_takes_the_account_that_its_partner_has() {
    let mut fleet = Fleet::in_project(1, SHOP);
    fleet.apply_with("--service worker --user app");
    fleet.file(0, "mine.toml").push_str("service.worker = { group = 'staff', metadata = false }");
    // The running release has neither the new service nor the folder.
    fleet.deploy("worker", "name = 'shop'\nservice.worker.command = ['old']", None);

    assert_eq!(fleet.layout("h1 --service web"), "web:app worker:app");
    let plans = fleet.plan("h1 --service web").unwrap();
    let programs = &web(&plans[0]).programs;
    assert_eq!((programs.group.as_deref(), programs.metadata), (Some("staff"), Some(false)));
    assert_eq!(fleet.layout("h1 --service web --user web"), "web:web worker:app");
}

#[test]
fn pushed_manifest_counts_outside_the_project() {
    let mut fleet = Fleet::running(1);
    fleet.deploy("web", SHOP, None);
    assert_eq!(fleet.layout("h1 --service worker"), "web:web worker:web");

    fleet.manifest = manifest("name = 'blog'\nservice.blog.port = 9000");
    assert_eq!(fleet.layout("h1 --service worker"), "web:web worker:worker");
}

#[test]
fn service_of_another_application_is_no_partner() {
    let unnamed = SHOP.replace("name = 'shop'", "");
    for (running, folder, account) in [
        ("name = 'blog'\nservice.web.command = ['serve']", SHOP, "worker"),
        ("name = 'blog'\nservice.web.command = ['serve']", unnamed.as_str(), "worker"),
        ("service.web.command = ['blog']", SHOP, "worker"),
        ("service.web.command = ['serve']\nservice.feed.command = ['feed']", SHOP, "worker"),
        ("service.web.command = ['serve']", unnamed.as_str(), "web"),
    ] {
        let mut fleet = Fleet { manifest: manifest(folder), ..Fleet::running(1) };
        fleet.deploy("web", running, None);
        let options = "h1 --service worker";
        assert_eq!(fleet.layout(options), format!("web:web worker:{account}"), "{running}");
        let warnings = fleet.whole_plan(options).unwrap().warnings_to_confirm.concat();
        assert_eq!(warnings.contains("own persistent folder storage"), account == "worker");
    }
}

#[test]
fn application_is_known_before_its_first_push() {
    let mut fleet = Fleet::in_project(1, "name = 'blog'\nservice.web.port = 8080");
    fleet.apply_with("");
    fleet.manifest = manifest(SHOP);
    assert_eq!(fleet.layout("h1 --service worker"), "web:web worker:worker");
}

#[test]
fn account_of_a_removed_service_stays_with_its_partner() {
    let mut fleet = Fleet::in_project(1, ONE_HOST);
    fleet.apply_with("");
    fleet.hosts[0].facts.files.0.remove(WEB_FILE);
    assert_eq!(fleet.layout("h1 --service web"), "web:web worker:web");

    fleet.manifest = manifest("name = 'blog'\nservice.web.port = 8080");
    assert_eq!(fleet.layout("h1 --service web"), "web:web-2 worker:web");
}

#[test]
fn existing_accounts_stay() {
    let mut fleet = Fleet::default().with_new_hosts(1);
    fleet.apply_with("--service web --service worker");
    fleet.manifest = manifest(SHOP);
    assert_eq!(fleet.layout("h1 --service web --service worker"), "web:web worker:worker");

    // An uninstalled host keeps its accounts and their data.
    let mut fleet = Fleet::in_project(1, ONE_HOST);
    fleet.hosts[0].facts.own_accounts = vec!["worker".into()];
    assert_eq!(fleet.layout(""), "web:worker worker:worker");
    fleet.hosts[0].facts.own_accounts.push("web".into());
    assert_eq!(fleet.layout(""), "web:web worker:worker");
}

#[test]
fn user_option_gives_an_existing_service_only_a_partners_account() {
    let mut fleet = Fleet::default().with_new_hosts(2);
    fleet.apply_with("--service web --service worker");
    let options = "--service worker --user web";
    // Without a manifest that has both, they may be different applications.
    assert!(fleet.plan(options).unwrap()[0].setup.warnings[0].contains("--user is ignored"));
    fleet.manifest = manifest(SHOP);
    assert_eq!(fleet.layout(options), "web:web worker:web | web:web worker:web");
    assert!(fleet.plan(options).unwrap()[0].setup.warnings.is_empty());

    let plans = fleet.plan("--service worker --user other").unwrap();
    assert!(!plans[0].is_change() && plans[0].setup.warnings[0].contains("--user is ignored"));
    fleet.file(1, "mine.toml").push_str("service.worker.user = 'worker'");
    fleet.assert_refused(options, "mine.toml sets the account of worker");
}

#[test]
fn fleet_file_shares_accounts_unless_it_states_them() {
    for (web, worker, expected) in [
        ("", "", "web:web worker:web | worker:web"),
        ("user = 'app'", "", "web:app worker:app | worker:app"),
        ("", "user = 'app'", "web:app worker:app | worker:app"),
        ("user = 'web'", "user = 'worker'", "web:web worker:worker | worker:worker"),
    ] {
        let mut fleet = Fleet::in_project(2, SHOP);
        let services = format!(
            "service.web = {{ hosts = ['h1'], settings = {{ {web} }} }}
             service.worker = {{ hosts = ['h1', 'h2'], settings = {{ {worker} }} }}"
        );
        fleet.use_file(&services);
        assert_eq!(fleet.layout(""), expected);

        fleet.apply_with("");
        let kept = fleet.file.unwrap().kept(&fleet.record.to_fleet_file(""), "ann.lee");
        assert!(!kept.concat().contains("user"), "{kept:?}");
    }
}

#[test]
fn new_service_goes_to_the_data_host() {
    let mut fleet = Fleet::in_project(2, ONE_HOST);
    fleet.apply_with("--service web");
    fleet.deploy("web", ONE_HOST, Some("h1"));
    let options = "--service worker";
    assert_eq!(fleet.layout(options), "web:web worker:web | web:web worker:web");

    // The first push would make h1 the worker's data host.
    fleet.deploy("web", ONE_HOST, Some("h2"));
    let expected = "web:web | web:web worker:web";
    assert_eq!(fleet.layout(options), expected);
    assert!(fleet.notes(options).contains("`deployinator setup h1 --service worker`"));
    fleet.assert_refused("h1 --service worker", "must run on h2");
    assert_eq!(fleet.layout(&format!("{NO_HOSTS} {options}")), expected);

    fleet.use_file("service.worker.hosts = ['h1', 'h2']");
    fleet.apply_with("");
    assert_eq!(fleet.layout(""), expected);
    fleet.deploy("worker", ONE_HOST, Some("h2"));
    assert_eq!(fleet.layout(""), "web:web worker:web | web:web worker:web");
}

#[test]
fn new_partners_start_on_a_common_host() {
    let mut fleet = Fleet::in_project(2, ONE_HOST);
    assert_eq!(fleet.layout(""), "web:web worker:web | web:web worker:web");
    fleet.use_file("service.web.hosts = ['h2']\nservice.worker.hosts = ['h1', 'h2']");
    assert_eq!(fleet.layout(""), " | web:web worker:web");
}

#[test]
fn scheduler_gets_one_host() {
    let mut fleet = Fleet::in_project(2, BEAT);
    assert_eq!(fleet.layout(""), "beat:beat web:web | web:web");
    let command = "`deployinator recover --lost h1 && deployinator setup h2 --service beat`";
    assert!(fleet.notes("").contains(command));
    fleet.apply_with("");
    assert!(fleet.notes("").is_empty());

    fleet.leave_project();
    fleet = fleet.with_new_hosts(1);
    for is_pushed in [false, true] {
        if is_pushed {
            fleet.record.services.values_mut().for_each(|service| service.is_scheduler = false);
            fleet.deploy("beat", BEAT, None);
        }
        assert_eq!(fleet.layout("h3"), "beat:beat web:web | web:web | web:web");
        let plan = fleet.whole_plan("h3").unwrap();
        assert!(plan.warnings_to_confirm.is_empty() && plan.hosts[2].setup.warnings.is_empty());
        assert!(plan.service_notes.concat().contains(command));
    }

    fleet.apply_with("h3");
    fleet.lose(0);
    assert_eq!(fleet.layout("h3 --service beat"), "web:web | beat:beat web:web");
}

#[test]
fn later_scheduler_goes_to_one_host_with_its_folder() {
    let text = "name = 'shop'\nservice.web.persistent = ['db']\nservice.beat.persistent = ['db']";
    let mut fleet = Fleet::in_project(3, text);
    fleet.use_file("service.blog.hosts = ['h1']\nservice.web.hosts = ['h2', 'h3']");
    fleet.apply_with("");
    fleet.file = None;
    let options = format!("{NO_HOSTS} --service beat");
    assert_eq!(fleet.layout(&options), "blog:blog | beat:web web:web | web:web");
    fleet.deploy("web", text, Some("h3"));
    assert_eq!(fleet.layout(&options), "blog:blog | web:web | beat:web web:web");
}

#[test]
fn chosen_hosts_of_a_scheduler_win_with_a_warning() {
    let mut fleet = Fleet::in_project(2, BEAT);
    let options = "--service beat";
    assert_eq!(fleet.layout(options), "beat:beat | beat:beat");
    let warnings = fleet.plan(options).unwrap()[1].setup.warnings.concat();
    assert!(warnings.contains("`deployinator remove beat --host h2`"), "{warnings}");

    fleet.apply_with(options);
    assert_eq!(fleet.with_new_hosts(1).layout("h3"), "beat:beat | beat:beat | beat:beat");
}

#[test]
fn removal_knows_the_accounts_that_setup_has_named() {
    let mut fleet = Fleet::in_project(1, SHOP);
    fleet.apply_with("--service web --service worker");
    fleet.apply_with("--service search --user deploy");
    fleet.hosts[0].facts.record = Some(fleet.record.clone());
    let account = |name: &str| fleet.hosts[0].facts.derived_account(&name.parse().unwrap());
    assert_eq!((account("worker"), account("search")), (Some("web".into()), None));
}
