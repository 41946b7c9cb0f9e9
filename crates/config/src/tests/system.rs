use crate::{EXAMPLE, Settings, Store, parse};

fn parse_extra(text: &str) -> Result<Settings, String> {
    let files = [EXAMPLE, text].map(|text| ("file".to_owned(), text.to_owned()));
    parse("test", &files).map_err(|problems| problems[0].to_string())
}

#[test]
fn nixos_system_always_uses_nix_store() {
    let ssh = r#"[{ user = "root", key = 'no-pty ssh-ed25519 AAAAC3 ann@laptop' }]"#;
    let settings = parse_extra(&format!(
        "store.kind = 'directory'\nsystem = {{ kind = 'nixos', ssh = {ssh} }}"
    ))
    .unwrap();
    let system = settings.system.unwrap();
    assert!(matches!(system.store, Store::Nix(_)));
    assert_eq!(
        (&*system.name, &*system.ssh[0].key),
        (settings.agent.host.as_str(), "ssh-ed25519 AAAAC3")
    );
}

#[test]
fn unsafe_or_mistaken_tables_are_refused() {
    let channel = "[system]\nkind = 'script'\nchannel.url = 's3://releases/system'\n";
    assert!(parse_extra(&format!("{channel}unsigned_channel = true")).is_ok());
    for (text, expected) in [
        (channel, "set system.signatures"),
        ("system.name = 'web'", "system.kind"),
        (
            "system = { kind = 'nixos', ssh = [{ user = 'root', key = '~/.ssh/id.pub' }] }",
            "must be a public key",
        ),
        ("[service.'@system']", "use the table [system]"),
    ] {
        let problem = parse_extra(text).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    }
}
