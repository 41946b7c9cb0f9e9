use std::{
    io::Cursor,
    path::{Component, Path},
};

use ports::fuzz::Fuzzer;

use crate::{
    EntryKind, Files as _, Kind, Tree,
    fake::{EntryType, Layer},
};

fn merge<const N: usize>(layers: [Layer; N]) -> Result<Tree, String> {
    let mut tree = Tree::default();
    layers.into_iter().try_for_each(|layer| tree.add_layer(Cursor::new(layer.finish())))?;
    Ok(tree)
}

fn paths<const N: usize>(layers: [Layer; N]) -> String {
    let tree = merge(layers).unwrap();
    tree.entries().map(|(path, _)| path.display().to_string()).collect::<Vec<_>>().join(" ")
}

fn files(names: &str) -> Layer {
    names.split(' ').fold(Layer::default(), |layer, name| layer.file(name, 0o644, ""))
}

#[test]
fn whiteout_affects_only_lower_layers() {
    for (upper, expected) in [
        ("a/.wh.b", "a a-b a/d"),
        (".wh.a", "a-b"),
        ("a/e a/.wh..wh..opq", "a a-b a/e"),
        ("a/b/e a/.wh.b", "a a-b a/b a/b/e a/d"),
        (".wh.a a/e", "a a-b a/e"),
        (".wh..wh..opq e", "e"),
        ("x/.wh.y .wh..wh.plnk/1", "a a-b a/b a/b/c a/d"),
        ("a", "a a-b"),
    ] {
        assert_eq!(paths([files("a/b/c a/d a-b"), files(upper)]), expected, "{upper}");
    }
}

#[test]
fn links_resolve_inside_the_image() {
    let lower = Layer::default().link("up", "../../etc").link("root", "/").link("lib", "usr/lib");
    assert_eq!(
        paths([lower, files("up/passwd root/top lib/c.so /absolute ./a/../b")]),
        "absolute b etc etc/passwd lib root top up usr usr/lib usr/lib/c.so"
    );
}

#[test]
fn directory_replaces_link_but_merges_with_directory() {
    let lower = || files("real/kept").link("named", "real");
    let upper = Layer::default()
        .folder("named", 0o700)
        .file("named/.wh..wh..opq", 0, "")
        .folder("real", 0o700);
    assert_eq!(paths([lower(), upper]), "named real real/kept");
}

#[test]
fn hard_link_keeps_content_when_target_is_replaced() {
    let linked = Layer::default().special(EntryType::Link, "second", "./first");
    let tree =
        merge([Layer::default().file("first", 0o4755, "one"), linked, files("first")]).unwrap();
    let [(_, first), (_, second)] = tree.entries().collect::<Vec<_>>()[..] else {
        panic!("{tree:?}")
    };
    assert!(matches!(first.kind, Kind::File(it) if it.layer == 2));
    assert!(matches!(second.kind, Kind::File(it) if (it.layer, it.bytes) == (0, 3)));
    assert_eq!(second.metadata.mode, 0o4755);
}

#[test]
fn invalid_layer_is_refused() {
    let special = |kind, target| Layer::default().special(kind, "a", target);
    for (layer, problem) in [
        (files("../a"), "leads out of the image's root"),
        (files("a/../../b"), "leads out of the image's root"),
        (special(EntryType::Link, "../../etc/shadow"), "leads out of the image's root"),
        (special(EntryType::Link, "/etc/shadow"), "not an earlier file"),
        (files("d/f").special(EntryType::Link, "a", "d"), "not an earlier file"),
        (special(EntryType::Symlink, ""), "without a valid target"),
        (special(EntryType::new(b'Z'), ""), "of an unknown type"),
        (special(EntryType::Symlink, "a").file("a/b", 0, ""), "loop of links"),
        (files("a a/b"), "which is not a directory"),
        (files("a/.wh.."), "names no file"),
        (files("a/.wh..."), "names no file"),
        (files(&"a".repeat(256)), "too long"),
        (files(&"a/".repeat(300)), "levels deep"),
        (files(&"a".repeat(2 << 20)), "too much metadata"),
    ] {
        let error = merge([layer]).unwrap_err();
        assert!(error.contains(problem), "{error:.200} does not contain {problem}");
    }
    let truncated = Layer::default().file("a", 0, [0; 2000]).finish()[..1000].to_vec();
    assert!(
        Tree::default().add_layer(Cursor::new(truncated)).unwrap_err().contains("is truncated")
    );
}

#[test]
fn image_has_a_bounded_number_of_entries() {
    let add_deep_file =
        |layer: Layer, number| layer.file(&format!("{number}/{}f", "d/".repeat(250)), 0, "");
    let problem = merge([(0..2000).fold(Layer::default(), add_deep_file)]).unwrap_err();
    assert!(problem.contains("more than 500000 files and directories"), "{problem:.200}");
}

/// Asserts that every path is normalized and its parent is a directory. Unpacking relies on both.
fn assert_safe(tree: &Tree) {
    for (path, _) in tree.entries() {
        assert!(path.components().all(|part| matches!(part, Component::Normal(_))), "{path:?}");
        assert_eq!(
            tree.entry(path.parent().unwrap_or(Path::new("/"))),
            Some(EntryKind::Directory),
            "{path:?}"
        );
    }
}

#[test]
fn fuzzed_layers_give_a_safe_tree_or_an_error() {
    const NAMES: [&str; 10] =
        ["a", "a/b", "a/b/c", "l", "l/b", "l/b/x", "/", "a/.wh.b", "l/.wh..wh..opq", "a/.."];
    const KINDS: [EntryType; 5] = [
        EntryType::Regular,
        EntryType::Directory,
        EntryType::Symlink,
        EntryType::Link,
        EntryType::Char,
    ];
    let mut accepted = 0;
    Fuzzer::run(3000, |fuzzer| {
        let mut tree = Tree::default();
        for _ in 0..3 {
            let mut layer = Layer::default();
            for _ in 0..fuzzer.below(5) {
                let [name, target] = [(); 2].map(|()| match fuzzer.pick(&NAMES) {
                    name if fuzzer.below(8) == 0 => {
                        String::from_utf8_lossy(&fuzzer.mutate(name.as_bytes())).into_owned()
                    }
                    name => name.to_owned(),
                });
                layer = layer.special(fuzzer.pick(&KINDS), &name, &target);
            }
            let bytes = layer.finish();
            let bytes = if fuzzer.below(8) == 0 { fuzzer.mutate(&bytes) } else { bytes };
            if tree.add_layer(Cursor::new(bytes)).is_err() {
                return;
            }
            assert_safe(&tree);
        }
        accepted += 1;
    });
    assert!(accepted > 100, "only {accepted} images were valid");
}
