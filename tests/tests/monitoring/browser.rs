//! Headless Chromium, driven through WebDriver.

use std::{env, fs, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tests::{WAIT_TIMEOUT, poll_until};
use tokio::process::{Child, Command};

pub(crate) const TAB: &str = "\u{e004}";
pub(crate) const ENTER: &str = "\u{e007}";

const FLAGS: [&str; 9] = [
    "--headless",
    // The sandbox does not start as root.
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

pub(crate) struct Browser {
    driver: Child,
    session: String,
    home: tempfile::TempDir,
}

impl Browser {
    pub(crate) async fn open(url: &str) -> Result<Self> {
        let home = tempfile::tempdir()?;
        let log = home.path().join("driver.log");
        let mut command = Command::new("chromedriver");
        command
            .arg("--port=0")
            .env("HOME", home.path())
            .env("TMPDIR", home.path())
            .process_group(0);
        command.stdout(fs::File::create(&log)?).stderr(Stdio::null());
        let driver =
            command.spawn().context("run chromedriver: install chromium and chromium-driver")?;
        let mut browser = Self { driver, session: String::new(), home };
        browser.session = poll_until("chromedriver listens", async || {
            let log = fs::read_to_string(&log).ok()?;
            let (port, _) = log.split_once("successfully on port ")?.1.split_once('.')?;
            Some(format!("http://127.0.0.1:{port}/session"))
        })
        .await?;
        let capabilities = json!({ "goog:chromeOptions": { "args": FLAGS }, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let session =
            browser.call("", json!({ "capabilities": { "alwaysMatch": capabilities } })).await?;
        browser.session +=
            &format!("/{}", session["sessionId"].as_str().context("missing session id")?);
        browser.visit(url).await?;
        Ok(browser)
    }

    async fn call(&self, path: &str, body: Value) -> Result<Value> {
        let request =
            httpclient::Request::new(httpclient::Method::POST, &format!("{}{path}", self.session))
                .body(body.to_string());
        let limits = httpclient::Limits { total: Some(WAIT_TIMEOUT * 2), ..Default::default() };
        let mut response = httpclient::Client::new().direct().send(request, limits).await?;
        let mut answer: Value = serde_json::from_slice(&response.bytes().await?)?;
        ensure!(response.status().is_success(), "{path} {body}: {}", answer["value"]["message"]);
        Ok(answer["value"].take())
    }

    async fn devtools(&self, command: &str, params: Value) -> Result<Value> {
        self.call("/goog/cdp/execute", json!({ "cmd": command, "params": params })).await
    }

    pub(crate) async fn visit(&self, url: &str) -> Result<()> {
        self.call("/url", json!({ "url": url })).await.map(drop)
    }

    /// Evaluates an expression, in which `$` selects one element and `$$` all.
    pub(crate) async fn eval(&self, expression: &str) -> Result<Value> {
        let script = format!(
            "const $ = s => document.querySelector(s), $$ = s => [...document.querySelectorAll(s)]; return ({expression})"
        );
        self.call("/execute/sync", json!({ "script": script, "args": [] })).await
    }

    pub(crate) async fn wait_until(&self, condition: &str) -> Result<()> {
        let result = poll_until(condition, async || {
            self.eval(condition).await.ok().filter(|it| *it == true)
        })
        .await;
        let text = self.eval("document.body.innerText").await?;
        result
            .map(drop)
            .with_context(|| format!("the page shows: {}", text.as_str().unwrap_or_default()))
    }

    /// Waits until an element is visible and has the text.
    pub(crate) async fn wait_for_text(&self, selector: &str, text: &str) -> Result<()> {
        self.wait_until(&format!(
            "$$({selector:?}).some(it => it.checkVisibility() && it.innerText.includes({text:?}))"
        ))
        .await
    }

    pub(crate) async fn press(&self, keys: &[&str]) -> Result<()> {
        let strokes = keys
            .iter()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })));
        let keyboard =
            json!({ "type": "key", "id": "keyboard", "actions": strokes.collect::<Vec<_>>() });
        self.call("/actions", json!({ "actions": [keyboard] })).await.map(drop)
    }

    pub(crate) async fn clipboard(&self) -> Result<String> {
        self.call(
            "/permissions",
            json!({ "descriptor": { "name": "clipboard-read" }, "state": "granted" }),
        )
        .await?;
        Ok(serde_json::from_value(self.eval("navigator.clipboard.readText()").await?)?)
    }

    /// Checks for script errors and CSP violations, and that the page fits at phone width and in
    /// both themes. Saves screenshots if `UI_SCREENSHOTS` names a directory.
    pub(crate) async fn assert_renders(&self, name: &str) -> Result<()> {
        let log = self.call("/se/log", json!({ "type": "browser" })).await?;
        ensure!(
            log.as_array().context("missing log")?.iter().all(|it| it["source"] == "network"),
            "{log}"
        );
        for (variant, width, theme) in
            [("phone", 375, "light"), ("dark", 1280, "dark"), ("light", 1280, "light")]
        {
            let screen =
                json!({ "width": width, "height": 700, "deviceScaleFactor": 1, "mobile": false });
            self.devtools("Emulation.setDeviceMetricsOverride", screen).await?;
            let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": theme }] });
            self.devtools("Emulation.setEmulatedMedia", media).await?;
            if let Some(folder) = env::var_os("UI_SCREENSHOTS") {
                fs::create_dir_all(&folder)?;
                self.save(&Path::new(&folder).join(format!("{name}-{variant}.png")), width).await?;
            }
            let too_wide = self
                .eval("$$('html, .card').filter(it => it.clientWidth < it.scrollWidth).map(it => it.id)")
                .await?;
            ensure!(too_wide == json!([]), "{name}, {variant}: {too_wide} overflow");
        }
        Ok(())
    }

    /// Saves a screenshot to `file`. Also saves the page's HTML next to it, which helps when
    /// editing the stylesheet.
    async fn save(&self, file: &Path, width: u32) -> Result<()> {
        let height = self.eval("$('html').scrollHeight").await?;
        let clip = json!({ "x": 0, "y": 0, "width": width, "height": height, "scale": 1 });
        let picture = self
            .devtools(
                "Page.captureScreenshot",
                json!({ "clip": clip, "captureBeyondViewport": true }),
            )
            .await?;
        fs::write(
            file,
            BASE64_STANDARD.decode(picture["data"].as_str().context("missing screenshot")?)?,
        )?;
        let html = self.eval("'<!DOCTYPE html>' + $('html').outerHTML").await?;
        Ok(fs::write(file.with_extension("html"), html.as_str().context("missing HTML")?)?)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = self.driver.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        demo::reaper::kill_using_dir(self.home.path());
    }
}
