//! The keys of services, probes, balancers and stores.

use super::*;

#[test]
fn invalid_service_keys_are_reported() {
    assert_problems(
        r#"
        [service."bad name"]
        port = 1
        [service.a]
        port = 65536
        address = "0.0.0.0"
        log_limit_bytes = 1000
        [service.a.environment]
        PORT = "80"
        DEPLOYINATOR_HOST = "h2"
        "A-B" = "x"
        1ST = "x"
        ZERO = "a\u0000b"
        COUNT = 5
        TABLE = {}
        [service.a.balancer]
        kind = "alb"
        url = "https://127.0.0.1:1"
        group = "a b"
        "#,
        r#"
        20.toml: service.a.port: must be 1 to 65535
        20.toml: service.a.address: must be a specific address, not 0.0.0.0 or ::
        20.toml: service.a.balancer.kind: must be "check" or "program" or "aws" or "local"
        20.toml: service.a.balancer.url: must be http://HOST:PORT, with nothing after it
        20.toml: service.a.balancer.group: may contain only letters, digits, `-`, `_` and `.`
        20.toml: service.a.environment.COUNT: must be a quoted string, not a whole number
        20.toml: service.a.environment.TABLE: must be a quoted string, not a table
        20.toml: service.a.environment.1ST: a variable name may contain only letters, digits and `_`, and must not start with a digit
        20.toml: service.a.environment.A-B: a variable name may contain only letters, digits and `_`, and must not start with a digit
        20.toml: service.a.environment.DEPLOYINATOR_HOST: is set by Deployinator itself
        20.toml: service.a.environment.PORT: is set by Deployinator itself
        20.toml: service.a.environment.ZERO: must not contain a NUL byte
        20.toml: service.a.log_limit_bytes: must be 65536 to 17179869184
        20.toml: service."bad name": the service's name may contain only letters, digits, `-`, `_` and `.`
        "#,
    );
}

#[test]
fn invalid_probe_keys_are_reported() {
    assert_problems(
        r#"
        [service.a]
        port = 1
        probe = { kind = "http", path = "healthz", status = 99, timeout = "0s", headers = { "a b" = "x", Connection = "close", host = "x", Host = "y", Line = "a\nb" } }
        [service.b]
        port = 2
        probe = { kind = "tcp", path = "/", status = 200, headers = { Host = "x" } }
        [service.c]
        port = 3
        probe = { kind = "exec" }
        [service.d]
        port = 4
        probe = "http"
        [service.e]
        port = 5
        probe = { kind = "grpc", path = "/", service = "a b", headers = { Host = "x" } }
        [service.f]
        port = 6
        probe = { kind = "command", service = "x" }
        [service.g]
        port = 7
        probe = { kind = "command", command = [], status = 200 }
        [service.h]
        port = 8
        probe = { kind = "command", command = "/bin/check --deep" }
        [service.i]
        port = 9
        probe = { kind = "command", command = ["/bin/check", 1] }
        [service.j]
        port = 10
        probe = { kind = "http", command = ["/bin/check"] }
        "#,
        r#"
        20.toml: service.a.probe.timeout: must be 10ms to 1m
        20.toml: service.a.probe.path: must start with `/`, and be ASCII without spaces or `#`
        20.toml: service.a.probe.status: must be 200 to 599
        20.toml: service.a.probe.headers.Connection: is set by the probe itself
        20.toml: service.a.probe.headers.Line: must contain only printable ASCII
        20.toml: service.a.probe.headers."a b": is not a valid header name
        20.toml: service.a.probe.headers.host: is a duplicate: header names are case-insensitive
        20.toml: service.b.probe.path: applies only to kind = "http"
        20.toml: service.b.probe.status: applies only to kind = "http"
        20.toml: service.b.probe: headers, such as "Host", apply only to kind = "http"
        20.toml: service.c.probe.kind: must be "http" or "tcp" or "grpc" or "command"
        20.toml: service.d.probe: must be a table, not a string
        20.toml: service.e.probe.service: must be ASCII without spaces
        20.toml: service.e.probe.path: applies only to kind = "http"
        20.toml: service.e.probe: headers, such as "Host", apply only to kind = "http"
        20.toml: service.f.probe.service: applies only to kind = "grpc"
        20.toml: service.g.probe.command: must be a list of strings, the program first, such as ["/usr/bin/check", "--deep"]
        20.toml: service.g.probe.status: applies only to kind = "http"
        20.toml: service.h.probe.command: must be a list of strings, the program first, such as ["/usr/bin/check", "--deep"], not a string
        20.toml: service.i.probe.command: must be a list of strings, the program first, such as ["/usr/bin/check", "--deep"]
        20.toml: service.j.probe.command: applies only to kind = "command"
        20.toml: service.f.probe.command: is required
        "#,
    );
}

#[test]
fn balancer_url_must_be_http_host_and_port() {
    for url in ["http://127.0.0.1:80", "http://[::1]:80/", "http://localhost:80"] {
        assert_problems(
            &format!("[service.api]\nport = 9\nbalancer = {{ kind = 'local', url = {url:?} }}"),
            "",
        );
    }
    for url in [
        "http://127.0.0.1",
        "127.0.0.1:80",
        "http://:80",
        "http://a:0",
        "http://a:80/x",
        "http://a:99999",
    ] {
        assert_problems(
            &format!("[service.api]\nport = 9\nbalancer = {{ kind = 'local', url = {url:?} }}"),
            "20.toml: service.api.balancer.url: must be http://HOST:PORT, with nothing after it",
        );
    }
}

#[test]
fn nix_store_keys_are_validated() {
    assert_problems(
        r#"
        [store]
        kind = "directory"
        substituters = ["file:///cache"]
        nix_bin = "/run/current-system/sw/bin"
        "#,
        r#"
        20.toml: store.substituters: applies only to store.kind = "nix"
        20.toml: store.nix_bin: applies only to store.kind = "nix"
        "#,
    );
    assert_problems(
        r#"
        [store]
        kind = "nix"
        substituters = []
        trusted_public_keys = ["cache-1:short", "x"]
        nix_bin = "bin"
        store_dir = "nix/store"
        "#,
        r#"
        20.toml: store.trusted_public_keys: "cache-1:short" is not a public key; expected a name, a colon and 44 base64 characters
        20.toml: store.nix_bin: must be an absolute path
        20.toml: store.store_dir: must be an absolute path
        "#,
    );
}

#[test]
fn nix_store_settings_are_parsed() {
    let text = r#"
        [store]
        kind = "nix"
        keep_releases = 3
        substituters = ["https://one", "s3://two?region=x"]
        trusted_public_keys = ["cache-1:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="]
    "#;
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", text)]).unwrap();
    let Store::Nix(store) = settings.store else { panic!("{:?}", settings.store) };
    assert_eq!((store.keep_releases, store.store_dir.to_str()), (3, Some("/nix/store")));
    assert_eq!(store.substituters.unwrap(), ["https://one", "s3://two?region=x"]);
    assert_eq!((store.trusted_public_keys.map(|keys| keys.len()), store.nix_bin), (Some(1), None));
}
