//! The sources of an image, with real skopeo and a real registry. A script stands in for `docker`
//! and `podman`.

use std::{
    env, fs,
    net::{SocketAddr, TcpListener},
    process::Stdio,
};

use anyhow::Result;
use ociimage::{Platform, fake};
use serde_json::json;
use tests::{TestFleet, expect_exit, poll_until, run_ok, wait_for_output};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use crate::fixture::{
    HEADLESS, completed_release, image, run_in_image, save, sh, start, world_writable_dir,
    write_script,
};

fn sleeper(name: &str, manifest: &str) -> fake::Image {
    image(name, manifest, &json!({ "Cmd": ["sleep", "1000"], "Labels": { "a": "b" } }))
}

/// Starts a registry on the first host's IP address. Returns its process, its address, and an
/// environment variable that makes skopeo accept plain HTTP from it.
async fn registry(fixture: &TestFleet) -> Result<(Child, SocketAddr, (String, String))> {
    let address = TcpListener::bind((fixture.fleet.agents[0].address.ip(), 0))?.local_addr()?;
    let dir = fixture.dir().display();
    let config = fixture.dir().join("registry.yml");
    let registries_conf = fixture.dir().join(".config/containers/registries.conf");
    fs::write(
        &config,
        format!(
            "{{ version: 0.1, storage: {{ filesystem: {{ rootdirectory: {dir}/registry }} }}, http: {{ addr: '{address}' }} }}"
        ),
    )?;
    fs::create_dir_all(fixture.dir().join(".config/containers"))?;
    fs::write(&registries_conf, format!("[[registry]]\nlocation = '{address}'\ninsecure = true"))?;
    let mut command = Command::new("docker-registry");
    command.arg("serve").arg(config).stdout(Stdio::null()).stderr(Stdio::null());
    let child = command.kill_on_drop(true).spawn()?;
    poll_until("the registry listens", async || TcpStream::connect(address).await.ok()).await?;
    Ok((child, address, ("HOME".into(), dir.to_string())))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_source_gives_the_same_release() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let saved = save(&fixture, &sleeper("one", &format!("migrate = ['true']\n{HEADLESS}")))?;
    let dir = fixture.dir().display().to_string();
    let tools = world_writable_dir(&fixture, "tools")?;
    let (_registry, address, home_variable) = registry(&fixture).await?;
    sh(&format!(
        "cd {dir}; copy() {{ skopeo copy --quiet --dest-tls-verify=false docker-archive:{saved} \"$@\"; }}
         copy oci:layout:v1; copy oci-archive:zstd.tar --dest-compress-format zstd; copy docker://{address}/shop:v1
         copy docker-archive:skopeo.tar; gzip -1 skopeo.tar"
    ))?;
    // Since Docker 25, `docker save` writes an OCI layout with a `manifest.json`.
    sh(&format!(
        "cd {dir}; cp -r layout new; echo '[]' > new/manifest.json; tar -cf new.tar -C new ."
    ))?;
    for program in ["docker", "podman"] {
        write_script(
            &tools.join(program),
            &format!(
                "[ \"$*\" = 'save -- shop:latest' ] && exec cat {saved}; echo 'Error: no such image' >&2; exit 1"
            ),
        )?;
    }
    let variables =
        [home_variable, ("PATH".into(), format!("{}:{}", tools.display(), env::var("PATH")?))];
    run_ok(&fixture, &[0], &format!("push {saved} --wait")).await?;
    let files =
        ["layout", "zstd.tar", "skopeo.tar.gz", "new.tar"].map(|name| format!("{dir}/{name}"));
    let references = [
        format!("oci:{dir}/layout:v1"),
        format!("docker://{address}/shop:v1"),
        "docker-daemon:shop".into(),
        "podman:shop".into(),
    ];
    for source in files.iter().chain(&references) {
        expect_exit(
            &fixture,
            &variables,
            0,
            &format!("push {source} --wait"),
            (0, "nothing to do"),
        )
        .await?;
    }

    let without_tools = [("PATH".to_owned(), dir.clone())];
    for (variables, source, expected) in [
        (&variables[..], "docker-daemon:other".to_owned(), "with docker: Error: no such image"),
        (&variables[..], format!("docker://{address}/shop:v2"), "manifest unknown"),
        (&without_tools[..], "docker-daemon:shop".to_owned(), "install docker, or push an archive"),
        (&without_tools[..], format!("docker://{address}/shop:v1"), "install skopeo"),
    ] {
        expect_exit(&fixture, variables, 0, &format!("push {source}"), (5, expected)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn host_platform_is_selected_and_others_refused() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let native = Platform::native();
    let foreign = fake::Image { architecture: "s390x".into(), ..sleeper("foreign", HEADLESS) };
    let push = format!("push {}", save(&fixture, &foreign)?);
    expect_exit(&fixture, &[], 0, &push, (5, &format!("docker build --platform {native}"))).await?;
    run_ok(&fixture, &[0], &format!("{push} --platform linux/s390x")).await?;
    wait_for_output(&fixture, "status", &format!("build it with --platform {native}")).await?;

    let layout = fixture.dir().join("layout");
    let platforms =
        fake::index(&[foreign.add_to(&layout), sleeper("own", HEADLESS).add_to(&layout)]);
    fake::write_index(&layout, &[fake::add_blob(&layout, "index.v1+json", &platforms)]);
    run_ok(&fixture, &[0], &format!("push {} --wait", layout.display())).await?;
    assert_eq!(run_in_image(&fixture, "cat name").await?, "own");
    let is_cleared = async || {
        run_ok(&fixture, &[0], "status").await.ok().filter(|it| !it.contains("--platform"))
    };
    poll_until("status forgets the refused image", is_cleared).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn external_manifest_is_part_of_the_release() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let config = json!({ "Cmd": ["sleep", "1000"], "Volumes": { "/data": {} } });
    let saved = save(&fixture, &image("one", HEADLESS, &config))?;
    let file = fixture.dir().join("other.toml");
    let output = run_ok(&fixture, &[0], &format!("push {saved} --wait")).await?;
    assert!(output.contains("VOLUME \"/data\" is read-only"), "{output}");
    let first = completed_release(&fixture).await?;
    fs::write(&file, format!("{HEADLESS}persistent = ['/data']"))?;
    let output =
        run_ok(&fixture, &[0], &format!("push {saved} --manifest {} --wait", file.display()))
            .await?;
    assert!(
        !output.contains("VOLUME")
            && output.contains("uploaded 0 of 2 layers")
            && first != completed_release(&fixture).await?,
        "{output}"
    );
    run_in_image(&fixture, "touch /data/file").await?;

    let bare = save(&fixture, &image("two", "", &config))?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {bare} --dry-run"),
        (0, "but this image does not"),
    )
    .await?;

    let folder = fixture.release(&demo::releases::Recipe::good("folder"))?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {folder} --manifest {}", file.display()),
        (64, "is for a container image"),
    )
    .await?;
    fs::copy(&file, format!("{folder}/deployinator.toml"))?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {folder}"),
        (5, "/data is not inside the release"),
    )
    .await?;
    sh(&format!("cd {folder}; rm -r bin deployinator.toml; touch Dockerfile"))?;
    expect_exit(&fixture, &[], 0, &format!("push {folder}"), (5, "push its image")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn low_port_of_the_host_is_refused() -> Result<()> {
    let lowest: u16 =
        fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start")?.trim().parse()?;
    let Some(port) = lowest.checked_sub(1).filter(|port| *port > 0) else {
        tests::report_skip("every account may use every port here");
        return Ok(());
    };
    let fixture = start(TestFleet::headless(1, "")?, &format!("port = {port}")).await?;
    let push = format!("push {}", save(&fixture, &sleeper("one", HEADLESS))?);
    expect_exit(&fixture, &[], 0, &push, (5, &format!("cannot listen on port {port}")))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_the_commit_in_the_label() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let outside_ci = ["GITHUB_SHA", "CI_COMMIT_SHA", "BUILDKITE_COMMIT"]
        .map(|name| (name.into(), String::new()));
    for commit in ["1a2b3c4", "5d6e7f8"] {
        let config = json!({ "Cmd": ["sleep", "1000"], "Labels": { "org.opencontainers.image.revision": commit } });
        let saved = save(&fixture, &image("one", HEADLESS, &config))?;
        expect_exit(&fixture, &outside_ci, 0, &format!("push {saved} --wait"), (0, "")).await?;
        wait_for_output(&fixture, "status --details", &format!("commit: {commit}")).await?;
    }
    assert_eq!(fixture.history_at(0).await?.len(), 1, "the label should not affect the release id");
    Ok(())
}
