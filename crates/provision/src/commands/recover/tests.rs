use std::collections::BTreeMap;

use api::{Stale, v1};
use clap::Parser;
use model::{HostId, forming::FormingState};
use serde_json::json;

use super::{
    Options, Plan,
    Step::{self, *},
    survey::{Agent, Ban, BanList, Log, Member, Survey, Surveyed, View},
};
use crate::{
    inspect::facts::{Facts, Host},
    local::{Rebuild, Record, RecordedHost},
    record::{FleetRecord, SiteRecord, files},
};

fn h(number: u8) -> HostId {
    format!("h{number}").parse().unwrap()
}

fn join_cluster(host: &mut Surveyed, cluster: &str) {
    host.agent.forming.state = FormingState::Member { cluster: cluster.parse().unwrap() };
    view(host).cluster = cluster.into();
}

fn view(host: &mut Surveyed) -> &mut View {
    host.agent.view.as_mut().unwrap()
}

/// A healthy host of a cluster with the hosts 1 to `size`.
fn host(number: u8, size: u8) -> Surveyed {
    let address = |number: u8| ([10, 0, 0, number], 7100).into();
    let all: Vec<_> = (1..=size).map(|it| (h(it), address(it))).collect();
    let mut facts = Facts { ca: Some("ours".into()), has_state: true, ..Facts::default() };
    facts.files.0.extend([
        (files::FLEET_FILE.into(), files::fleet(&"prod".parse().unwrap(), &"ann".parse().unwrap())),
        (files::HOST_FILE.into(), files::host(&h(number), address(number), None)),
        (files::INVENTORY_FILE.into(), files::inventory(&all, all.len())),
        ("web.toml".into(), "[service.web]\nport = 8080\nuser = 'web'".into()),
    ]);

    let hosts = all.iter().map(|(host, at)| Member {
        host: host.clone(),
        address: at.to_string(),
        quiet_ms: None,
    });
    let secrets = vec![v1::Secret { name: "TOKEN".into(), ..Default::default() }];
    let agent = Agent {
        view: Some(View { hosts: hosts.collect(), ..View::default() }),
        bans: Some(BanList::default()),
        keys: vec![format!("key{number}")],
        log: Log(json!({})),
        secrets: vec![v1::ServiceSecrets {
            service: "web".into(),
            in_use: true,
            secrets,
            ..Default::default()
        }],
        ..Agent::default()
    };
    let host = Host { ssh: h(number).as_str().parse().unwrap(), requested_address: None, facts };
    let mut surveyed = Surveyed { name: h(number), host, agent };
    join_cluster(&mut surveyed, "c1");
    surveyed
}

fn fleet(size: u8) -> Survey {
    let hosts: Vec<_> = (1..=size).map(|number| host(number, size)).collect();
    let mut local = Record::new("ann".parse().unwrap());
    local.hosts.extend(hosts.iter().map(|it| RecordedHost {
        name: it.name.clone(),
        ssh: it.host.ssh.clone(),
        agent: String::new(),
    }));
    let mut record = FleetRecord::default();
    record.import(&hosts.iter().map(|it| &it.host).collect::<Vec<_>>());
    record.serial = 1;
    Survey {
        fleet: "prod".parse().unwrap(),
        local,
        own_record: record.clone(),
        record,
        resolution: None,
        spare_date: Some("today".into()),
        hosts,
        silent: BTreeMap::new(),
        ca: Some("ours".into()),
        former_cas: Vec::new(),
        can_certify: true,
        is_own_expired: false,
    }
}

fn without_last_host(size: u8) -> Survey {
    let mut survey = fleet(size);
    survey.hosts.pop();
    survey.silent.insert(h(size), "timed out".into());
    survey
}

/// h2 has missed a recovery and a new CA.
fn with_returned_host() -> Survey {
    let mut survey = fleet(1);
    join_cluster(&mut survey.hosts[0], "r2");
    survey.hosts[0].agent.forming.predecessors.push("c1".parse().unwrap());
    survey.hosts.push(host(2, 2));
    survey.hosts[1].host.facts.ca = Some("old".into());
    survey
}

/// Always passes `--yes`, which must answer no question.
fn options(arguments: &str) -> Options {
    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        options: Options,
    }
    Command::parse_from(format!("recover --yes {arguments}").split_whitespace()).options
}

fn plan(survey: &Survey, arguments: &str) -> Result<Vec<Step>, String> {
    match Plan::new(survey, &options(arguments)) {
        Ok(plan) => Ok(plan.steps.into_iter().collect()),
        Err(failure) => Err(format!("{}; {}", failure.text, failure.next.unwrap())),
    }
}

#[track_caller]
fn assert_refused(survey: &Survey, arguments: &str, expected: &str) {
    let refusal = plan(survey, arguments).unwrap_err();
    assert!(refusal.contains(expected), "{refusal}");
}

#[test]
fn healthy_fleet_needs_nothing() {
    for arguments in ["", "--lost h9", "--replace-ca", "--keep h1", "--keep-log"] {
        assert_eq!(plan(&fleet(3), arguments).unwrap(), []);
    }
}

fn add_notice(survey: &mut Survey, host: &str, prefix: &str) {
    let notice = v1::Notice { hosts: vec![host.into()], text: prefix.into() };
    survey.hosts.iter_mut().for_each(|it| it.agent.status.notices.push(notice.clone()));
}

#[test]
fn only_an_expired_site_certificate_restarts_caddy() {
    let mut survey = fleet(3);
    add_notice(&mut survey, "h1", v1::Notice::RENEWAL_DUE);
    let Plan { steps, notes, .. } = Plan::new(&survey, &options("")).unwrap();
    assert!(steps.is_empty());
    assert_eq!(notes, ["h1: needs a renewal now"]);

    add_notice(&mut survey, "h2", v1::Notice::SITE_EXPIRED);
    let renew = Step::RenewSites("h2".parse().unwrap());
    assert_eq!(plan(&survey, "").unwrap(), [Step::ApplyRecord, renew]);
}

#[test]
fn lagging_member_gets_a_new_log_if_named() {
    let mut survey = fleet(3);
    add_notice(&mut survey, "h3", v1::Notice::LAGGING);
    assert_refused(&survey, "", "`deployinator recover h3 --keep");
    assert!(!plan(&survey, "h3").unwrap_or_default().contains(&SetLogAside(h(3))));
    assert_refused(&survey, "h3 --keep h3", "cannot be kept");
    assert!(plan(&survey, "h3 --keep h1").unwrap().starts_with(&[Detach(h(3)), SetLogAside(h(3))]));

    survey.hosts[0].agent.is_expired = true;
    assert_eq!(plan(&survey, "").unwrap(), [Certify(h(1)), ApplyRecord]);
}

#[test]
fn host_is_updated_only_if_it_has_missed_a_file() {
    let mut survey = fleet(2);
    survey.hosts[0].host.facts.record = Some(survey.record.clone());
    survey.record.serial += 1;
    assert_eq!(plan(&survey, "").unwrap(), []);

    survey.record.files.0.insert("new.toml".into(), String::new());
    assert_eq!(plan(&survey, "").unwrap(), [Update(h(1)), ApplyRecord]);
}

#[test]
fn removed_host_can_still_be_marked_as_lost() {
    let mut survey = fleet(1);
    survey.hosts[0].agent.status.fleet_level = model::fleet::since::LOST_HOSTS;
    assert_eq!(plan(&survey, "--lost h2").unwrap(), [KeepOut(h(2)), ApplyRecord]);

    view(&mut survey.hosts[0]).lost.push(h(2));
    assert_eq!(plan(&survey, "--lost h2").unwrap(), []);
}

#[test]
fn lost_host_that_runs_must_be_named() {
    let mut survey = fleet(1);
    add_notice(&mut survey, "h2", v1::Notice::RETURNED);
    assert_refused(&survey, "", "`deployinator recover USER@h2`");

    survey.hosts.insert(0, host(2, 1));
    assert!(plan(&survey, "h2").unwrap().contains(&TakeBack(h(2))));
}

#[test]
fn silent_host_must_be_named_as_lost() {
    let mut survey = without_last_host(2);
    assert_refused(&survey, "", "`--lost h2`");
    assert_refused(&survey, "--lost h1 h2", "named as lost, but answers");
    assert_eq!(plan(&survey, "--lost h2").unwrap(), [Remove(h(2)), ApplyRecord]);

    view(&mut survey.hosts[0]).stale = Some(Stale::default());
    assert_eq!(plan(&survey, "--lost h2").unwrap(), [RestoreMajority, Remove(h(2)), ApplyRecord]);
}

#[test]
fn run_resumes_after_the_removal() {
    let mut survey = without_last_host(2);
    view(&mut survey.hosts[0]).hosts.pop();
    assert_eq!(plan(&survey, "--lost h2").unwrap(), [ApplyRecord]);
}

#[test]
fn stopped_agent_starts_unless_its_disk_is_full() {
    let mut survey = fleet(1);
    survey.hosts[0].agent.view = None;
    assert_eq!(plan(&survey, "").unwrap(), [Start(h(1)), RestoreMajority, Rejoin, ApplyRecord]);
    survey.hosts[0].agent.is_disk_full = true;
    assert_refused(&survey, "", "is full");
}

#[test]
fn expired_certificates_need_the_ca() {
    let mut survey = fleet(1);
    survey.hosts[0].agent.is_expired = true;
    survey.is_own_expired = true;
    assert_eq!(plan(&survey, "").unwrap(), [RenewOwn, Certify(h(1)), ApplyRecord]);

    survey.can_certify = false;
    for ca in [survey.ca.clone(), None] {
        survey.ca = ca;
        assert_refused(&survey, "h1", "--replace-ca");
        assert_eq!(plan(&survey, "h1 --replace-ca").unwrap(), [ReplaceCa, ApplyRecord]);
    }
}

#[test]
fn outdated_voter_needs_a_choice() {
    let mut survey = fleet(2);
    for host in &mut survey.hosts {
        view(host).stale = Some(Stale::outdated_voter("h1", "h2"));
    }
    assert_refused(&survey, "", "`--keep h2`");
    assert_refused(&survey, "--keep h3", "`--keep h2`");
    assert_eq!(plan(&survey, "--keep h2").unwrap()[0], DiscardLog(h(1)));
    assert_eq!(plan(&survey, "--keep h1").unwrap()[0], DiscardLog(h(2)));
}

#[test]
fn newer_disk_needs_a_choice() {
    let mut survey = fleet(1);
    let holds =
        vec![v1::Hold { name: "disk_ahead".into(), host: Some("h1".into()), ..Default::default() }];
    survey.hosts[0].agent.status.services.push(v1::ServiceStatus { holds, ..Default::default() });
    assert_refused(&survey, "", "`--keep h1`");
    assert_refused(&survey, "--keep h1 --keep-log", "either");
    assert_eq!(plan(&survey, "--keep h1").unwrap(), [Choose(Some(h(1)))]);
    assert_eq!(plan(&survey, "--keep-log").unwrap(), [Choose(None)]);
}

#[test]
fn two_clusters_need_a_choice() {
    let mut survey = fleet(2);
    join_cluster(&mut survey.hosts[1], "r2");
    assert_refused(&survey, "h2", "--keep NAME");
    assert_refused(&survey, "--keep h1", "recover h2`");
    assert_eq!(plan(&survey, "h2 --keep h1").unwrap()[..2], [Detach(h(2)), SetLogAside(h(2))]);
}

#[test]
fn host_returns_only_if_named() {
    let mut survey = with_returned_host();
    assert_refused(&survey, "", "recover h2`");
    view(&mut survey.hosts[1]).stale = Some(Stale::default());
    assert_refused(&survey, "--lost h2", "but answers");
    assert_refused(&survey, "h2 --keep h2", "cannot be kept");
    assert_eq!(plan(&survey, "").unwrap(), []);

    let grant = Grant { host: h(2), service: "web".parse().unwrap(), secrets: "TOKEN".into() };
    let steps = [
        Detach(h(2)),
        Certify(h(2)),
        SetLogAside(h(2)),
        TakeBack(h(2)),
        grant.clone(),
        ApplyRecord,
    ];
    assert_eq!(plan(&survey, "h2").unwrap(), steps);

    survey.hosts[0].agent.log =
        Log(json!({ "services": { "web": { "secrets": { "revoked": ["h2"] } } } }));
    assert!(!plan(&survey, "h2").unwrap().contains(&grant));
}

#[test]
fn resumed_replacement_takes_a_skipped_host_only_if_named() {
    let mut survey = fleet(2);
    survey.local.pending_ca = survey.ca.clone();
    survey.local.hosts.pop();
    survey.hosts[1].host.facts.ca = Some("old".into());
    assert_refused(&survey, "", "unfinished");
    assert_refused(&survey, "--replace-ca", "recover h2`");
    assert_eq!(plan(&survey, "h2 --replace-ca").unwrap(), [ReplaceCa, ApplyRecord]);
}

#[test]
fn banned_host_never_returns() {
    let mut survey = with_returned_host();
    for (kind, name) in [("host", "h2"), ("key", "key2")] {
        let bans = vec![Ban { kind: kind.into(), name: name.into() }];
        survey.hosts[0].agent.bans = Some(BanList { bans });
        assert_refused(&survey, "h2", "banned");
    }
    survey.hosts[0].agent.bans = None;
    assert_refused(&survey, "h2", "only to a working fleet");
}

#[test]
fn host_of_another_fleet_is_refused() {
    let mut survey = with_returned_host();
    join_cluster(&mut survey.hosts[1], "c9");
    assert_refused(&survey, "h2", "nothing shows");
    assert_refused(&survey, "h2 --replace-ca", "nothing shows");

    survey.former_cas.push("old".into());
    assert_refused(&survey, "h2", "--keep NAME");
    assert!(plan(&survey, "h2 --keep h1").is_ok());
    survey.hosts[1].host.facts.saved_as = Some("shop".into());
    assert_refused(&survey, "h2", "`--fleet shop`");
}

#[test]
fn lost_site_needs_one_front_host() {
    let mut survey = without_last_host(3);
    let options = crate::record::site::Site {
        service: "web".parse().unwrap(),
        domains: vec!["shop.example.com".parse().unwrap()],
        acme_directory: None,
        has_acme_root: false,
        ports: Vec::new(),
        features: crate::record::site::Features::for_new_site(),
        forwards_challenges: false,
    };
    let moved = MoveSite { urls: options.urls(), front: h(2) };
    let service = survey.record.services.values_mut().next().unwrap();
    service.site = Some(SiteRecord { fronts: [h(3)].into(), ..SiteRecord::new(options) });
    assert_refused(&survey, "--lost h3", "--front NAME");
    assert_refused(&survey, "--lost h3 --front h3", "h1, h2");
    assert!(plan(&survey, "--lost h3 --front h2").unwrap().contains(&moved));
}

#[test]
fn rebuild_needs_a_new_host_and_resumes() {
    let mut survey = without_last_host(1);
    assert_refused(&survey, "--lost h1", "one new host");

    survey.hosts.push(host(2, 2));
    let installed = std::mem::take(&mut survey.hosts[0].host.facts);
    let steps = [Step::Rebuild { host: h(2), record_date: "today".into() }];
    assert_refused(&survey, "h2", "`--lost h1`");
    assert_eq!(plan(&survey, "h2 --lost h1").unwrap(), steps);

    survey.hosts[0].host.facts = installed;
    survey.local.rebuild = Some(Rebuild { host: "h2".parse().ok(), ..Rebuild::default() });
    assert_eq!(plan(&survey, "h2 --lost h1").unwrap(), steps);
}

#[test]
fn stopped_rival_is_no_survivor() {
    let mut survey = fleet(2);
    join_cluster(&mut survey.hosts[1], "r2");
    survey.hosts[1].agent.view = None;
    assert_refused(&survey, "h2", "--keep NAME");
    assert_refused(&survey, "h2 --keep h2", "cannot be kept");
    assert!(plan(&survey, "h2 --keep h1").unwrap().contains(&SetLogAside(h(2))));
}

#[test]
fn bans_of_stopped_agents_count() {
    let mut survey = fleet(2);
    for host in &mut survey.hosts {
        host.agent = Agent { is_expired: true, ..Agent::default() };
    }
    assert_refused(&survey, "h1", "no host knows");
    assert!(plan(&survey, "h1 h2").is_ok());

    let book = json!({ "bans": [model::fleet::Ban::Host(h(2))] });
    survey.hosts[0].agent.stored_bans = BanList::stored(&book.to_string());
    assert_refused(&survey, "h1 h2", "it is banned");
}

#[test]
fn grants_never_undo_a_revocation() {
    let mut survey = fleet(1);
    assert_eq!(plan(&survey, "h1").unwrap(), []);
    survey.local.pending_grants.push((h(1), "web".parse().unwrap()));
    assert_eq!(plan(&survey, "").unwrap(), [ApplyRecord]);
    survey.hosts[0].agent.status.fleet_level = 6;
    assert!(matches!(plan(&survey, "").unwrap()[0], Grant { .. }));
    survey.hosts[0].agent.log =
        Log(json!({ "services": { "web": { "secrets": { "revoked": ["h1"] } } } }));
    assert_eq!(plan(&survey, "").unwrap(), [ApplyRecord]);
}

#[test]
fn host_that_the_leader_hears_is_not_lost() {
    let mut survey = without_last_host(2);
    view(&mut survey.hosts[0]).hosts[1].quiet_ms = Some(1);
    assert_refused(&survey, "--lost h2", "still hears");
    view(&mut survey.hosts[0]).silent.push(h(2));
    assert!(plan(&survey, "--lost h2").is_ok());
}

#[test]
fn unfinished_work_resumes() {
    let mut surveys = [fleet(1), fleet(1)];
    surveys[0].local.is_recovering = true;
    surveys[1].hosts[0].host.facts.caddy.is_reload_due = true;
    for survey in surveys {
        assert_eq!(plan(&survey, "").unwrap(), [ApplyRecord]);
    }
}

#[test]
fn front_needs_a_stored_site() {
    assert_refused(&fleet(1), "--front h1", "--directives");
}

#[test]
fn rebuild_ignores_leftover_settings_and_strangers() {
    let mut survey = fleet(2);
    survey.hosts[0].host.facts.has_state = false;
    let arguments = "h1 --lost h2 --from backup";
    assert_refused(&survey, arguments, "still has");
    survey.hosts[1].host.facts.ca = Some("other".into());
    assert!(matches!(plan(&survey, arguments).unwrap()[..], [Step::Rebuild { .. }]));
}

#[test]
fn unrecorded_site_is_named_and_stopped_caddy_is_started() {
    let mut survey = fleet(1);
    survey.hosts[0].host.facts.files.0.insert(config::https_file("web"), String::new());
    assert!(Plan::new(&survey, &Options::default()).unwrap().notes[0].contains("is lost"));

    let caddy = &mut survey.hosts[0].host.facts.caddy;
    let site =
        r#"# deployinator-site {"service":"web","domains":[],"has_acme_root":false,"ports":[]}"#;
    caddy.files.insert("web.caddy".into(), site.into());
    caddy.caddyfile = Some(crate::inspect::caddy::OWN_CADDYFILE.into());
    assert!(Plan::new(&survey, &Options::default()).unwrap().steps.contains(&StartCaddy(h(1))));
}

#[test]
fn silent_agent_of_an_older_version_is_to_be_upgraded() {
    let mut survey = fleet(3);
    survey.hosts[2].agent = Agent::default();
    for host in &mut survey.hosts {
        host.host.facts.version = Some("deployinatord 0.7.0".into());
    }
    for (version, is_older) in [("0.7.0", false), ("0.6.0", true)] {
        survey.hosts[2].host.facts.version = Some(format!("deployinatord {version}"));
        let notes = Plan::new(&survey, &options("")).unwrap().notes;
        assert_eq!(notes.concat().contains("hosts upgrade --host h3"), is_older, "{notes:?}");
    }
}
