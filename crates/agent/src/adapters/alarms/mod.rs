//! Reads an alarm from its source.
//!
//! Guarantees: only sources that this host's `[alarms]` allows are contacted, and each reading has
//! a timeout. Redirects are not followed. The reason for an unknown reading never quotes a web
//! server's response body, because anyone with the viewer role can see that reason.

mod prometheus;

use config::{Alarms, AllowedSource};
use httpclient::{Client, Limits, Request, Response, StatusCode};
use model::{
    fleet::Fleet,
    planner::{AlarmQuery, AlarmReading},
};
use ports::fault::Chain;
use subprocess::Program;

use super::{Adapters, headers::headers_for, programs::configured_program};

const HEADERS_KEY: &str = "alarms.headers";

/// A reading, and the raw value that it was derived from, such as a query result or an HTTP status.
type Sample = (AlarmReading, Option<String>);

impl Adapters {
    /// Reads an alarm once. Any failure gives an unknown reading.
    pub(crate) async fn read_alarm(
        &self,
        query: &AlarmQuery,
        fleet: &Fleet,
        settings: &Alarms,
    ) -> Sample {
        let http = Http { client: &self.alarm_client, settings };
        let reading = match settings.allowed(&query.alarm.source) {
            Ok(AllowedSource::Prometheus { endpoint, query: text }) => {
                prometheus::read(&http, &endpoint, &prometheus::expand(text, query, fleet)).await
            }
            Ok(AllowedSource::Url(url)) => read_url(&http, url).await,
            Ok(AllowedSource::CloudWatch(arn)) => Ok((self.aws().read_alarm(&arn).await, None)),
            Ok(AllowedSource::Program(name, program)) => {
                Ok((subprocess::read_alarm(&alarm_program(name, program), query).await, None))
            }
            Err(refusal) => Err(refusal),
        };
        reading.unwrap_or_else(|reason| (AlarmReading::Unknown { reason }, None))
    }
}

/// Warnings about programs that cannot be started, and header files that cannot be read.
pub(crate) fn alarm_warnings(settings: &Alarms) -> impl Iterator<Item = String> {
    let programs =
        settings.programs.iter().filter_map(|(name, it)| alarm_program(name, it).start_problem());
    let headers = settings
        .headers
        .iter()
        .filter_map(|it| headers_for(HEADERS_KEY, &settings.headers, &it.url).err());
    let problems = programs.chain(headers.map(|fault| Chain(&fault).to_string()));
    problems.map(|problem| format!("an alarm will be unknown: {problem}"))
}

fn alarm_program(name: &str, program: &config::Program) -> Program {
    configured_program(format!("alarms.program.{name}"), program)
}

async fn read_url(http: &Http<'_>, url: &str) -> Result<Sample, String> {
    let status = http.get(url).await?.status();
    let value = Some(status.as_u16().to_string());
    match status {
        status if status.is_success() => Ok((AlarmReading::Quiet, value)),
        StatusCode::SERVICE_UNAVAILABLE => Ok((AlarmReading::Firing, value)),
        status => Err(describe_status(status, "it must answer 2xx for quiet, or 503 for firing")),
    }
}

struct Http<'a> {
    client: &'a Client,
    settings: &'a Alarms,
}

impl Http<'_> {
    async fn get(&self, url: &str) -> Result<Response, String> {
        let headers = headers_for(HEADERS_KEY, &self.settings.headers, url)
            .map_err(|it| Chain(&it).to_string())?;
        let headers = headers.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        // Bypass caches: a proxy's cached response could predate the rollout wave that is being
        // checked.
        let request = Request::get(url).header("cache-control", "no-cache").headers(headers);
        let limits = Limits { total: Some(self.settings.timeout), ..Limits::default() };
        self.client.send(request, limits).await.map_err(|error| describe_error(&error))
    }
}

fn describe_error(error: &httpclient::Error) -> String {
    match error {
        httpclient::Error::Timeout { .. } => {
            format!("{error}; check the server, or raise alarms.timeout")
        }
        _ => error.to_string(),
    }
}

/// Describes an unexpected HTTP status. Suggests `fix`, except for redirects and authentication
/// errors.
fn describe_status(status: StatusCode, fix: &str) -> String {
    let fix = match status.as_u16() {
        300..=399 => "redirects are not followed, so use the final URL",
        401 | 403 => "check the credentials in alarms.headers",
        _ => fix,
    };
    format!("the server answered {}; {fix}", status.as_u16())
}
