use super::*;

const HASH: &str = "mxgjd2a4zyan9szh09sv6kyxp21zyv6h";
const RUN: &str = r#"{"type":"regular","size":3,"executable":true}"#;

fn directory(entries: &str) -> String {
    format!(r#"{{"type":"directory","entries":{{{entries}}}}}"#)
}

fn place(text: &str) -> Location {
    let bin = Location::new(
        &StorePath::parse(Path::new("/nix/store"), &format!("/nix/store/{HASH}-web")).unwrap(),
        "bin",
    );
    bin.follow(Path::new("/nix/store"), text).unwrap_or_else(|| panic!("{text} is outside"))
}

#[test]
fn programs_are_read_from_what_is_said_of_bin() {
    let read = |json: &str| parse_node(&serde_json::from_str(json).unwrap());
    let here = |serve, migrate| Ok(Node::Directory { serve, migrate, contract: false, switch: false });
    assert_eq!(read(&directory(&format!("\"serve\":{RUN},\"migrate\":{RUN}"))), here(true, true));
    assert_eq!(read(&directory(&format!("\"serve\":{RUN}"))), here(true, false));
    let link = r#""serve":{"type":"symlink","target":"../libexec/x"}"#;
    assert_eq!(read(&directory(link)), here(true, false));
    assert_eq!(read(&directory(r#""serve":{"type":"regular","size":3}"#)), here(false, false));
    assert_eq!(
        read(r#"{"type":"symlink","target":"/nix/store/x/bin"}"#),
        Ok(Node::Symlink("/nix/store/x/bin".into()))
    );
    assert_eq!(read(r#"{"type":"regular","size":3}"#), Ok(Node::File));
    assert!(read(r#"{"type":"symlink"}"#).is_err());
}

#[test]
fn one_place_is_read_from_the_listing_of_a_whole_path() {
    let bin = directory(&format!("\"serve\":{RUN}"));
    let lib = directory(&format!("\"bin\":{bin},\"other\":{RUN}"));
    let whole = format!(r#"{{"root":{},"version":1}}"#, directory(&format!("\"bin\":{bin},\"lib\":{lib}")));
    let here = Ok(Node::Directory { serve: true, migrate: false, contract: false, switch: false });
    assert_eq!(node_at(&place("bin"), &whole), here);
    assert_eq!(node_at(&place("lib/../lib/./bin"), &whole), here);
    assert_eq!(node_at(&place("lib/other"), &whole), Ok(Node::File));
    for missing in ["sbin", "lib/sbin", "lib/other/bin"] {
        assert_eq!(node_at(&place(missing), &whole), Ok(Node::Missing), "{missing}");
    }
    for unreadable in [&whole[..whole.len() / 2], "", "<html>", "[]", r#"{"error":"no such file"}"#] {
        assert!(node_at(&place("bin"), unreadable).is_err(), "{unreadable}");
    }
}

#[test]
fn links_are_followed_inside_the_store_alone() {
    let other = HASH.replace('m', "n");
    assert_eq!(place(&format!("/nix/store/{other}-x/bin")).to_string(), format!("/nix/store/{other}-x/bin"));
    assert_eq!(place(&format!("../{other}-x")).to_string(), format!("/nix/store/{other}-x"));
    assert_eq!(place("usr/bin").to_string(), format!("/nix/store/{HASH}-web/usr/bin"));
    for outside in ["/usr/bin", "..", "../..", "/nix/store/short"] {
        assert_eq!(place("bin").follow(Path::new("/nix/store"), outside), None, "{outside}");
    }
}

#[test]
fn listings_are_where_caches_keep_them() {
    for (cache, expected) in [
        ("https://me@a/x/?priority=1", Some(format!("https://me@a/x/{HASH}.ls"))),
        ("file:///c", Some(format!("file:///c/{HASH}.ls"))),
        ("s3://mine?region=x&endpoint=b:9", Some(format!("s3://mine/{HASH}.ls?region=x&endpoint=b:9"))),
        ("s3://mine", Some(format!("s3://mine/{HASH}.ls"))),
        ("ssh-ng://host", None),
        ("daemon", None),
    ] {
        assert_eq!(place("bin").listing(cache), expected, "{cache}");
    }
}
