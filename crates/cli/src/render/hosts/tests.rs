use super::*;

fn host(name: &str) -> HostStatus {
    HostStatus { host: name.into(), availability: Availability::In.into(), ..Default::default() }
}

fn service(hosts: Vec<HostStatus>) -> ServiceStatus {
    ServiceStatus { service: "web".into(), hosts, ..Default::default() }
}

const OPTIONS: RenderOptions = RenderOptions {
    paint: Paint { colored: false },
    width: None,
    all: false,
    detailed: true,
    summary: false,
};

fn rendered(service: &ServiceStatus, options: RenderOptions) -> String {
    let mut text = String::new();
    lines(service, options, &mut text);
    text
}

fn numbered_hosts(count: usize) -> Vec<HostStatus> {
    (1..=count).map(|number| host(&format!("h{number}"))).collect()
}

#[test]
fn large_fleet_is_grouped_and_outliers_are_listed() {
    let mut hosts = numbered_hosts(30);
    hosts[4].availability = Availability::Out.into();
    hosts[4].trouble = "the probe does not pass".into();
    let text = rendered(&service(hosts), OPTIONS);
    assert_eq!(text.lines().count(), 2, "{text}");
    assert!(
        text.contains("29 hosts  in ") && text.contains("h1, h2, h3, h4 and 25 more"),
        "{text}"
    );
    assert!(text.contains("h5        out ") && text.contains("the probe does not pass"), "{text}");
}

#[test]
fn all_hosts_are_listed_if_few_or_requested() {
    assert_eq!(
        rendered(&service(numbered_hosts(30)), RenderOptions { all: true, ..OPTIONS })
            .lines()
            .count(),
        30
    );
    assert_eq!(rendered(&service(numbered_hosts(12)), OPTIONS).lines().count(), 12);
}

#[test]
fn long_names_align_within_terminal_width() {
    let mut hosts = vec![host("i-0123456789abcdef0"), host("h2")];
    hosts[0].trouble =
        "the balancer does not answer, and says neither yes nor no for as long as it is asked"
            .into();
    let text = rendered(&service(hosts), RenderOptions { width: Some(60), ..OPTIONS });
    let state_column = |line: &str| line.find("in ").unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(state_column(lines[0]), state_column(lines[lines.len() - 1]), "{text}");
    assert!(text.lines().all(|line| columns(line) <= 60), "{text}");
    assert!(
        text.split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains("says neither yes nor no for as long"),
        "{text}"
    );
}

#[test]
fn drained_and_excluded_hosts_show_reason_and_undo() {
    let by = || Operator { name: "ann".into(), reason: "new disk".into(), caller: None };
    let mut hosts = vec![host("h1"), host("h2")];
    hosts[0].excluded = Some(by());
    hosts[1].parked = Some(by());
    let text = rendered(&service(hosts), OPTIONS);
    assert!(
        text.contains("excluded by ann: new disk; to undo: `deployinator hosts include h1`"),
        "{text}"
    );
    assert!(text.contains("drain requested by ann: new disk"), "{text}");
}

#[test]
fn terminating_host_shows_reason_without_undo() {
    let name = model::termination::Initiator::Group.name().to_owned();
    let by = Some(Operator { name, reason: "the instance ends".into(), caller: None });
    let mut terminating = host("i-1");
    (terminating.excluded, terminating.parked) = (by.clone(), by);
    let text = rendered(&service(vec![terminating]), OPTIONS);
    assert!(
        text.contains("taken out of service by its Auto Scaling group: the instance ends"),
        "{text}"
    );
    assert!(!text.contains("deployinator"), "{text}");
}

#[test]
fn staging_progress_is_shown_per_host_and_group() {
    let progress = |done| {
        let paths = 40;
        let bytes = 80_000_000;
        let release = "r2".to_owned();
        Some(Staging { release, paths_done: done, paths, bytes_done: done * 2_000_000, bytes })
    };
    let mut hosts = numbered_hosts(2);
    hosts[0].staging = progress(12);
    hosts[1].staging = Some(Staging { release: "r2".into(), ..Default::default() });
    let text = rendered(&service(hosts), OPTIONS);
    assert!(text.contains("staging 12 of 40 paths, 24.0 of 80.0 MB\n"), "{text}");
    assert!(text.contains("staging\n"), "{text}");
    let mut hosts = numbered_hosts(30);
    hosts.iter_mut().zip(0..20).for_each(|(host, done)| host.staging = progress(done));
    let text = rendered(&service(hosts), OPTIONS);
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(text.contains("staging 190 of 800 paths, 380.0 of 1600.0 MB  h1, h2"), "{text}");
}

#[test]
fn unsigned_host_row_omits_signature_count() {
    let why = "too few signatures: 0 of 2 people signed";
    let h1 = HostStatus {
        stage_trouble: Some(why.into()),
        trouble: format!("b is not staged: {why}"),
        ..host("h1")
    };
    let holds = vec![api::v1::Hold {
        name: "unsigned".into(),
        host: Some("h1".into()),
        ..Default::default()
    }];
    let text = rendered(&ServiceStatus { holds, ..service(vec![h1]) }, OPTIONS);
    assert!(text.trim_end().ends_with("not staged: unsigned"), "{text}");
}

#[test]
fn large_fleet_shows_restarts_and_highest_memory() {
    let mut hosts = numbered_hosts(30);
    for (host, number) in hosts.iter_mut().zip(1_u64..) {
        let instance =
            api::v1::Instance { pid: Some(7), restarts: u32::from(number == 1), ended: None };
        let memory_bytes = Some(number * (50 << 20));
        host.health =
            Some(api::v1::Health { instances: vec![instance], memory_bytes, ..Default::default() });
    }
    hosts[1].silent_ms = Some(60_000);
    let text = rendered(&service(hosts), OPTIONS);
    assert!(text.contains("restarted once, not probed, memory 50 MiB\n"), "{text}");
    assert!(text.contains("28 hosts") && text.contains("memory up to 1.5 GiB, on h30\n"), "{text}");
    assert!(!text.contains("100 MiB"), "an unreachable host's memory is unknown: {text}");
}
