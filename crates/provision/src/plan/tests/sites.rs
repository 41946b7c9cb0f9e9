use api::v1;

use super::*;
use crate::inspect::caddy::{CADDYFILE, Caddy, OWN_CADDYFILE};

pub(super) const SHOP: &str = "--service web --port 8080 --domain shop.example.com";
const HTTPS_FILE: &str = "45-https-web.toml";

pub(super) fn with_caddy(mut fleet: Fleet, version: &str) -> Fleet {
    for host in &mut fleet.hosts {
        host.facts.caddy = Caddy {
            version: Some(version.to_owned()),
            is_running: true,
            command: format!("caddy run --config {CADDYFILE}"),
            caddyfile: Some(OWN_CADDYFILE.to_owned()),
            has_openssl: true,
            ..Caddy::default()
        };
    }
    fleet
}

fn fleet_with_site(hosts: usize, version: &str) -> Fleet {
    let mut fleet = with_caddy(Fleet::running(hosts), version);
    fleet.apply_with(SHOP);
    fleet
}

fn site(fleet: &Fleet) -> &str {
    &fleet.hosts[0].facts.caddy.files["web.caddy"]
}

#[test]
fn site_tracks_hosts_and_rerun_skips_reload() {
    let mut fleet = fleet_with_site(2, "2.6.2").with_new_hosts(1);
    assert!(site(&fleet).contains("reverse_proxy 10.0.0.1:8080 10.0.0.2:8080 {"));
    fleet.apply_with("");
    assert!(
        site(&fleet).contains("10.0.0.2:8080 10.0.0.3:8080 {")
            && !site(&fleet).contains("health_fails")
    );
    assert!(fleet.file(2, HTTPS_FILE).contains(r#"from = ["10.0.0.1/32"]"#));
    let plan = fleet.whole_plan(SHOP).unwrap();
    assert!(plan.hosts.iter().all(|it| it.written().is_empty()));
    assert!(!plan.fronts[0].needs_reload(&plan.fronts[0].files(false)));

    fleet.hosts.truncate(1);
    fleet.members.as_mut().unwrap().truncate(1);
    let plan = &fleet.plan("").unwrap()[0];
    assert_eq!((web(plan).beside, plan.needs_restart), (Some(8180), true));
}

#[test]
fn single_host_check_sets_port_in_all_caddy_versions() {
    assert!(
        site(&fleet_with_site(1, "2.6.2"))
            .contains(r#"Targets "10.0.0.1=8080 [0:0:0:0:0:ffff:a00:1]=8180""#)
    );
    let recent = fleet_with_site(1, "v2.10.2 h1:abc=");
    assert!(
        site(&recent).contains("10.0.0.1:8080 10.0.0.1:8180 {")
            && site(&recent).contains("health_fails 1")
    );

    let mut fleet = with_caddy(Fleet::running(1), "2.6.2");
    fleet.hosts[0].facts.version = Some("deployinatord 0.3.0".into());
    let plan = &fleet.plan(SHOP).unwrap()[0];
    assert!(
        web(plan).beside.is_none()
            && plan.setup.warnings[0].contains("requests fail during rollouts")
    );
}

#[test]
fn site_keeps_previous_port_while_in_use() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    fleet.hosts[1].facts.ports_in_use = vec![8080];
    for options in ["--service web --port 9000", ""] {
        fleet.apply_with(options);
        assert!(
            site(&fleet).contains("reverse_proxy 10.0.0.1:9000 10.0.0.2:8080 10.0.0.2:9000 {"),
            "{}",
            site(&fleet)
        );
    }
    fleet.hosts[1].facts.ports_in_use = vec![9000];
    fleet.apply_with("");
    assert!(!site(&fleet).contains("8080"));
}

#[test]
fn the_port_and_the_instances_of_the_release_are_used() {
    let mut fleet = with_caddy(Fleet::default().with_new_hosts(2), "2.9.0");
    fleet.apply_with("--service web");
    fleet.assert_refused("--service web --domain shop.example.com", "needs the port of web");
    let settings = [("port", "3000"), ("instances", "2")]
        .map(|(key, value)| v1::Setting { key: key.into(), value: value.into() });
    let table = v1::ServiceDefinition {
        service: "web".into(),
        settings: settings.into(),
        ..Default::default()
    };
    let definition = Some(v1::Definition { services: vec![table], ..Default::default() });
    let completed = Some(v1::Release { definition, ..Default::default() });
    fleet.status.services.push(v1::ServiceStatus {
        service: "web".into(),
        completed,
        ..Default::default()
    });
    fleet.apply_with("--service web --domain shop.example.com");
    assert!(site(&fleet).contains("10.0.0.1:3000 10.0.0.1:3001 10.0.0.2:3000 10.0.0.2:3001 {"));
}

#[test]
fn each_service_gets_a_free_check_port() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    fleet.hosts[1].facts.ports_in_use = vec![8078];
    fleet.apply_with("--service api --port 9000 --domain api.example.com");
    assert!(fleet.file(0, "45-https-api.toml").contains("port = 8077"));
    assert_eq!(fleet.hosts[0].facts.caddy.sites().count(), 2);
}

#[test]
fn second_front_copies_page_and_no_domain_removes_both() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    fleet.hosts[0].facts.caddy.files.insert("web.html".into(), "mine".into());
    fleet.apply_with(&format!("{SHOP} --front h2"));
    let mut expected = fleet.hosts[0].facts.caddy.files.clone();
    expected.insert("web.caddy".into(), site(&fleet).replace("10.0.0.2:80 ", "10.0.0.1:80 "));
    assert_eq!(fleet.hosts[1].facts.caddy.files, expected);
    assert_eq!(fleet.hosts[1].facts.caddy.files["web.html"], "mine");
    assert!(fleet.file(0, HTTPS_FILE).contains(r#"["10.0.0.1/32", "10.0.0.2/32"]"#));
    fleet.apply_with("--service web --no-domain");
    assert!(
        fleet
            .hosts
            .iter()
            .all(|it| it.facts.caddy.files.is_empty() && !it.facts.files.0.contains_key(HTTPS_FILE))
    );
}

#[test]
fn acme_directory_is_kept_until_overridden() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    for (options, is_private) in
        [("--acme-directory https://ca/dir", true), ("", true), ("--acme-directory default", false)]
    {
        fleet.apply_with(&format!("{SHOP} {options}"));
        assert_eq!(site(&fleet).contains("ca https://ca/dir"), is_private, "{options}");
    }
}

#[test]
fn removing_domain_keeps_user_defined_sites() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    assert!(fleet.hosts[0].facts.caddy.is_ours());
    fleet.hosts[0].facts.caddy.files.insert("blog.caddy".into(), "blog.example.com {\n}".into());
    assert!(!fleet.hosts[0].facts.caddy.is_ours());
    fleet.apply_with("--service web --no-domain");
    assert_eq!(fleet.hosts[0].facts.caddy.files.keys().collect::<Vec<_>>(), ["blog.caddy"]);
}

#[test]
fn mistakes_in_later_runs_are_refused() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    fleet.hosts[1].facts.ports_in_use = vec![5432];
    for port in [443, 5432, 8079] {
        fleet.assert_refused(&format!("--service web --port {port}"), "cannot listen");
    }
    fleet.assert_refused("--service wbe --no-domain", "no host runs wbe");
    fleet.file(0, "drain.toml").push_str("service.web.balancer.drain = '1s'");
    fleet.assert_refused("--service web --no-domain", "drain.toml sets keys");
}

#[test]
fn a_lost_front_is_reported() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    fleet.hosts.remove(0);
    fleet.members.as_mut().unwrap().remove(0);
    let gaps = crate::check::readiness::sites_without_front(&fleet.whole_plan("").unwrap().record);
    assert!(gaps.len() == 1 && gaps[0].text.contains("Caddy for web"), "{gaps:?}");
}

#[test]
fn front_lost_before_the_first_record_warns_of_lost_directives() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    fleet.record = FleetRecord::default();
    let warnings = |fleet: &Fleet| fleet.whole_plan(SHOP).unwrap().fronts[0].warnings.concat();
    assert!(!warnings(&fleet).contains("--directives"));
    fleet.hosts.remove(0);
    fleet.members.as_mut().unwrap().remove(0);
    assert!(warnings(&fleet).contains("--directives"));
}

#[test]
fn an_unsuitable_front_is_refused() {
    let check = |change: fn(&mut Facts), cause| {
        let mut fleet = with_caddy(Fleet::running(2), "2.6.2");
        change(&mut fleet.hosts[0].facts);
        fleet.assert_refused(SHOP, cause);
    };
    check(|facts| facts.caddy.version = None, "it lacks caddy");
    check(|facts| facts.caddy.version = Some("v2.4.6".into()), "it has Caddy v2.4.6");
    check(|facts| facts.caddy.web_servers = vec!["nginx".into()], "nginx listens");
    check(|facts| facts.caddy.command = "caddy run --resume".into(), "no caddy.service");
    check(|facts| facts.caddy.caddyfile = Some("{\n admin off\n}".into()), "cannot be reloaded");
    check(
        |facts| {
            drop(facts.files.0.insert("a.toml".into(), "service.web.balancer.kind = 'aws'".into()));
        },
        "has a balancer",
    );
}

#[test]
fn open_admin_endpoint_and_public_addresses_warn() {
    let mut fleet = with_caddy(Fleet::default().with_new_hosts(2), "2.6.2");
    assert!(fleet.whole_plan(SHOP).unwrap().fronts[0].warnings.is_empty());
    fleet.hosts[0].facts.caddy.caddyfile = Some(":80 {\n}".into());
    fleet.hosts[1].facts.ssh_address = Some([203, 0, 113, 2].into());
    let warnings = &fleet.whole_plan(SHOP).unwrap().fronts[0].warnings;
    assert!(
        warnings[0].contains("admin endpoint") && warnings[1].contains("h2 as plain HTTP"),
        "{warnings:?}"
    );
}

#[test]
fn new_service_with_a_domain_leaves_the_probe_to_the_release() {
    let probe = |options: &str| {
        let mut fleet = with_caddy(Fleet::running(2), "2.6.2");
        fleet.apply_with(&format!("--service api --port 9000 {options}"));
        fleet.hosts[0].facts.files.value(&["service", "api", "probe", "kind"])
    };
    assert_eq!(probe("--domain api.example.com"), None);
    assert_eq!(probe("--domain api.example.com --probe /up"), Some("http".into()));
    assert_eq!(probe("--user api"), Some("tcp".into()));
}

#[test]
fn public_front_host_warns() {
    let mut fleet = with_caddy(Fleet::default().with_new_hosts(1), "2.6.2");
    fleet.hosts[0].facts.ssh_address = Some([203, 0, 113, 1].into());
    assert!(fleet.plan(SHOP).unwrap()[0].setup.warnings[0].contains("bypass Caddy"));
}

#[test]
fn the_second_port_of_another_site_is_explained() {
    let refusal = fleet_with_site(1, "2.9.0")
        .whole_plan("--service blog --port 8180 --domain blog.example.com")
        .unwrap_err();
    assert!(format!("{refusal:?}").contains("a site also has a second port"), "{refusal:?}");
}

#[test]
fn a_domain_of_another_service_is_refused() {
    let refusal = fleet_with_site(2, "2.6.2")
        .whole_plan("--service blog --port 9000 --domain shop.example.com")
        .unwrap_err();
    assert!(format!("{refusal:?}").contains("already a domain of web"), "{refusal:?}");
}

#[test]
fn new_services_default_to_fast_rollouts() {
    let mut fleet = with_caddy(Fleet::default().with_new_hosts(3), "2.6.2");
    let plan = fleet.whole_plan(SHOP).unwrap();
    assert!(
        plan.hosts.iter().all(|host| web(host).beside == Some(8180) && web(host).beside_fallback)
    );
    assert_eq!(plan.fast, ["web".parse().unwrap()].into());
    assert_eq!(plan.probation, plan.fast);
    fleet.apply_with(SHOP);
    assert!(site(&fleet).contains("health_interval 200ms"));
    fleet.status.fleet_level = 5;
    assert!(
        fleet.whole_plan(SHOP).unwrap().fast.is_empty(),
        "the user may have changed the policy"
    );
    assert_eq!(
        fleet.whole_plan("--service worker").unwrap().fast,
        ["worker".parse().unwrap()].into()
    );
}

#[test]
fn existing_site_needs_fast_option_to_switch() {
    let mut fleet = fleet_with_site(2, "2.9.0");
    for host in 0..2 {
        fleet.edit(
            host,
            HTTPS_FILE,
            r#""200ms", fall = 1, rise = 1"#,
            r#""2s", fall = 2, rise = 2"#,
        );
    }
    fleet.assert_refused("--service web --fast", "needs fleet level 5");
    fleet.status.fleet_level = 5;
    let plan = fleet.whole_plan(SHOP).unwrap();
    assert!(plan.fast.is_empty() && plan.hosts.iter().all(|host| host.written().is_empty()));
    for options in ["--service web --fast", ""] {
        fleet.apply_with(options);
        assert!(
            site(&fleet).contains("health_interval 200ms")
                && site(&fleet).contains("10.0.0.2:8180")
        );
        assert!(fleet.file(1, HTTPS_FILE).contains("beside_fallback = true"));
    }
}

#[test]
fn site_without_features_changes_only_on_request() {
    let mut fleet = with_caddy(Fleet::running(2), "2.6.2");
    fleet.apply_with(&format!("{SHOP} --disable hold --disable compress,access-log"));
    let plain = site(&fleet).to_owned();
    assert!(
        !plain.contains("features"),
        "a plain site's first line should match what version 0.4 wrote"
    );
    assert!(!fleet.whole_plan(SHOP).unwrap().fronts[0].will_reload());

    fleet.apply_with("--service web --compress --trusted-proxy cloudflare");
    fleet.apply_with(SHOP);
    assert!(site(&fleet).contains("encode") && site(&fleet).contains("173.245.48.0/20"));
    fleet.apply_with("--service web --disable compress,trusted-proxy");
    assert_eq!(site(&fleet), plain);
}

#[test]
fn redirect_prefers_the_name_without_www() {
    let mut fleet = fleet_with_site(2, "2.6.2");
    fleet.apply_with(&format!(
        "{SHOP},b.example,www.b.example,c.example --redirect www.b.example,c.example"
    ));
    assert!(site(&fleet).contains("_0 https://b.example{uri}"));
    assert!(site(&fleet).contains("_1 https://shop.example.com{uri}"));
    fleet.apply_with(SHOP);
    assert!(!site(&fleet).contains("redir @"));
}

#[test]
fn contradictory_features_are_refused() {
    let fleet = fleet_with_site(2, "2.6.2");
    fleet.assert_refused(
        "--service web --redirect www.example.com",
        "does not serve www.example.com",
    );
    fleet.assert_refused("--service web --redirect shop.example.com", "every domain of web");
    fleet.assert_refused("--service web --compress --disable compress", "also sets");
    Fleet::running(1).assert_refused("--service web --compress", "web has no domain");
}

#[test]
fn retry_matchers_wait_for_a_reload_or_a_hold() {
    let mut fleet = fleet_with_site(2, "2.6.2");
    assert_eq!(site(&fleet).matches("lb_retry_match").count(), 1, "a new site has a hold");
    fleet.apply_with("--service web --disable hold");
    let current = site(&fleet).to_owned();
    let matchers = current.find("lb_retry_match").unwrap()..current.find("transport http").unwrap();
    fleet.hosts[0].facts.caddy.files.get_mut("web.caddy").unwrap().replace_range(matchers, "");
    assert!(!fleet.whole_plan(SHOP).unwrap().fronts[0].will_reload());

    fleet.apply_with("--service web --hold 3s");
    assert_eq!(site(&fleet).matches("lb_retry_match").count(), 1);
    fleet.apply_with("--service web --disable hold");
    fleet.apply_with(SHOP);
    assert_eq!(site(&fleet), current);
}

#[test]
fn hold_returns_after_an_older_setup_drops_it() {
    let mut fleet = fleet_with_site(2, "2.6.2");
    fleet.apply_with("--service web --disable hold");
    let without_hold = fleet.hosts[0].facts.caddy.files.clone();
    fleet.apply_with("--service web --hold 90s");
    fleet.hosts[0].facts.caddy.files = without_hold;
    fleet.apply_with("");
    assert!(site(&fleet).contains("lb_try_duration 90s"));
}
