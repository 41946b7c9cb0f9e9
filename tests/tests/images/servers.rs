//! Images in the style of the official nginx, PHP, Redis and PostgreSQL images, with Debian's
//! programs.
//!
//! Like the official images, they start as root, write to their own files, log through symlinks to
//! standard output, and switch to another user.

use std::{collections::BTreeSet, fs};

use anyhow::Result;
use demo::fleet::SERVICE_PORT;
use ociimage::fake::Layer;
use serde_json::{Value, json};
use tests::{TestFleet, expect_exit, poll_until, run_ok, wait_for_output};

use crate::fixture::{image, save, sh, start};

/// The id of the user `app`.
const APP_UID: u64 = 1000;

/// Builds a layer with the local files that match `patterns`, and the shared libraries that they
/// need.
fn layer_with_programs(patterns: &str) -> Result<Layer> {
    let list = sh(&format!(
        "find -L {patterns} -type f; find -L {patterns} -type f '(' -executable -o -name '*.so' ')' \
         -exec ldd {{}} + | grep -oP '/\\S+(?= \\(0x)'"
    ))?;
    let mut layer =
        Layer::default().folder("tmp", 0o1777).folder("run", 0o755).link("var/run", "/run");
    for path in list.lines().collect::<BTreeSet<_>>() {
        layer = layer.file(path, 0o755, fs::read(path)?);
    }
    Ok(layer)
}

struct Server {
    fixture: TestFleet,
    /// Each test has a loopback address of its own, which the image gets as `ADDRESS`.
    address: String,
}

impl Server {
    async fn new() -> Result<Self> {
        let fixture = start(TestFleet::headless(1, "")?, "probe = { kind = 'tcp' }").await?;
        fixture.set_policy("deadlines.healthy = '60s'").await?;
        Ok(Self { address: fixture.fleet.agents[0].address.ip().to_string(), fixture })
    }

    /// The arguments that push an image whose entry point is `script`.
    fn push_command(
        &self,
        layer: Layer,
        script: &str,
        mut config: Value,
        persistent: &[&str],
    ) -> Result<String> {
        let manifest = format!(
            "version = 1\n[service.web]\ncontainer = {{}}\nport = {SERVICE_PORT}\npersistent = {persistent:?}\n"
        );
        config["User"] = json!("");
        config["Entrypoint"] = json!(["/entrypoint"]);
        config["Env"] =
            json!(["PATH=/usr/sbin:/usr/bin:/bin", format!("ADDRESS={}", self.address)]);
        let mut image = image("server", &manifest, &config);
        image
            .layers
            .push(layer.file("entrypoint", 0o755, format!("#!/bin/sh -e\n{script}\n")).finish());
        Ok(format!("push {} --wait", save(&self.fixture, &image)?))
    }

    async fn run(&self, command: &str) -> Result<String> {
        run_ok(&self.fixture, &[0], command).await
    }

    fn get(&self, path: &str) -> Result<String> {
        sh(&format!("curl -fsS --noproxy '*' http://{}:{SERVICE_PORT}{path}", self.address))
    }

    fn nginx(&self, port: &str) -> Result<String> {
        let config =
            "user app; pid /var/run/nginx.pid; error_log /var/log/nginx/error.log notice; events {}
            http { access_log /var/log/nginx/access.log; server { listen LISTEN; root /app; } }";
        let layer = layer_with_programs("/usr/sbin/nginx")?
            .file("etc/nginx/nginx.conf", 0o644, config)
            .folder("var/lib/nginx", 0o755)
            .link("var/log/nginx/access.log", "/dev/stdout")
            .link("var/log/nginx/error.log", "/dev/stderr");
        let script = format!(
            "echo configuring; sed -i s/LISTEN/$ADDRESS:{port}/ /etc/nginx/nginx.conf; exec \"$@\""
        );
        let config = json!({ "Cmd": ["nginx", "-g", "daemon off;"], "StopSignal": "SIGQUIT", "ExposedPorts": { "80/tcp": {} } });
        self.push_command(layer, &script, config, &[])
    }

    fn apache(&self, port: &str) -> Result<String> {
        let modules = "/usr/lib/apache2/modules";
        let php = sh(&format!("ls {modules}/libphp*.so | tail -n 1"))?;
        let config = format!(
            "LoadModule mpm_prefork_module {modules}/mod_mpm_prefork.so
            LoadModule authz_core_module {modules}/mod_authz_core.so
            LoadModule php_module {php}
            Listen ${{ADDRESS}}:{port}
            ServerName localhost
            User app
            Group app
            PidFile /var/run/apache2/apache2.pid
            ErrorLog /var/log/apache2/error.log
            CustomLog /var/log/apache2/access.log %r
            DocumentRoot /var/www/html
            SetHandler application/x-httpd-php"
        );
        let page = "<?php file_put_contents('uploads/visits', 'x', FILE_APPEND); readfile('uploads/visits');";
        let files =
            format!("{modules}/mod_mpm_prefork.so {modules}/mod_authz_core.so {}", php.trim());
        let layer =
            layer_with_programs(&format!("/usr/sbin/apache2 /usr/share/zoneinfo/UTC {files}"))?
                .file("etc/apache2/apache2.conf", 0o644, config)
                .folder("run/apache2", 0o1777)
                .link("var/log/apache2/access.log", "/dev/stdout")
                .link("var/log/apache2/error.log", "/dev/stderr")
                .file("var/www/html/index.php", 0o644, page)
                .folder("var/www/html/uploads", 0o777);
        let config = json!({ "Cmd": ["apache2", "-DFOREGROUND"], "StopSignal": "SIGWINCH", "ExposedPorts": { "80/tcp": {} } });
        self.push_command(layer, "exec \"$@\"", config, &["/var/www/html/uploads"])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_serves_logs_and_stops_gracefully() -> Result<()> {
    let server = Server::new().await?;
    server.run(&server.nginx("$PORT")?).await?;
    assert_eq!(server.get("/name")?, "server");
    assert!(
        wait_for_output(&server.fixture, "logs web", "GET /name").await?.contains("configuring")
    );
    server.run("restart --wait").await?;
    wait_for_output(&server.fixture, "logs web --grep SIGQUIT", "shutting down").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn apache_runs_php_and_keeps_uploads() -> Result<()> {
    let server = Server::new().await?;
    server.run(&server.apache("${PORT}")?).await?;
    let before = server.get("/index.php")?;
    server.run("restart --wait").await?;
    assert_eq!([before, server.get("/index.php")?], ["x", "xx"]);
    wait_for_output(&server.fixture, "logs web", "GET /index.php").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn port_80_failure_suggests_the_port_variable() -> Result<()> {
    let server = Server::new().await?;
    for push in [server.nginx("80")?, server.apache("80")?] {
        let output = expect_exit(&server.fixture, &[], 0, &push, (1, "next:")).await?;
        let advice = output.rsplit("next:").next().unwrap_or_default();
        assert!(advice.contains("port 80") && advice.contains("PORT"), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_saves_its_data_when_it_stops() -> Result<()> {
    let server = Server::new().await?;
    let layer = layer_with_programs("/usr/bin/redis-check-rdb /usr/sbin/gosu")?
        .link("usr/bin/redis-server", "redis-check-rdb")
        .owner(APP_UID)
        .folder("data", 0o755);
    let script = "cd /data; chown -R app .; exec gosu app \"$@\" --bind $ADDRESS --port $PORT --protected-mode no";
    let config = json!({ "Cmd": ["redis-server"], "Volumes": { "/data": {} }, "ExposedPorts": { "6379/tcp": {} } });
    server.run(&server.push_command(layer, script, config, &["/data"])?).await?;
    let client = format!("redis-cli -h {} -p {SERVICE_PORT}", server.address);
    sh(&format!("{client} set key kept"))?;
    server.run("restart --wait").await?;
    assert_eq!(sh(&format!("{client} get key"))?, "kept\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_creates_its_database_once() -> Result<()> {
    const DATA: &str = "/var/lib/postgresql/data";
    let server = Server::new().await?;
    let version = sh("ls /usr/lib/postgresql | sort -n | tail -n 1")?.trim().to_owned();
    let home = format!("/usr/lib/postgresql/{version}");
    let files = format!(
        "{home}/bin/postgres {home}/bin/initdb {home}/lib/plpgsql.so {home}/lib/dict_snowball.so \
         /usr/share/postgresql/{version} /usr/share/zoneinfo/UTC /usr/sbin/gosu"
    );
    let layer = layer_with_programs(&files)?
        .owner(APP_UID)
        .folder("run/postgresql", 0o3777)
        .folder(DATA, 0o1777);
    let script = format!(
        "export PGDATA={DATA} PATH={home}/bin:$PATH
        chown -R app $PGDATA; chmod 700 $PGDATA
        [ -s $PGDATA/PG_VERSION ] || gosu app initdb --auth trust --no-sync
        exec gosu app \"$@\" -h $ADDRESS -p $PORT"
    );
    let config = json!({
        "Cmd": ["postgres"], "StopSignal": "SIGINT", "Volumes": { DATA: {} }, "ExposedPorts": { "5432/tcp": {} },
    });
    server.run(&server.push_command(layer, &script, config, &[DATA])?).await?;
    let client = format!("psql -At postgresql://app@{}:{SERVICE_PORT}/postgres -c", server.address);
    // PostgreSQL refuses queries for a moment after it has opened its port.
    let is_ready = async || sh(&format!("{client} 'SELECT 1'")).ok();
    poll_until("PostgreSQL accepts queries", is_ready).await?;
    sh(&format!("{client} 'CREATE TABLE orders AS SELECT 7'"))?;
    server.run("restart --wait").await?;
    poll_until("PostgreSQL accepts queries again", is_ready).await?;
    assert_eq!(sh(&format!("{client} 'TABLE orders'"))?, "7\n");
    Ok(())
}
