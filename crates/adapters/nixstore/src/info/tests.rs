use super::*;

fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

fn trusting_key(name: &str) -> Settings {
    Settings { keys: vec![format!("{name}:AAAA")], ..Settings::default() }
}

#[test]
fn path_info_parses_list_and_map_formats() {
    let expected = Info { signed_by: vec!["lab-1".into()], content_addressed: false };
    let old = r#"[{"path":"/s/a","valid":false},
        {"path":"/s/b","narHash":"sha256-x","narSize":8,"references":[],"signatures":["lab-1:sig=="]}]"#;
    let new = r#"{"/s/a":null,"/s/b":{"ca":null,"narHash":"sha256-x","narSize":8,"signatures":["lab-1:sig=="]}}"#;
    for json in [old, new] {
        let found = path_infos(json).unwrap();
        assert_eq!(found["/s/a"], None, "{json}");
        assert_eq!(found["/s/b"], Some(expected.clone()), "{json}");
    }
    let fixed = path_infos(r#"[{"path":"/s/c","narHash":"x","ca":"fixed:r:sha256:1"}]"#).unwrap();
    assert!(fixed["/s/c"].as_ref().unwrap().content_addressed);
    assert!(path_infos("error").is_err());
    assert!(path_infos("3").is_err());
}

#[test]
fn trust_depends_on_keys_and_cache_settings() {
    let signed = Info { signed_by: vec!["other".into(), "lab-1".into()], content_addressed: false };
    assert!(trusting_key("lab-1").trusts("file:///c", &signed));
    assert!(!trusting_key("lab").trusts("file:///c", &signed));
    assert!(trusting_key("lab").trusts("file:///c?priority=3&trusted=true", &signed));
    assert!(trusting_key("lab").trusts("file:///c?trusted=yes", &signed));
    assert!(!trusting_key("lab").trusts("file:///c?trusted=false", &signed));
    assert!(
        trusting_key("lab")
            .trusts("file:///c", &Info { content_addressed: true, ..signed.clone() })
    );
    assert!(
        Settings { accepts_unsigned: true, ..trusting_key("lab") }
            .trusts("file:///c", &Info::default())
    );
    assert!(!trusting_key("lab").trusts("file:///c", &Info::default()));
}

#[test]
fn settings_parse_lists_and_strings() {
    let list = r#"{"substituters":{"value":["a","b"]},"trusted-public-keys":{"value":["k:1"]},"require-sigs":{"value":true}}"#;
    let text = r#"{"substituters":{"value":"a b"},"trusted-public-keys":{"value":"k:1"}}"#;
    let expected = Settings {
        caches: vec!["a".into(), "b".into()],
        keys: vec!["k:1".into()],
        accepts_unsigned: false,
    };
    assert_eq!(Settings::read(list), Ok(expected.clone()));
    assert_eq!(Settings::read(text), Ok(expected));
    let permissive = Settings::read(r#"{"require-sigs":{"value":false}}"#).unwrap();
    assert!(permissive.accepts_unsigned && permissive.caches.is_empty());
}

#[test]
fn plan_parses_dry_run_output() {
    let output = "these 2 paths will be fetched (1.00 MiB download, 8.00 MiB unpacked):
  /nix/store/a
  /nix/store/b
don't know how to build these paths:
  /nix/store/c
warning: something
  /nix/store/d";
    let plan = Plan::read(&lines(output));
    assert_eq!(plan.fetched, ["/nix/store/a", "/nix/store/b"]);
    assert_eq!(plan.unknown, ["/nix/store/c"]);
    assert!((8 << 20..9 << 20).contains(&plan.unpacked_bytes), "{}", plan.unpacked_bytes);
    let newer = Plan::read(&lines(
        "this path will be fetched (0.00 KiB download, 1.50 GiB unpacked):\n  /nix/store/a",
    ));
    assert!(
        (3 << 29..(3 << 29) + (1 << 26)).contains(&newer.unpacked_bytes),
        "{}",
        newer.unpacked_bytes
    );
    assert_eq!(Plan::read(&[]), Plan::default());
}

#[test]
fn unreachable_caches_are_excluded() {
    let output =
        "warning: error: unable to download 'http://a:1/nix-cache-info': Timeout (28); retrying in 3 ms
warning: unable to download 'http://b:1/x/nix-cache-info': Timeout (28)
this path will be fetched (0.00 MiB download, 0.00 MiB unpacked):
  /nix/store/a";
    let plan = Plan::read(&lines(output));
    assert_eq!(
        (plan.unreachable.as_slice(), plan.fetched.len()),
        (&["http://b:1/x/nix-cache-info".to_owned()][..], 1)
    );
    let caches = lines("http://a:1\nhttp://b:1/x/?priority=1\nhttp://b:1/xy\nfile:///c");
    assert_eq!(plan.reachable_caches(&caches), lines("http://a:1\nhttp://b:1/xy\nfile:///c"));
}

#[test]
fn unreachable_cache_matches_rewritten_url() {
    // URL formats from Nix's source: 2.35 omits credentials, and 2.33 and later resolve `s3://`
    // URLs.
    for (cache, output) in [
        ("https://me:secret@a/x?priority=3", "https://a/x/nix-cache-info"),
        ("https://me:secret@a/x", "https://me:secret@a/x/nix-cache-info"),
        (
            "s3://mine?region=eu-central-1",
            "https://mine.s3.eu-central-1.amazonaws.com/nix-cache-info",
        ),
        ("s3://mine?endpoint=b:9000&scheme=http", "http://b:9000/mine/nix-cache-info"),
        ("s3://mine", "s3://mine/nix-cache-info"),
    ] {
        let plan = Plan { unreachable: vec![output.to_owned()], ..Plan::default() };
        let others =
            ["https://a/xy", "https://b.example/x", "s3://min", "s3://other"].map(str::to_owned);
        assert_eq!(
            plan.reachable_caches(&[&[cache.to_owned()][..], &others].concat()),
            others,
            "{cache}"
        );
    }
}
