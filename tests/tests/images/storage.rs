//! The unpacked files of images.

use std::{fs, os::unix::fs::MetadataExt as _};

use anyhow::Result;
use ociimage::fake::{EntryType, Layer};
use serde_json::json;
use tests::{AgentCommand, TestFleet, poll_until, run_ok};

use crate::fixture::{HEADLESS, completed_release, deploy, image, run_in_image, sh, start};

fn unusual_layers(outside: &str) -> [Vec<u8>; 2] {
    let lower = Layer::default()
        .folder("t", 0o755)
        .file("t/gone/file", 0o644, "gone")
        .file("t/opaque/old", 0o644, "old")
        .file("t/replaced/file", 0o644, "a folder at first")
        .file("t/original", 0o640, "linked")
        .folder("t/real", 0o2775)
        .link("t/alias", "real")
        .link("t/out", outside)
        .link("t/up", "../../../../..")
        .owner(1000)
        .file("t/setuid", 0o6755, "#!/bin/sh")
        .folder("t/sticky", 0o1777);
    let upper = Layer::default()
        .file("t/.wh.gone", 0, "")
        .file("t/opaque/new", 0o600, "new")
        .file("t/opaque/.wh..wh..opq", 0, "")
        .file("t/replaced", 0o644, "a file now")
        .special(EntryType::Link, "t/second", "t/original")
        .file("t/alias/through", 0o644, "through a link")
        .file("t/out/escaped", 0o644, "stays inside")
        .file("t/up/climbed", 0o644, "stays inside")
        .file(&format!("t/{}", "long é ".repeat(20)), 0o444, "")
        .special(EntryType::Fifo, "t/pipe", "")
        .special(EntryType::Char, "t/device", "");
    [lower.finish(), upper.finish()]
}

/// Lists the tree at `root`: one line for each entry and for each file's hash. Owner ids are
/// relative to `first_id`.
fn describe(root: &str, first_id: &str) -> Result<String> {
    // Skip the expected differences from umoci: runc adds mount points, and the agent does not
    // unpack device files.
    sh(&format!(
        "cd {root}; find . -mindepth 1 -regextype egrep -regex './(dev|proc|sys|run|etc/(hosts|hostname|resolv.conf)|t/device)' -prune \
         -o -path ./tmp -o -type d -printf '%U %G %y %m %p\\n' -o -printf '%U %G %y %m %s %T@ %p %l\\n' \
         | awk '{{ $1 -= {first_id}; $2 -= {first_id}; print }}' | sort; find . -type f -size +0 -exec sha256sum {{}} + | sort"
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn unpacked_tree_matches_umoci() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let dir = fixture.dir().display().to_string();
    let state = fixture.fleet.agents[0].state.display().to_string();
    let mut image = image("one", HEADLESS, &json!({ "Cmd": ["sleep", "1000"] }));
    image.layers.extend(unusual_layers(&dir));
    image.write_layout(&fixture.dir().join("layout"));
    run_ok(&fixture, &[0], &format!("push {dir}/layout --wait")).await?;
    sh(&format!("umoci unpack --image {dir}/layout:latest {dir}/bundle"))?;
    let root = format!("{state}/images/web/releases/{}", completed_release(&fixture).await?);
    let ours = describe(&root, sh(&format!("cat {state}/images/web/first-id"))?.trim())?;
    let theirs = describe(&format!("{dir}/bundle/rootfs"), "0")?;
    let only_in = |one: &str, other: &str| {
        one.lines()
            .filter(|line| !other.lines().any(|it| it == *line))
            .collect::<Vec<_>>()
            .join("\n")
    };
    assert!(
        ours == theirs,
        "only ours:\n{}\nonly umoci's:\n{}",
        only_in(&ours, &theirs),
        only_in(&theirs, &ours)
    );
    assert!(
        ours.contains("1000 1000 f 6755")
            && ours.contains("./climbed")
            && !fixture.dir().join("escaped").exists()
    );
    let inodes = run_in_image(
        &fixture,
        "ls /t/device 2> /dev/null; stat -c %i /t/original /t/second | uniq | wc -l",
    )
    .await?;
    assert_eq!(inodes, "1\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_share_layers_and_unused_ones_are_removed() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("kind = \"directory\"", "kind = \"directory\"\nkeep_releases = 2")?;
    let fixture = start(fixture, "").await?;
    let state = fixture.fleet.agents[0].state.clone();
    let config = json!({ "Cmd": ["sleep", "1000"] });
    let mut inodes = Vec::new();
    for name in ["one", "two", "three", "four", "five"] {
        deploy(&fixture, name, HEADLESS, &config).await?;
        inodes.push(state.join("current/web/bin/demo-service").metadata()?.ino());
    }
    inodes.dedup();
    assert_eq!(inodes.len(), 1);
    let count = |folder: &str| fs::read_dir(state.join(folder)).map_or(0, Iterator::count);
    let counts = || ["images/web/releases", "images/web/layers"].map(count);
    // `keep_releases` is 2, and the last garbage collection also kept the rollback target of that
    // time.
    poll_until("three releases and four layers remain", async || {
        (counts() == [3, 4]).then_some(())
    })
    .await?;

    // An unpacked release that is lost is unpacked again.
    run_ok(&fixture, &[0], "stop web --reason test --yes --wait").await?;
    fs::remove_dir_all(state.join("images/web/releases"))?;
    run_ok(&fixture, &[0], "start web --wait").await?;
    assert_eq!(run_in_image(&fixture, "cat name").await?, "five");
    Ok(())
}
