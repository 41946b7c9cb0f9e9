use super::*;

const HASH: &str = "mxgjd2a4zyan9szh09sv6kyxp21zyv6h";
const EXECUTABLE: &str = r#"{"type":"regular","size":3,"executable":true}"#;

fn directory(entries: &str) -> String {
    format!(r#"{{"type":"directory","entries":{{{entries}}}}}"#)
}

fn location(text: &str) -> Location {
    let bin = Location::new(
        &StorePath::parse(Path::new("/nix/store"), &format!("/nix/store/{HASH}-web")).unwrap(),
        "bin",
    );
    bin.follow(Path::new("/nix/store"), text).unwrap_or_else(|| panic!("{text} is outside"))
}

#[test]
fn programs_are_parsed_from_bin_listing() {
    let read = |json: &str| parse_node(&serde_json::from_str(json).unwrap());
    let expected =
        |serve, migrate| Ok(Node::Directory { serve, migrate, contract: false, switch: false });
    assert_eq!(
        read(&directory(&format!("\"serve\":{EXECUTABLE},\"migrate\":{EXECUTABLE}"))),
        expected(true, true)
    );
    assert_eq!(read(&directory(&format!("\"serve\":{EXECUTABLE}"))), expected(true, false));
    let link = r#""serve":{"type":"symlink","target":"../libexec/x"}"#;
    assert_eq!(read(&directory(link)), expected(true, false));
    assert_eq!(read(&directory(r#""serve":{"type":"regular","size":3}"#)), expected(false, false));
    assert_eq!(
        read(r#"{"type":"symlink","target":"/nix/store/x/bin"}"#),
        Ok(Node::Symlink("/nix/store/x/bin".into()))
    );
    assert_eq!(read(r#"{"type":"regular","size":3}"#), Ok(Node::File(None)));
    assert!(read(r#"{"type":"symlink"}"#).is_err());
}

#[test]
fn node_at_looks_up_nested_paths() {
    let bin = directory(&format!("\"serve\":{EXECUTABLE}"));
    let lib = directory(&format!("\"bin\":{bin},\"other\":{EXECUTABLE}"));
    let whole =
        format!(r#"{{"root":{},"version":1}}"#, directory(&format!("\"bin\":{bin},\"lib\":{lib}")));
    let expected =
        Ok(Node::Directory { serve: true, migrate: false, contract: false, switch: false });
    assert_eq!(node_at(&location("bin"), &whole), expected);
    assert_eq!(node_at(&location("lib/../lib/./bin"), &whole), expected);
    assert_eq!(node_at(&location("lib/other"), &whole), Ok(Node::File(None)));
    for missing in ["sbin", "lib/sbin", "lib/other/bin"] {
        assert_eq!(node_at(&location(missing), &whole), Ok(Node::Missing), "{missing}");
    }
    for unreadable in [&whole[..whole.len() / 2], "", "<html>", "[]", r#"{"error":"no such file"}"#]
    {
        assert!(node_at(&location("bin"), unreadable).is_err(), "{unreadable}");
    }
}

#[test]
fn links_are_followed_only_within_store() {
    let other = HASH.replace('m', "n");
    assert_eq!(
        location(&format!("/nix/store/{other}-x/bin")).to_string(),
        format!("/nix/store/{other}-x/bin")
    );
    assert_eq!(location(&format!("../{other}-x")).to_string(), format!("/nix/store/{other}-x"));
    assert_eq!(location("usr/bin").to_string(), format!("/nix/store/{HASH}-web/usr/bin"));
    for outside in ["/usr/bin", "..", "../..", "/nix/store/short"] {
        assert_eq!(location("bin").follow(Path::new("/nix/store"), outside), None, "{outside}");
    }
}

#[test]
fn listing_url_depends_on_cache_scheme() {
    for (cache, expected) in [
        ("https://me@a/x/?priority=1", Some(format!("https://me@a/x/{HASH}.ls"))),
        ("file:///c", Some(format!("file:///c/{HASH}.ls"))),
        (
            "s3://mine?region=x&endpoint=b:9",
            Some(format!("s3://mine/{HASH}.ls?region=x&endpoint=b:9")),
        ),
        ("s3://mine", Some(format!("s3://mine/{HASH}.ls"))),
        ("ssh-ng://host", None),
        ("daemon", None),
    ] {
        assert_eq!(location("bin").listing_url(cache), expected, "{cache}");
    }
}
