//! Runs the snippets in docs/guide/static-assets.md, which let a server serve files that are added
//! after it starts.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::Path,
};

use anyhow::{Result, ensure};
use tests::{code_block, code_blocks, http, poll_until};
use tokio::process::Command;

use crate::site::venv;

const GUIDE: &str = include_str!("../../../docs/guide/static-assets.md");
const DJANGO_SETTINGS: &str = "\
SECRET_KEY = 'test'
ALLOWED_HOSTS = ['*']
ROOT_URLCONF = 'urls'
STATIC_URL = '/static/'
STATIC_ROOT = 'staticfiles'
MIDDLEWARE = ['whitenoise.middleware.WhiteNoiseMiddleware']
";

fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

async fn assert_finds_new_file(address: SocketAddr, url: &str, folder: &Path) -> Result<()> {
    let request = format!("GET {url}/new.js");
    let (status, _) =
        poll_until("the server answers", async || http(address, &request).await.ok()).await?;
    assert_eq!(status, 404);
    fs::write(folder.join("new.js"), "new")?;
    assert_eq!(http(address, &request).await?, (200, "new".into()));
    fs::write(folder.with_file_name("outside"), "")?;
    assert_ne!(http(address, &format!("GET {url}/..%2foutside")).await?.0, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn django_finds_new_assets() -> Result<()> {
    let project = tempfile::tempdir()?;
    let root = project.path();
    fs::create_dir(root.join("staticfiles"))?;
    fs::write(root.join("settings.py"), DJANGO_SETTINGS)?;
    fs::write(root.join("urls.py"), format!("urlpatterns = []\n{}", code_block(GUIDE, "Django")?))?;
    let address = free_address()?;
    let _server = Command::new(venv()?.join("bin/python"))
        .args([
            "-m",
            "django",
            "runserver",
            "--noreload",
            "--settings=settings",
            &address.to_string(),
        ])
        .current_dir(root)
        .kill_on_drop(true)
        .spawn()?;
    assert_finds_new_file(address, "/static", &root.join("staticfiles")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn next_finds_new_assets() -> Result<()> {
    // Node.js looks for packages in the parent folders.
    let packages = venv()?.with_file_name("npm");
    let project = tempfile::Builder::new().prefix("project").tempdir_in(&packages)?;
    let root = project.path();
    let blocks = code_blocks(GUIDE, "Next.js");
    fs::create_dir_all(root.join("pages/api/assets"))?;
    fs::write(root.join("next.config.mjs"), blocks[0])?;
    fs::write(root.join("pages/api/assets/[...file].js"), blocks[1])?;
    let next = || {
        let mut command = Command::new(packages.join("node_modules/.bin/next"));
        command.current_dir(root).env("NEXT_TELEMETRY_DISABLED", "1").kill_on_drop(true);
        command
    };
    let built = next().arg("build").output().await?;
    ensure!(built.status.success(), "{built:?}");
    let address = free_address()?;
    let _server =
        next().args(["start", "-H", "127.0.0.1", "-p", &address.port().to_string()]).spawn()?;
    assert_finds_new_file(address, "/_next/static", &root.join(".next/static")).await
}
