use super::*;

#[test]
fn a_receiver_gets_all_events_after_a_minute_by_default() {
    let extra = r#"
        metrics.listen = "0.0.0.0:7401"
        notify.team = { url_file = "/u", format = "slack" }
        notify.bot = { url_file = "/u", format = "webhook", secret_file = "/s", events = ["ended"], after = "0s" }
    "#;
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap();
    assert_eq!(settings.metrics, Some(Metrics { listen: address("0.0.0.0:7401") }));
    let team = &settings.notify["team"];
    let bot = &settings.notify["bot"];
    assert_eq!(
        (&team.format, team.events.len(), team.after.as_secs()),
        (&NotifyFormat::Slack, 3, 60)
    );
    assert_eq!(bot.format, NotifyFormat::Webhook { secret_file: "/s".into() });
    assert_eq!((&bot.events, bot.after), (&[NotifyEvent::Ended].into(), Duration::ZERO));
}

#[test]
fn metrics_need_a_port_of_their_own() {
    let listen = |port| format!("metrics.listen = '0.0.0.0:{port}'\nservice.web.instances = 2");
    for (port, used_by) in [(7400, "agent.listen"), (8079, "service.web"), (8081, "service.web")] {
        assert_problems(
            &listen(port),
            &format!(
                "20.toml: metrics.listen: {port} is already used by {used_by}; choose another port"
            ),
        );
    }
    assert_problems(&listen(8082), "");
    assert_problems("metrics.listen = '127.0.0.9:7400'", "");
}

#[test]
fn secret_in_the_configuration_is_refused_without_being_quoted() {
    assert_problems(
        "notify.a = { url_file = 'https://chat.example/T0', format = 'webhook', secret = 'hunter2' }",
        r#"20.toml: notify.a.url_file: must be an absolute path; it names the file that contains the URL
           20.toml: notify.a.secret: must not be in the configuration; write it to a private file, and set secret_file to its path
           20.toml: notify.a.secret_file: is required with format = "webhook", which signs each message"#,
    );
}

#[test]
fn the_problems_of_all_receivers_are_reported() {
    assert_problems(
        "notify.a = { events = [] }\n\
         notify.b = { url_file = '/u', format = 'slack', secret_file = '/s', events = ['down'] }",
        r#"20.toml: notify.a.events: must list at least one event; omit it to send all
           20.toml: notify.b.events: "down" is not an event; each must be "needs_person" or "ended" or "service_down"
           20.toml: notify.a.url_file: is required
           20.toml: notify.a.format: is required: "slack" or "webhook"
           20.toml: notify.b.secret_file: is only for format = "webhook"; Slack messages are not signed"#,
    );
}

#[test]
fn a_receiver_needs_a_name() {
    assert_problems(
        "[notify]\nformat = 'slack'",
        "20.toml: notify.format: must be a table, not a string; keys belong under [notify.NAME]",
    );
}
