//! Instant queries to Prometheus, and their placeholders for hosts.

use std::{collections::BTreeMap, net::IpAddr};

use httpclient::StatusCode;
use model::{
    HostId,
    fleet::Fleet,
    planner::{AlarmQuery, AlarmReading},
    policy::{CHANGED, UNCHANGED},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::{Http, Sample, describe_error, describe_status};

/// The HTTP library rejects URLs of 64 KiB or more.
const URL_LIMIT_BYTES: usize = 65_000;
const RESPONSE_LIMIT_BYTES: usize = 64 << 10;
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

const TOO_LONG: &str =
    "the query is too long with this many hosts; use $changed and $unchanged less often";
const INCOMPLETE: &str =
    "the server warns that the result is incomplete; run the query there to see why";
const AGGREGATE_HINT: &str = "reduce it to one number with sum() or max()";
const NOT_PROMETHEUS: &str =
    "the response is not a query result; set `prometheus` to the server's base URL";
const NEEDS_SIGNATURE: &str = "the server answered 403; Amazon Managed Prometheus needs signed requests, so \
     query it through a signing proxy whose role allows aps:QueryMetrics";

pub(super) async fn read(http: &Http<'_>, endpoint: &str, query: &str) -> Result<Sample, String> {
    let url = format!("{endpoint}?query={}", utf8_percent_encode(query, ENCODED));
    if url.len() > URL_LIMIT_BYTES {
        return Err(TOO_LONG.into());
    }
    let mut response = http.get(&url).await?;
    if !response.status().is_success() {
        return Err(explain_status(endpoint, response.status()));
    }
    let body =
        response.prefix(RESPONSE_LIMIT_BYTES + 1).await.map_err(|error| describe_error(&error))?;
    if body.len() > RESPONSE_LIMIT_BYTES {
        return Err(format!("the query's result is too large; {AGGREGATE_HINT}"));
    }
    let value = number(&body)?;
    Ok((
        if value == 0.0 { AlarmReading::Quiet } else { AlarmReading::Firing },
        Some(value.to_string()),
    ))
}

fn explain_status(endpoint: &str, status: StatusCode) -> String {
    let fix = match status.as_u16() {
        // This path identifies an Amazon Managed Prometheus workspace, even behind a signing proxy.
        // It needs signed requests, so the usual advice to check `alarms.headers` would not
        // help.
        403 if endpoint.contains("/workspaces/ws-") => return NEEDS_SIGNATURE.into(),
        400 | 422 => "the query is invalid; run it in Prometheus to see why",
        404 => "set `prometheus` to the server's base URL",
        414 | 431 => TOO_LONG,
        _ => "check Prometheus",
    };
    describe_status(status, fix)
}

fn number(body: &[u8]) -> Result<f64, String> {
    let response: Value = serde_json::from_slice(body).map_err(|_| NOT_PROMETHEUS)?;
    let data = &response["data"];
    let result = data["result"]
        .as_array()
        .filter(|_| response["status"] == "success")
        .ok_or(NOT_PROMETHEUS)?;
    let value = match (data["resultType"].as_str(), &result[..]) {
        (Some("scalar"), [_time, value]) => value,
        (Some("vector"), [sample]) => &sample["value"][1],
        (Some("vector"), []) => {
            return Err(
                "the query has no result; check that its series have data, and compare with `> bool`".into(),
            );
        }
        (Some("vector"), all) => {
            return Err(format!("the query has {} results; {AGGREGATE_HINT}", all.len()));
        }
        _ => &Value::Null,
    };
    match value.as_str().and_then(|text| text.parse::<f64>().ok()) {
        Some(number) if number.is_nan() => {
            Err("the query's result is NaN; check whether it divides 0 by 0".into())
        }
        Some(number) if number == 0.0 && is_partial(&response) => Err(INCOMPLETE.into()),
        Some(number) => Ok(number),
        None => {
            Err("the query returns a range, a histogram or text; it must return one number".into())
        }
    }
}

/// Whether the server reports an incomplete result. VictoriaMetrics sets `isPartial`. Prometheus
/// and Thanos name an unreachable store in `warnings`. That list also holds PromQL's remarks about
/// the query itself, which are ignored.
fn is_partial(response: &Value) -> bool {
    let is_remark = |text: &str| text.contains("PromQL info") || text.contains("PromQL warning");
    let mut warnings = response["warnings"].as_array().into_iter().flatten();
    response["isPartial"] == true
        || warnings.any(|warning| !warning.as_str().is_some_and(is_remark))
}

/// Replaces `$changed` and `$unchanged` in `text`.
pub(super) fn expand(text: &str, query: &AlarmQuery, fleet: &Fleet) -> String {
    let pattern_for = |hosts: &[HostId]| {
        let addresses =
            hosts.iter().filter_map(|host| fleet.hosts.get(host)).map(|host| host.address.ip());
        pattern(hosts, addresses)
    };
    text.replace(CHANGED, &pattern_for(&query.changed))
        .replace(UNCHANGED, &pattern_for(&query.unchanged))
}

/// A regular expression for these names and addresses, with any port or none. It has no
/// backslashes, whose meaning depends on the quotes around it.
fn pattern(names: &[HostId], addresses: impl Iterator<Item = IpAddr>) -> String {
    let mut choices: Vec<String> = names.iter().map(ToString::to_string).collect();
    // Grouped by their first three bytes, so that a large fleet fits into a URL.
    let mut networks: BTreeMap<[u8; 3], Vec<String>> = BTreeMap::new();
    for address in addresses {
        match address {
            IpAddr::V4(ip) => {
                let [network @ .., last] = ip.octets();
                networks.entry(network).or_default().push(last.to_string());
            }
            IpAddr::V6(ip) => choices.push(format!("[[]{ip}[]]")),
        }
    }
    choices.extend(
        networks.iter().map(|([a, b, c], last)| format!("{a}.{b}.{c}.({})", last.join("|"))),
    );
    format!("({})(:[0-9]+)?", choices.join("|").replace('.', "[.]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_result_is_an_error_unless_it_fires() {
        for (field, is_complete) in [
            (r#""isPartial": false"#, true),
            (r#""warnings": ["PromQL info: metric might not be a counter"]"#, true),
            (r#""isPartial": true"#, false),
            (
                r#""warnings": ["PromQL warning: a remark", "remote_read: connection refused"]"#,
                false,
            ),
        ] {
            let body = format!(
                r#"{{"status": "success", "data": {{"resultType": "scalar", "result": [1, "0"]}}, {field}}}"#
            );
            assert_eq!(number(body.as_bytes()).is_ok(), is_complete, "{field}");
            assert_eq!(number(body.replace('0', "1").as_bytes()), Ok(1.0));
        }
    }

    #[test]
    fn the_advice_for_a_403_depends_on_the_server() {
        for (base, advice) in [
            ("https://aps-workspaces.eu-west-1.amazonaws.com/workspaces/ws-1", "signing proxy"),
            ("http://127.0.0.1:8005/workspaces/ws-1", "aps:QueryMetrics"),
            ("https://prometheus.example.com", "alarms.headers"),
        ] {
            let reason = explain_status(&format!("{base}/api/v1/query"), StatusCode::FORBIDDEN);
            assert!(reason.contains(advice), "{reason}");
        }
    }

    #[test]
    fn pattern_escapes_names_and_addresses() {
        let addresses =
            ["10.0.0.1", "fd00::1", "10.0.0.12", "10.0.1.1"].map(|it| it.parse().unwrap());
        assert_eq!(
            pattern(&["web.1".parse().unwrap()], addresses.into_iter()),
            "(web[.]1|[[]fd00::1[]]|10[.]0[.]0[.](1|12)|10[.]0[.]1[.](1))(:[0-9]+)?"
        );
    }
}
