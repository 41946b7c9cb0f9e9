use std::collections::BTreeSet;

use super::*;

fn read(text: &str) -> Result<Application, String> {
    let text = format!("version = 1\n{text}");
    let problems =
        |all: Vec<Problem>| all.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    Application::read(&text.parse().unwrap(), &text).map_err(problems)
}

fn host(lines: &str) -> crate::Service {
    let sources = [
        ("1".to_owned(), crate::EXAMPLE.to_owned()),
        ("2".to_owned(), format!("[service.api]\n{lines}")),
    ];
    crate::parse("dir", &sources)
        .unwrap()
        .services
        .remove(&"api".parse::<ServiceName>().unwrap())
        .unwrap()
}

#[test]
fn application_requires_version_and_service() {
    for (text, expected) in [
        ("version = 1\n[service.web]", true),
        ("[service.web]\nversion = 1", false),
        ("version = '1'\n[service.web]", false),
        ("version = 2\n[service.web]", false),
        ("version = 1\n[service]\nname = 'web'", false),
    ] {
        assert_eq!(Application::is_defined_in(&text.parse().unwrap()), expected, "{text}");
    }
}

#[test]
fn record_keeps_service_order_and_detects_changes() {
    let text = "migrate = ['rake', 'db:migrate']\n[service.web]\nport = 8080\nsoak = '20s'\nlimits.open_files = 999\n\
                probe = { kind = 'http', headers = { 'A.b' = 'c' } }\n[service.jobs]\ncommand = ['sh', '-c', \"a\\nb\"]";
    let application = read(text).unwrap();
    let names: Vec<_> =
        application.record.services.iter().map(|it| (it.name.as_str(), it.line)).collect();
    assert_eq!(names, [("web", 3), ("jobs", 8)]);
    assert!(application.matches(&application.record));
    for (from, to) in [("8080", "8081"), ("rake", "make"), ("20s", "2s"), ("jobs", "cron")] {
        assert!(!application.matches(&read(&text.replace(from, to)).unwrap().record), "{to}");
    }
}

#[test]
fn problems_include_line_and_fix() {
    for (line, expected) in [
        ("prot = 8080", "service.web.prot: unknown key; did you mean \"port\"?"),
        ("user = 'root'", "service.web.user: only the hosts can set it"),
        ("migrate = ['a']", "service.web.migrate: belongs at the top"),
        ("port = 80", "service.web.port: only the hosts can set a port below 1024"),
        ("command = 'node app.js'", "service.web.command: must be a list"),
        ("command = ['node app.js']", "service.web.command: no shell runs it"),
        (
            "command = ['../other/serve']",
            "service.web.command: the program must be a path in the release",
        ),
        ("probe = { path = '/up' }", "service.web.probe.kind: is required"),
        ("writable = ['/']", "service.web.writable: must list folders inside the release"),
        ("writable = ['tmp/../..']", "service.web.writable: must list folders inside the release"),
        ("writable = ['.']", "service.web.writable: must list folders inside the release"),
        ("assets = ['a']", "service.web.assets: must be one folder inside the release"),
        ("assets = '../a'", "service.web.assets: must be one folder inside the release"),
        ("assets = '.'", "service.web.assets: must be one folder inside the release"),
        ("assets = 'a/b'\nwritable = ['a']", "service.web.assets: overlaps a, "),
        ("assets = 'a'\npersistent = ['a/b']", "service.web.assets: overlaps a/b, "),
        ("container = true", "service.web.container: must be a table, not "),
        ("container = { port = 80 }", "service.web.container.port: no port is mapped"),
        (
            "container.image = 'a'",
            "service.web.container.image: unknown key; valid keys: unused_ports",
        ),
        (
            "container.unused_ports = 80",
            "service.web.container.unused_ports: must be a list of ports",
        ),
        ("persistent = ['a', 'a/b']", "service.web.persistent: a already covers a/b"),
    ] {
        let error = read(&format!("[service.web]\n{line}")).unwrap_err();
        assert!(error.starts_with(&format!("deployinator.toml:3: {expected}")), "{error}");
    }
    assert!(
        read("contract = ['a']\n[service.web]")
            .unwrap_err()
            .contains(":2: contract: needs a [schema]")
    );
}

#[test]
fn name_is_checked_and_recorded() {
    let named = |name: &str| read(&format!("name = '{name}'\n[service.web]"));
    let shop = named("2nd_shop-eu").unwrap();
    assert_eq!(shop.record.name.as_ref().unwrap().as_str(), "2nd_shop-eu");
    assert!(!shop.matches(&named("wiki").unwrap().record));
    for invalid in ["", "Shop", "a.b", "-a", "a b", &"a".repeat(64)] {
        assert!(
            named(invalid).unwrap_err().starts_with("deployinator.toml:2: name: "),
            "{invalid}"
        );
    }
    assert!(read("[service.web]\nname = 'shop'").unwrap_err().contains("belongs at the top"));
}

#[test]
fn host_keys_override_release_keys() {
    let text = "[service.api]\nport = 9000\ninstances = 2\nready = 'notify'\nlimits = { open_files = 999, processes = 9 }";
    let keys = read(text).unwrap().record.services.remove(0).keys;
    let host_config = host("instances = 1\nready = 'notify'\nlimits.processes = 5");
    let definition = Definition::from_keys(&keys, &host_config.host_keys).unwrap();
    let effective = host_config.with_placement(&definition);
    let limits = definition.programs(&host_config.programs).limits;
    assert_eq!((effective.port(), effective.instances), (Some(9000), 1));
    assert_eq!((limits.open_files, limits.processes), (Some(999), Some(5)));
    assert_eq!(
        host_config.overrides(&Definition::from_keys(&keys, &BTreeSet::new()).unwrap()),
        ["instances", "limits.processes"]
    );
}

#[test]
fn a_balancer_needs_a_port_from_the_host_or_the_release() {
    let host_config = host("balancer = { kind = 'program', command = ['/bin/true'] }");
    assert!(
        host_config
            .conflict(&Definition::default())
            .unwrap()
            .starts_with("its balancer needs a port")
    );
    assert_eq!(
        host_config.conflict(&Definition { port: Some(9000), ..Definition::default() }),
        None
    );
}

#[test]
fn container_is_recorded_and_replaces_writable() {
    for key in ["container = {}", "[service.web.container]"] {
        let application = read(&format!("[service.web]\nwritable = ['tmp']\n{key}")).unwrap();
        assert_eq!(application.services, [Definition { container: true, ..Definition::default() }]);
        assert!(application.matches(&application.record));
        assert_eq!(application.record.newest_key().unwrap().name(), "container");
        assert!(application.services[0].needs_image().unwrap().contains("push an image"));
    }
    assert!(read("[service.web]\nwritable = ['.']").unwrap_err().contains("container = {}"));
}

#[test]
fn assets_need_a_fleet_level() {
    let application = read("[service.web]\nassets = 'public/assets'").unwrap();
    assert_eq!(application.record.newest_key().unwrap().name(), "assets");
}

const JOB: &str = "[job.cleanup]\ncommand = ['rake']\nschedule = '17 3 * * *'\n";

#[test]
fn job_defaults_to_the_first_service_and_utc() {
    let record = read(&format!("[service.web]\n[service.api]\n{JOB}")).unwrap().record;
    let job = &record.jobs[0];
    assert_eq!((job.service.as_str(), job.schedule.zone.as_str()), ("web", "UTC"));
    assert_eq!(job.timeout, Duration::from_hours(1));
    let refusal = record.newest_key().unwrap().refusal("upgrade");
    assert!(
        refusal.contains("\"job\" in deployinator.toml (line 4) needs fleet level 5"),
        "{refusal}"
    );
}

#[test]
fn record_with_other_jobs_does_not_match() {
    let text = format!(
        "[service.web]\n[service.api]\n{JOB}service = 'api'\nzone = 'Asia/Tokyo'\ntimeout = '2h'"
    );
    let application = read(&text).unwrap();
    assert!(application.matches(&application.record));
    for (from, to) in [
        ("cleanup", "other"),
        ("rake", "sh"),
        ("17", "18"),
        ("'api'", "'web'"),
        ("Tokyo", "Seoul"),
        ("2h", "3h"),
    ] {
        assert!(!application.matches(&read(&text.replace(from, to)).unwrap().record), "{to}");
    }
}

#[test]
fn bad_jobs_are_refused_with_their_line() {
    let many: String = (0..201).map(|index| JOB.replace("cleanup", &format!("j{index}"))).collect();
    for (text, expected) in [
        (JOB.replace("17 3", "3 27"), "5: job.cleanup.schedule: is not valid cron syntax"),
        (JOB.replace("17 3", "3"), "5: job.cleanup.schedule: must have five fields"),
        (JOB.replace("* * *", "31 4 *"), "5: job.cleanup.schedule: never fires"),
        (JOB.replace("* * *", "1 * 1"), "5: job.cleanup.schedule: restricts both"),
        (JOB.replace("schedule", "#"), "3: job.cleanup.schedule: is required"),
        (JOB.replace("command", "#"), "3: job.cleanup.command: is required"),
        (JOB.replace("['rake']", "[]"), "4: job.cleanup.command: must be a list"),
        (JOB.replace("cleanup", "Cleanup"), "3: job.Cleanup: the name may contain only"),
        (JOB.replace("job.", "jobs."), "3: jobs: unknown key; did you mean \"job\"?"),
        (JOB.replace("rake", &"a".repeat(9000)), "2: service: the definitions exceed"),
        (format!("{JOB}zone = 'Berlin'"), "6: job.cleanup.zone: unknown time zone"),
        (format!("{JOB}service = 'api'"), "6: job.cleanup.service: this file has no [service.api]"),
        (format!("{JOB}timeout = '0s'"), "6: job.cleanup.timeout: must be 1s to 7days"),
        (format!("{JOB}retries = 1"), "6: job.cleanup.retries: unknown key"),
        (many, "603: job.j200: a file can have at most 200 jobs"),
        ("jobs = false".into(), "3: service.web.jobs: only the hosts can set it"),
    ] {
        let error = read(&format!("[service.web]\n{text}")).unwrap_err();
        assert!(error.starts_with(&format!("deployinator.toml:{expected}")), "{error}");
    }
}

#[test]
fn only_the_jobs_key_disables_jobs() {
    assert!(host("run = false").allows_jobs());
    assert!(!host("jobs = false").allows_jobs());
}

#[test]
fn only_jobs_that_older_agents_refuse_need_level_6() {
    let level = |count, command_bytes, times| {
        let job = JOB.replace("rake", &"a".repeat(command_bytes)).replace("17 3", times);
        let jobs: String = (0..count).map(|it| job.replace("cleanup", &format!("j{it}"))).collect();
        Some(read(&format!("[service.web]\n{jobs}")).ok()?.record.newest_key()?.level)
    };
    assert_eq!(level(32, 200, "*/5 1-23/3"), Some(5));
    assert_eq!(level(32, 250, "0 0"), None);
    assert_eq!(level(33, 1, "0 0"), Some(6));
    assert_eq!(level(200, 200, "0 0"), Some(6));
    assert_eq!(level(200, 250, "0 0"), None);
    for times in ["0 1/3", "1-2,5/10 0", "/5 0"] {
        assert_eq!(level(1, 1, times), Some(6), "{times}");
    }
}

#[test]
fn fleet_and_hosts_read_the_same_data_mode() {
    for value in ["exclusive", "one-host", "per-host"] {
        let Application { record, services, .. } =
            read(&format!("[service.web]\ndata = '{value}'")).unwrap();
        assert_eq!(record.services[0].data_mode(), Some(services[0].data.unwrap()));
        assert_eq!(record.newest_key().unwrap().name(), "data");
    }
}

#[test]
fn bad_data_modes_are_refused() {
    for (lines, expected) in [
        ("data = 'Exclusive'", "must be \"exclusive\""),
        ("data = ['storage']", "must be \"exclusive\""),
        ("data = 'exclusive'\ninstances = 2", "allows one process"),
        (
            "data = 'one-host'\npersistent = ['a']\n[service.jobs]\npersistent = ['./a']",
            "the same value",
        ),
    ] {
        let problem = read(&format!("[service.web]\n{lines}")).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    }
}

#[test]
fn host_cannot_multiply_an_exclusive_service() {
    let definition = Definition { data: Some(DataMode::Exclusive), ..Definition::default() };
    let host = host("instances = 2");
    assert!(host.conflict(&definition).unwrap().contains("instances = 2"));
    assert_eq!(host.with_placement(&definition).instances, 1);
}

#[test]
fn health_keys_need_level_7() {
    let read = |keys: &str| read(&format!("[service.web]\nport = 8080\n{keys}"));
    let lenient = "[service.web.probe]\nkind='http'\nlenient=true";
    for keys in [lenient, "restart_if_hung = '1m'", "restart_on_success = true"] {
        assert_eq!(read(keys).unwrap().record.newest_key().unwrap().level, 7, "{keys}");
    }
    assert!(read(&format!("{lenient}\nstatus = 200")).is_err());
    assert!(read("probe = { kind = 'tcp' }\nrestart_if_hung = '1m'").is_err());
}

#[test]
fn visitor_needs_level_8_and_an_http_probe() {
    let read = |probe: &str| read(&format!("[service.web]\nport = 8080\nprobe = {{ {probe} }}"));
    let key = read("kind='http', lenient=true, visitor=true").unwrap().record.newest_key();
    assert_eq!(key.map(|key| (key.name(), key.level)), Some(("probe.visitor", 8)));
    assert!(read("kind = 'tcp', visitor = true").is_err());
}
