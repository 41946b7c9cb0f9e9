//! The record and the fleet file, on hosts in memory.

use std::fs;

use super::{
    sites::{SHOP, with_caddy},
    *,
};
use crate::record::view;

const FILE: &str = r#"version = 1
fleet = "prod"
settings.people.bob.role = "viewer"

[host]
h1 = { ssh = "h1" }
h2 = { ssh = "h2", settings.agent.zone = "b" }

[service.web]
hosts = ["h1"]
files = ["private.toml"]
settings.port = 8080
site = { domains = ["shop.example.com"], fronts = ["h1"], directives = "web.directives" }

[service.blog]
hosts = ["h2"]
settings.port = 9000
site = { domains = ["blog.example.com"], fronts = ["h2"] }
"#;
const PASSWORD: &str = "respond 401 # sesame\n";

fn read(text: &str) -> Result<FleetFile, Failure> {
    let folder = tempfile::tempdir().unwrap();
    let private = "service.web.environment.TOKEN = 'hunter2'";
    for (name, text) in
        [("prod.toml", text), ("private.toml", private), ("web.directives", PASSWORD)]
    {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let outside = tempfile::NamedTempFile::new().unwrap();
    std::os::unix::fs::symlink(outside.path(), folder.path().join("link")).unwrap();
    FleetFile::read(&folder.path().join("prod.toml"))
}

impl Fleet {
    fn from_file(text: &str) -> Self {
        let mut fleet = with_caddy(Self::default().with_new_hosts(2), "2.9.0");
        fleet.apply_file(text);
        fleet
    }

    fn apply_file(&mut self, text: &str) {
        self.file = Some(read(text).unwrap());
        self.apply_with("");
        self.file = None;
    }

    fn plan_file(&mut self, text: &str) -> Result<Plan, Failure> {
        self.file = Some(read(text)?);
        let plan = self.whole_plan("");
        let file = self.file.take().unwrap();
        plan.map_err(|failure| file.locate(failure))
    }

    fn kept(&self, text: &str) -> Vec<String> {
        read(text).unwrap().kept(&self.record.to_fleet_file(""), "ann.lee")
    }

    fn directives(&self, host: usize) -> Option<&str> {
        self.hosts[host].facts.caddy.files.get("web.directives").map(String::as_str)
    }
}

#[track_caller]
fn assert_unchanged(plan: &Plan) {
    for host in &plan.hosts {
        assert_eq!(host.after, host.host.facts.files);
    }
    assert!(plan.fronts.iter().all(|front| !front.will_reload()));
}

#[test]
fn export_builds_the_same_fleet_and_has_no_password() {
    let mut fleet = Fleet::from_file(FILE);
    let export = fleet.record.to_fleet_file("");
    assert!(!export.contains("hunter2") && !export.contains("sesame"), "{export}");
    assert_eq!(Fleet::from_file(&export).record, fleet.record);
    assert_eq!(fleet.imported(), fleet.record);
    for text in [FILE, &export] {
        assert_unchanged(&fleet.plan_file(text).unwrap());
    }
}

#[test]
fn absence_deletes_nothing() {
    let mut fleet = Fleet::from_file(FILE);
    let text = "version = 1\nfleet = 'prod'\n[service.web.site]";
    assert_unchanged(&fleet.plan_file(text).unwrap());
    let kept = fleet.kept(text).concat();
    for command in ["remove blog", "--disable directives", "private.toml --remove"] {
        assert!(kept.contains(command), "{kept}");
    }
}

#[test]
fn each_deleted_entry_is_named() {
    let policy = "soak = '17s'\ngate = [{ name = 'review', approvals = 1, self_approval = true }]";
    let text = format!("{FILE}[service.blog.policy]\n{policy}")
        .replace("directives =", "trusted_proxy = ['cloudflare'], compress = false, directives =");
    let mut fleet = Fleet::from_file(&text);
    fleet.record.services.first_entry().unwrap().get_mut().policy = Some(policy.to_owned());
    assert_eq!(fleet.kept(&text), [""; 0]);

    for (deleted, expected) in [
        ("settings.people.bob.role = \"viewer\"", "people remove bob"),
        (", settings.agent.zone = \"b\"", "--unset 'agent.zone'"),
        ("files = [\"private.toml\"]", "private.toml --remove"),
        ("trusted_proxy = ['cloudflare'],", "site.trusted_proxy: state an empty list"),
        ("compress = false,", "service.web.site.compress"),
        ("soak = '17s'", "service.blog.policy.soak"),
        (", self_approval = true", "gate.review.self_approval"),
        ("{ name = 'review', approvals = 1, self_approval = true }", "gate.review: "),
    ] {
        let kept = fleet.kept(&text.replace(deleted, ""));
        assert!(kept.len() == 1 && kept[0].contains(expected), "{deleted}: {kept:?}");
    }
}

#[test]
fn setting_of_one_host_does_not_cover_another() {
    let fleet = Fleet::from_file(FILE);
    let role = "people.bob.role = \"viewer\"";
    let text = FILE
        .replace(&format!("settings.{role}"), "")
        .replace("\"h1\" }", &format!("\"h1\", settings.{role} }}"));
    let kept = fleet.kept(&text).concat();
    assert!(kept.contains("people.bob.role") && !kept.contains("people remove"), "{kept}");
}

#[test]
fn bad_input_is_refused_with_its_line() {
    for (from, to, line, cause) in [
        ("version = 1", "version = 2", 1, "version = 1"),
        ("fleet = ", "fleet =\u{a0}", 2, "no-break space"),
        ("\"prod\"", "\"staging\"", 2, "describes fleet staging"),
        ("people.bob", "peple.bob", 3, "peple"),
        ("agent.zone", "agent.zon", 7, "agent.zon"),
        ("hosts = [\"h1\"]", "hosts = [\"h9\"]", 10, "no host h9"),
        ("files =", "file =", 11, "unknown field"),
        ("private.toml", "other.toml", 11, "missing"),
        ("port = 8080", "environment.A = 'b'", 12, "attachment"),
        ("port = 8080", "port = 5432", 12, "5432"),
        ("web.directives", "../ca.key", 13, "outside"),
        ("web.directives", "link", 13, "outside"),
        ("blog.example", "shop.example", 18, "already a domain of web"),
    ] {
        let mut fleet = Fleet::from_file(FILE);
        fleet.hosts[0].facts.ports_in_use = vec![5432];
        let text = fleet.plan_file(&FILE.replace(from, to)).unwrap_err().text;
        assert!(
            text.contains(&format!("prod.toml:{line}: ")) && text.contains(cause),
            "{to}: {text}"
        );
    }
}

#[test]
fn only_keys_that_changed_later_are_stale() {
    let mut fleet = Fleet::from_file(FILE);
    let serial = fleet.record.serial;
    fleet.edit(1, "25-person-bob.toml", "viewer", "admin");
    let wanted = fleet.plan_file(&FILE.replace("zone = \"b\"", "zone = \"c\"")).unwrap().record;

    let stored = fleet.imported();
    let differences = view::differences(&stored, &wanted);
    assert_eq!(differences.len(), 2);
    let stale =
        view::describe(differences.iter().filter(|it| stored.has_changed_since(serial, it)));
    assert_eq!(stale, [r#"~ people.bob.role = "admin" → "viewer"  (h2)"#]);
}

#[test]
fn settings_and_directives_outlive_their_only_host() {
    let mut fleet = Fleet::from_file(FILE);
    fleet.lose(0);
    fleet.apply_with("");
    fleet.apply_with("--service web --front h2");
    assert_eq!(fleet.directives(0), Some(PASSWORD));
    assert!(fleet.file(0, "private.toml").contains("hunter2"));
}

#[test]
fn host_gets_no_private_file_of_another_service() {
    let mut fleet = Fleet::from_file(FILE);
    assert!(!format!("{:?}", fleet.hosts[1].facts.record).contains("hunter2"));
    assert_eq!(FleetRecord::choose(None, &fleet.hosts.iter().collect::<Vec<_>>()), fleet.record);

    fleet.lose(0);
    fleet.record = FleetRecord::choose(None, &[&fleet.hosts[0]]);
    fleet.assert_refused("--service web", "it needs private.toml");
}

#[test]
fn higher_serial_of_a_single_host_is_ignored() {
    let mut fleet = Fleet::from_file(FILE);
    fleet.hosts[0].facts.record.as_mut().unwrap().serial += 9;
    let hosts: Vec<_> = fleet.hosts.iter().collect();
    for spare in [None, Some(fleet.record.clone())] {
        assert_eq!(FleetRecord::choose(spare, &hosts), fleet.record);
    }
}

#[test]
fn site_that_an_older_release_recreated_gets_its_directives_back() {
    let mut fleet = Fleet::from_file(FILE);
    fleet.lose(0);
    let record = std::mem::take(&mut fleet.record);
    fleet.apply_with(SHOP);
    assert_eq!(fleet.directives(0), None);

    fleet.record = record;
    // Another command saves the import, without touching Caddy.
    fleet.record = fleet.imported();
    fleet.apply_with("");
    assert_eq!(fleet.directives(0), Some(PASSWORD));
}

#[test]
fn returning_host_loses_a_role_that_was_removed_meanwhile() {
    let mut fleet = Fleet::from_file(FILE);
    let lost = fleet.lose(0);
    fleet.hosts[0].facts.files.0.remove("25-person-bob.toml");
    fleet.apply_with("");
    fleet.hosts.push(lost);
    fleet.apply_with("");
    assert_eq!(fleet.hosts[1].facts.files.value(&["people", "bob"]), None);
    assert_eq!(fleet.directives(1), Some(PASSWORD));
}

#[test]
fn check_ports_are_unique_and_an_imported_collision_warns() {
    let mut fleet = Fleet::from_file(FILE);
    assert_eq!(fleet.whole_plan("h2 --service web").unwrap().warnings_to_confirm, [""; 0]);
    fleet.edit(0, "45-https-web.toml", "8078", "8079");
    assert!(
        fleet.whole_plan("h2 --service web").unwrap().warnings_to_confirm[0]
            .contains("interrupts its site")
    );
}

#[test]
fn jobs_stay_off_for_later_services() {
    let mut fleet = Fleet::from_file(&format!("jobs = false\n{FILE}"));
    fleet.apply_with("--service worker");
    let jobs = |fleet: &Fleet| fleet.hosts[0].facts.files.value(&["service", "worker", "jobs"]);
    assert_eq!(jobs(&fleet), Some(false.into()));
    fleet.apply_file(&format!("jobs = true\n{FILE}"));
    assert_eq!(jobs(&fleet), None);
    assert!(!fleet.imported().disables_jobs);
}

#[test]
fn unset_removes_only_a_key_of_setups_own_files() {
    let mut fleet = Fleet::from_file(FILE);
    fleet.assert_refused("--unset service.web.environment", "is set in private.toml");
    fleet.apply_with("--unset agent.zone");
    fleet.assert_refused("--unset agent.zone", "no host sets");
}

#[test]
fn policy_keeps_the_keys_and_gates_that_the_file_lacks() {
    let text = format!("{FILE}policy = {{ canary = 2, gate = [{{ name = 'b', approvals = 2 }}] }}");
    let policy = |canary, approvals| {
        format!(
            "canary = {canary}\nsoak = '7s'\ngate = [{{ name = 'a', approvals = 1 }}, {{ name = 'b', approvals = {approvals} }}]"
        )
    };
    let merged = read(&text).unwrap().policy(&"blog".parse().unwrap(), &policy(1, 1)).unwrap();
    assert_eq!(merged, Some(config::policy(&policy(2, 2), "").unwrap()));
}

#[test]
fn edit_of_one_front_host_survives_repeated_imports() {
    let mut fleet = Fleet::from_file(FILE);
    fleet.apply_with("h1 --service web --front h2");
    fleet.hosts[1].facts.caddy.files.insert("web.directives".into(), "new".into());
    fleet.record = fleet.imported();
    fleet.apply_with("");
    assert_eq!([fleet.directives(0), fleet.directives(1)], [Some("new"); 2]);

    let wanted = fleet.plan_file(FILE).unwrap().record;
    let differences = view::differences(&fleet.record, &wanted);
    assert!(
        fleet.record.has_changed_since(fleet.record.serial, &differences[0]),
        "the old attachment is stale"
    );
}

#[test]
fn only_disable_deletes_directives() {
    let mut fleet = Fleet::from_file(FILE);
    for expected in [Some(PASSWORD), None] {
        fleet.apply_with("h1 --service web --no-domain");
        fleet.apply_with(SHOP);
        assert_eq!(fleet.directives(0), expected);
        fleet.apply_with("--service web --disable directives");
    }
}

#[test]
fn host_can_have_another_kind_of_probe() {
    let text = format!("{FILE}settings.probe = {{ kind = 'http', path = '/' }}");
    let mut fleet = Fleet::from_file(&text);
    let text = text.replace("agent.zone = \"b\"", "service.blog.probe.kind = 'tcp'");
    fleet.apply_file(&text);
    assert_unchanged(&fleet.plan_file(&text).unwrap());
}

#[test]
fn arguments_with_passwords_are_secret() {
    for (value, expected) in [
        (r#"["dump", "-px"]"#, true),
        ("https://a:b@c/", true),
        (r#"["dump", "-p", "5432"]"#, false),
    ] {
        assert_eq!(files::is_secret("service.web.before_migrate", value), expected, "{value}");
    }
}

#[test]
fn removed_site_and_overwritten_edit_are_announced() {
    let mut fleet = Fleet::from_file(FILE);
    let warnings =
        |fleet: &Fleet, options| fleet.whole_plan(options).unwrap().warnings_to_confirm.concat();
    assert_eq!(warnings(&fleet, "h1 --service web --disable compress"), "");
    assert_eq!(
        warnings(&fleet, "h1 --service web --disable directives"),
        "the directives of web are deleted, with any password or other limit on access"
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let options = format!("h1 --service web --directives {}", file.path().display());
    for (kept, is_lost) in [("", true), (PASSWORD, false)] {
        fs::write(&file, format!("header X-Own yes\n{kept}")).unwrap();
        let text = fleet.whole_plan(&options).unwrap().warnings_to_confirm.concat();
        assert_eq!(text.contains("so the site loses its"), is_lost, "{text}");
    }
    assert!(warnings(&fleet, "h1 --service web --no-domain").contains("goes offline"));

    let site = fleet.hosts[0].facts.caddy.files.get_mut("web.caddy").unwrap();
    *site = site.replace("\thandle_errors", "\theader X-Own yes\n\thandle_errors");
    assert!(warnings(&fleet, "").contains("loses your `header`"));
}

fn file_with_hold(hold: &str) -> String {
    FILE.replace("directives =", &format!("hold = {hold:?}, directives ="))
}

#[test]
fn hold_is_exported_and_kept() {
    let mut fleet = Fleet::from_file(&file_with_hold("1m"));
    let export = fleet.record.to_fleet_file("");
    assert!(export.contains(r#"hold = "60s""#), "{export}");
    assert_unchanged(&fleet.plan_file(FILE).unwrap());
    assert!(fleet.kept(FILE).concat().contains("--disable hold"));

    for hold in ["", "30", "2s", "11m", "3500ms"] {
        assert!(read(&file_with_hold(hold)).is_err_and(|it| it.text.contains("3s to 10m")));
    }
}

#[test]
fn file_that_adds_a_host_warns_of_empty_folders() {
    let mut fleet = Fleet::from_file(FILE);
    fleet.status.services = vec![data::web_status(None)];
    let file = FILE.replace(r#"hosts = ["h1"]"#, r#"hosts = ["h1", "h2"]"#);
    assert!(fleet.plan_file(&file).unwrap().warnings_to_confirm.concat().contains("pages"));
}

/// Hosts keep such files, so a new field needs a default, and none may be renamed.
#[test]
fn stored_record_keeps_its_format() {
    let golden = include_str!("record.golden.json");
    let record = FleetRecord::decode(golden).unwrap().expect("the record is readable");
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(parse(&record.encode()), parse(golden));
}
