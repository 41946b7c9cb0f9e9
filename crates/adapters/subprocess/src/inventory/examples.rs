//! Tests of the programs in `packaging/inventory`, with shell functions in place of `doctl` and
//! `getent`.

use ports::fault::Chain;
use serde_json::{Value, json};

use super::{tests::options, *};
use crate::script::Script;

/// Mimics doctl's JSON output: an array of droplets, or `errors` on standard output.
const DOCTL: &str = r#"
doctl() {
    echo "$*" >>calls
    case "$*" in
        'compute droplet list --tag-name web --output json') file=list ;;
        'compute droplet get '*' --output json') file=get-$4 ;;
    esac
    cat "$file" && ! grep -q '"errors"' "$file"
}
export -f doctl
export XDG_STATE_HOME=$PWD
"#;

const GETENT: &str = r#"
getent() {
    case "$*" in
        'ahostsv4 web.example') for ip in 10.0.0.2 10.0.0.1; do printf '%s STREAM web.example\n%s DGRAM\n%s RAW\n' $ip $ip $ip; done ;;
        'ahostsv4 other.example') echo '10.0.0.3 STREAM other.example' ;;
        'ahostsv6 web.example') echo 'fd00::4 STREAM web.example'; echo '::ffff:10.0.0.1 STREAM' ;;
        'hosts 10.0.0.'[12] | 'hosts fd00::4') echo "$2       h${2: -1}.internal.example alias" ;;
        *) return 2 ;;
    esac
}
export -f getent
"#;

/// Runs an example, and returns each host as "NAME ADDRESS ZONE LAUNCHED STATE".
async fn run(script: &Script, fake: &str, example: &str) -> Result<Vec<String>, String> {
    script.replace(&format!(
        "{fake}\n{}/../../../packaging/inventory/{example}",
        env!("CARGO_MANIFEST_DIR")
    ));
    let mut program = script.program("inventory");
    program.command[0] = "bash".into();
    let listed = ProgramInventory::new(options(program))
        .list()
        .await
        .map_err(|it| Chain(&it).to_string())?;
    let format_host = |ListedHost { host, address, zone, launched, state, .. }| {
        format!("{host} {} {} {launched} {state:?}", address.ip(), zone.as_deref().unwrap_or("-"))
    };
    Ok(listed.into_iter().map(format_host).collect())
}

fn droplet(id: u32, number: u8, status: &str) -> Value {
    json!({
        "id": id, "name": format!("h{number}"), "status": status, "created_at": "2020-07-21T18:37:44Z",
        "region": { "slug": "nyc3" }, "tags": ["web"],
        "networks": { "v4": [
            { "ip_address": format!("192.0.2.{number}"), "type": "public" },
            { "ip_address": format!("10.0.0.{number}"), "type": "private" },
        ] },
    })
}

fn api_error(path: &str, status: u16) -> String {
    let detail =
        format!("GET https://api.digitalocean.com/v2/{path}: {status} (request \"1\") Refused");
    json!({ "errors": [{ "detail": detail }] }).to_string()
}

#[tokio::test]
#[ignore = "needs jq"]
async fn only_a_destroyed_droplet_is_terminated() {
    let script = Script::new("");
    let h1 = "h1 10.0.0.1 nyc3 1595356664 Present";
    let h2 = "h2 10.0.0.2 nyc3 1595356664 Present";
    let h2_gone = "h2 10.0.0.2 nyc3 1595356664 Terminated";
    let list_with = async |others: &[Value]| {
        script.write("list", &json!([&[droplet(1, 1, "active")], others].concat()).to_string());
        run(&script, DOCTL, "droplets web").await.unwrap()
    };
    let booting = json!({ "id": 3, "name": "h3", "status": "new", "networks": {}, "region": { "slug": "nyc3" } });
    assert_eq!(list_with(&[droplet(2, 2, "active"), booting]).await, [h1, h2]);
    assert_eq!(list_with(&[droplet(2, 2, "off")]).await, [h1, h2], "rebuilt under the same id");
    script.write("get-2", &json!([droplet(2, 2, "active")]).to_string());
    assert_eq!(list_with(&[]).await, [h1], "untagged");
    script.write("get-2", &api_error("droplets/2", 500));
    assert_eq!(list_with(&[]).await, [h1], "the lookup failed");
    script.write("get-2", &api_error("droplets/2", 404));
    assert_eq!(list_with(&[]).await, [h2_gone, h1]);
    script.write("calls", "");
    assert_eq!(list_with(&[]).await, [h2_gone, h1]);
    assert_eq!(script.lines("calls").len(), 1, "a termination is looked up once");
    assert_eq!(
        list_with(&[droplet(4, 2, "active")]).await,
        [h1, h2],
        "replaced under the same name"
    );
    script.write("get-4", &json!([droplet(4, 2, "active")]).to_string());
    assert_eq!(list_with(&[]).await, [h1], "the replacement is untagged");
}

#[tokio::test]
#[ignore = "needs jq"]
async fn a_failed_or_empty_droplet_list_terminates_nothing() {
    let script = Script::new("");
    script.write("list", &json!([droplet(1, 1, "active"), droplet(2, 2, "active")]).to_string());
    run(&script, DOCTL, "droplets web").await.unwrap();
    // Simulates an API token that belongs to another team.
    script.write("get-1", &api_error("droplets/1", 404));
    script.write("get-2", &api_error("droplets/2", 404));
    for (list, expected) in [
        (api_error("droplets", 401), "401 (request \"1\") Refused"),
        ("[]".to_owned(), "no droplet has the tag web"),
        (json!([droplet(9, 9, "active")]).to_string(), "lists h1 as terminated, but runs on it"),
    ] {
        script.write("list", &list);
        let error = run(&script, DOCTL, "droplets web").await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    script.write("list", &json!([droplet(1, 1, "active"), droplet(2, 2, "active")]).to_string());
    script.write("get-9", &api_error("droplets/9", 500));
    let listed = run(&script, DOCTL, "droplets web").await.unwrap();
    assert!(listed.len() == 2 && listed.iter().all(|host| host.ends_with("Present")), "{listed:?}");
}

#[tokio::test]
async fn dns_names_each_address_by_its_reverse_record() {
    let script = Script::new("");
    let listed = run(&script, GETENT, "dns web.example").await.unwrap();
    assert_eq!(listed, ["h1 10.0.0.1 - 0 Present", "h2 10.0.0.2 - 0 Present"]);
    assert_eq!(
        run(&script, GETENT, "dns -6 web.example").await.unwrap(),
        ["h4 fd00::4 - 0 Present"]
    );
    for (arguments, expected) in [
        ("dns web.example typo.example", "typo.example has no address"),
        ("dns other.example", "10.0.0.3 has no name: add a PTR record"),
        ("dns", "usage"),
    ] {
        let error = run(&script, GETENT, arguments).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
