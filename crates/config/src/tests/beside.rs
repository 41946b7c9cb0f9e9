//! The `beside` key, which gives a service a second port for blue-green updates.

const BALANCER: &str = "balancer = { kind = 'local', url = 'http://127.0.0.1:7500' }";

fn read(lines: &str) -> Result<Option<u16>, String> {
    let extra = format!("[service.api]\nport = 9000\n{lines}");
    let read =
        crate::parse("dir", &[("1.toml".into(), crate::EXAMPLE.into()), ("2.toml".into(), extra)]);
    let settings = read.map_err(|problems| format!("{problems:?}"))?;
    Ok(settings.services[&"api".parse::<model::ServiceName>().unwrap()].beside)
}

#[test]
fn beside_requires_balancer_and_free_ports() {
    assert_eq!(read(&format!("beside = 8999\n{BALANCER}")), Ok(Some(8999)));
    let arn =
        "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef";
    let group =
        format!("balancer = {{ kind = 'aws', target_groups = [{{ arn = '{arn}', port = 80 }}] }}");
    for (lines, balancer, problem) in [
        ("beside = 9100", "", "needs a balancer"),
        ("beside = 9100\nsocket = 'held'", BALANCER, "cannot be combined with socket"),
        (
            "beside = 9100\ninstances_at_once = 1",
            BALANCER,
            "cannot be combined with instances_at_once",
        ),
        ("beside = 9100", &group, "own port"),
        ("beside = 9001\ninstances = 2", BALANCER, "9001 is already used by service.api.port"),
        ("beside = 65535\ninstances = 2", BALANCER, "the maximum is 65535"),
    ] {
        let error = read(&format!("{lines}\n{balancer}")).unwrap_err();
        assert!(error.contains(problem), "{lines}: {error}");
    }
}
