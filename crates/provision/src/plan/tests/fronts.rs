use super::{
    network::with_ufw,
    sites::{SHOP, with_caddy},
    *,
};
use crate::check::firewalls::commands;

fn fleet_with_fronts(fronts: &str) -> Fleet {
    let mut fleet = with_caddy(Fleet::running(4), "2.6.2");
    fleet.apply_with(&format!("{SHOP} --front {fronts}"));
    fleet
}

fn site(fleet: &Fleet, host: usize) -> &str {
    &fleet.hosts[host].facts.caddy.files["web.caddy"]
}

#[test]
fn fronts_forward_challenges_to_each_other() {
    let mut fleet = fleet_with_fronts("h1");
    assert!(!site(&fleet, 0).contains("challenge"));
    for options in ["--service web --front h2,h3", ""] {
        fleet.apply_with(options);
        assert!(site(&fleet, 0).contains("acme-challenge/* 10.0.0.2:80 10.0.0.3:80 {"));
        assert!(site(&fleet, 1).contains("acme-challenge/* 10.0.0.1:80 10.0.0.3:80 {"));
        assert!(site(&fleet, 2).contains("http://shop.example.com"));
    }
}

#[test]
fn existing_front_is_configured_first() {
    let plan = fleet_with_fronts("h2").whole_plan("--service web --front h1").unwrap();
    assert_eq!(join(plan.fronts.iter().map(|front| front.host.name())), "h2, h1");
}

#[test]
fn fourth_front_must_replace_another() {
    let fleet = fleet_with_fronts("h1,h2,h3");
    fleet.assert_refused("--service web --front h4", "The limit is 3");
    fleet.plan("--service web --front h4 --no-front h1").unwrap();
    let moved = fleet.whole_plan("--service web --domain shop.example.com --front h4").unwrap();
    assert!(moved.fronts.iter().any(|front| front.warnings.concat().contains("more than three")));
}

#[test]
fn removed_front_is_deleted_from_site_and_balancer() {
    let mut fleet = fleet_with_fronts("h1,h2");
    fleet.apply_with("--service web --no-front h1");
    assert!(fleet.hosts[0].facts.caddy.files.is_empty());
    assert!(!site(&fleet, 1).contains("acme-challenge"));
    assert!(fleet.file(2, "45-https-web.toml").contains(r#"from = ["10.0.0.2/32"]"#));
}

#[test]
fn older_fronts_forward_only_on_request() {
    let mut fleet = fleet_with_fronts("h1");
    fleet.hosts[1].facts.caddy.files = fleet.hosts[0].facts.caddy.files.clone();
    fleet.apply_with("");
    assert!(!site(&fleet, 0).contains("acme-challenge"));
    fleet.apply_with("--service web --front h2");
    assert!(site(&fleet, 0).contains("acme-challenge"));
}

#[test]
fn port_80_is_opened_to_peers_only_if_limited() {
    let rules = |existing| {
        let fleet = with_ufw(fleet_with_fronts("h1,h2"), existing);
        commands(&fleet.plan("").unwrap()[0]).pop().unwrap()
    };
    assert_eq!(rules(""), "ufw allow proto tcp from 10.0.0.2 to any port 8079,8080");
    assert_eq!(
        rules("80,443/tcp ALLOW IN 10.0.0.99"),
        "ufw allow proto tcp from 10.0.0.2 to any port 80,8079,8080"
    );
}

#[test]
fn enforcing_selinux_gets_the_command_for_the_log_folder() {
    let mut fleet = Fleet::running(2);
    fleet.hosts[1].facts.enforces_selinux = true;
    let plans = fleet.plan("").unwrap();
    let warns = |host: usize| plans[host].setup.warnings.concat().contains("httpd_log_t");
    assert_eq!([warns(0), warns(1)], [false, true]);
}

#[test]
fn new_service_on_ec2_is_warned_of_the_credentials() {
    let mut fleet = Fleet::running(2);
    fleet.hosts[1].facts.is_on_ec2 = true;
    let plans = fleet.plan("h1 h2 --service worker").unwrap();
    let warns = |host: usize| plans[host].setup.warnings.concat().contains("worker.metadata");
    assert_eq!([warns(0), warns(1)], [false, true]);
}
