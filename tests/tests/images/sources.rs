//! The sources of an image, with real skopeo and a real registry. A script stands in for `docker` and `podman`.

use std::{
    env, fs,
    net::{SocketAddr, TcpListener},
    process::Stdio,
};

use anyhow::Result;
use ociimage::{Platform, fake};
use serde_json::json;
use tests::{Stage, done, ends_with, says, within};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use crate::fixture::{HEADLESS, completed, image, inside, open_folder, save, script, sh, start};

fn sleeper(name: &str, manifest: &str) -> fake::Image {
    image(name, manifest, &json!({ "Cmd": ["sleep", "1000"], "Labels": { "a": "b" } }))
}

/// Starts a registry on the first host's address. Also returns the variable with which skopeo accepts its plain HTTP.
async fn registry(stage: &Stage) -> Result<(Child, SocketAddr, (String, String))> {
    let address = TcpListener::bind((stage.fleet.agents[0].address.ip(), 0))?.local_addr()?;
    let dir = stage.dir().display();
    let config = stage.dir().join("registry.yml");
    let trust = stage.dir().join(".config/containers/registries.conf");
    fs::write(
        &config,
        format!(
            "{{ version: 0.1, storage: {{ filesystem: {{ rootdirectory: {dir}/registry }} }}, http: {{ addr: '{address}' }} }}"
        ),
    )?;
    fs::create_dir_all(stage.dir().join(".config/containers"))?;
    fs::write(&trust, format!("[[registry]]\nlocation = '{address}'\ninsecure = true"))?;
    let mut command = Command::new("docker-registry");
    let child = command
        .arg("serve")
        .arg(config)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    within("the registry listens", async || TcpStream::connect(address).await.ok()).await?;
    Ok((child, address, ("HOME".into(), dir.to_string())))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_source_gives_the_same_release() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    let saved = save(&stage, &sleeper("one", &format!("migrate = ['true']\n{HEADLESS}")))?;
    let dir = stage.dir().display().to_string();
    let tools = open_folder(&stage, "tools")?;
    let (_registry, address, trust) = registry(&stage).await?;
    sh(&format!(
        "cd {dir}; copy() {{ skopeo copy --quiet --dest-tls-verify=false docker-archive:{saved} \"$@\"; }}
         copy oci:layout:v1; copy oci-archive:zstd.tar --dest-compress-format zstd; copy docker://{address}/shop:v1
         copy docker-archive:skopeo.tar; gzip -1 skopeo.tar"
    ))?;
    // Since Docker 25, `docker save` writes an OCI layout with a `manifest.json`.
    sh(&format!("cd {dir}; cp -r layout new; echo '[]' > new/manifest.json; tar -cf new.tar -C new ."))?;
    for program in ["docker", "podman"] {
        script(
            &tools.join(program),
            &format!(
                "[ \"$*\" = 'save -- shop:latest' ] && exec cat {saved}; echo 'Error: no such image' >&2; exit 1"
            ),
        )?;
    }
    let variables = [trust, ("PATH".into(), format!("{}:{}", tools.display(), env::var("PATH")?))];
    done(&stage, &[0], &format!("push {saved} --wait")).await?;
    let files = ["layout", "zstd.tar", "skopeo.tar.gz", "new.tar"].map(|name| format!("{dir}/{name}"));
    let named = [
        format!("oci:{dir}/layout:v1"),
        format!("docker://{address}/shop:v1"),
        "docker-daemon:shop".into(),
        "podman:shop".into(),
    ];
    for source in files.iter().chain(&named) {
        ends_with(&stage, &variables, 0, &format!("push {source} --wait"), (0, "nothing to do")).await?;
    }

    let without_tools = [("PATH".to_owned(), dir.clone())];
    for (variables, source, says) in [
        (&variables[..], "docker-daemon:other".to_owned(), "with docker: Error: no such image"),
        (&variables[..], format!("docker://{address}/shop:v2"), "manifest unknown"),
        (&without_tools[..], "docker-daemon:shop".to_owned(), "install docker, or push an archive"),
        (&without_tools[..], format!("docker://{address}/shop:v1"), "install skopeo"),
    ] {
        ends_with(&stage, variables, 0, &format!("push {source}"), (5, says)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hosts_platform_is_chosen_and_another_one_is_refused() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    let own = Platform::own();
    let foreign = fake::Image { architecture: "s390x".into(), ..sleeper("foreign", HEADLESS) };
    let push = format!("push {}", save(&stage, &foreign)?);
    ends_with(&stage, &[], 0, &push, (5, &format!("docker build --platform {own}"))).await?;
    done(&stage, &[0], &format!("{push} --platform linux/s390x")).await?;
    says(&stage, "status", &format!("build it with --platform {own}")).await?;

    let layout = stage.dir().join("layout");
    let platforms = fake::index(&[foreign.add_to(&layout), sleeper("own", HEADLESS).add_to(&layout)]);
    fake::write_index(&layout, &[fake::add_blob(&layout, "index.v1+json", &platforms)]);
    done(&stage, &[0], &format!("push {} --wait", layout.display())).await?;
    assert_eq!(inside(&stage, "cat name").await?, "own");
    let is_cleared = async || done(&stage, &[0], "status").await.ok().filter(|it| !it.contains("--platform"));
    within("status forgets the refused image", is_cleared).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_can_come_from_a_file_and_is_part_of_the_release() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    let config = json!({ "Cmd": ["sleep", "1000"], "Volumes": { "/data": {} } });
    let saved = save(&stage, &image("one", HEADLESS, &config))?;
    let file = stage.dir().join("other.toml");
    let said = done(&stage, &[0], &format!("push {saved} --wait")).await?;
    assert!(said.contains("VOLUME \"/data\" is read-only"), "{said}");
    let first = completed(&stage).await?;
    fs::write(&file, format!("{HEADLESS}persistent = ['/data']"))?;
    let said = done(&stage, &[0], &format!("push {saved} --manifest {} --wait", file.display())).await?;
    assert!(
        !said.contains("VOLUME")
            && said.contains("uploaded 0 of 2 layers")
            && first != completed(&stage).await?,
        "{said}"
    );
    inside(&stage, "touch /data/file").await?;

    let bare = save(&stage, &image("two", "", &config))?;
    ends_with(&stage, &[], 0, &format!("push {bare} --dry-run"), (0, "but this image does not")).await?;

    let folder = stage.release(&demo::releases::Recipe::good("folder"))?;
    ends_with(
        &stage,
        &[],
        0,
        &format!("push {folder} --manifest {}", file.display()),
        (64, "is for a container image"),
    )
    .await?;
    fs::copy(&file, format!("{folder}/deployinator.toml"))?;
    ends_with(&stage, &[], 0, &format!("push {folder}"), (5, "/data is not inside the release")).await?;
    sh(&format!("cd {folder}; rm -r bin deployinator.toml; touch Dockerfile"))?;
    ends_with(&stage, &[], 0, &format!("push {folder}"), (5, "push its image")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_low_port_of_the_host_is_refused() -> Result<()> {
    let lowest: u16 = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start")?.trim().parse()?;
    let Some(port) = lowest.checked_sub(1).filter(|port| *port > 0) else {
        tests::skipped("every account may use every port here");
        return Ok(());
    };
    let stage = start(Stage::headless(1, "")?, &format!("port = {port}")).await?;
    let push = format!("push {}", save(&stage, &sleeper("one", HEADLESS))?);
    ends_with(&stage, &[], 0, &push, (5, &format!("cannot listen on port {port}"))).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_the_commit_in_the_label() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    let outside_ci =
        ["GITHUB_SHA", "CI_COMMIT_SHA", "BUILDKITE_COMMIT"].map(|name| (name.into(), String::new()));
    for commit in ["1a2b3c4", "5d6e7f8"] {
        let config =
            json!({ "Cmd": ["sleep", "1000"], "Labels": { "org.opencontainers.image.revision": commit } });
        let saved = save(&stage, &image("one", HEADLESS, &config))?;
        ends_with(&stage, &outside_ci, 0, &format!("push {saved} --wait"), (0, "")).await?;
        says(&stage, "status", &format!("commit: {commit}")).await?;
    }
    assert_eq!(stage.history_at(0).await?.len(), 1, "the label is no part of the release id");
    Ok(())
}
