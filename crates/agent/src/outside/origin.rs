//! Where archives of releases lie.

use config::HeaderFile;
use ports::{
    Fault, FaultKind, Origin,
    channel::Address,
    origin::{Body, Bytes, Opened, Resume},
};

use super::{Arriving, Aws, AwsChannel, OutsideError, headers_for};

/// Every place that an archive may be fetched from.
#[derive(Debug, Clone)]
pub(crate) struct Origins {
    /// The way to AWS, where this host's own configuration wants one.
    aws: Option<Aws>,
    headers: Vec<HeaderFile>,
}

impl Origins {
    pub(crate) fn new(aws: Option<Aws>, headers: Vec<HeaderFile>) -> Self {
        Self { aws, headers }
    }

    async fn open_web(
        &self,
        http: channel::Http,
        address: &Address,
        resume: Option<&Resume>,
    ) -> Result<Opened<AnyBody>, Fault> {
        let headers = headers_for(&self.headers, &address.to_string())?;
        let Opened { head, body } = http.with_headers(headers).open(resume).await?;
        Ok(Opened { head, body: AnyBody::Http(body) })
    }

    async fn object(&self, address: &Address) -> Result<AwsChannel, OutsideError> {
        let aws = match &self.aws {
            Some(aws) => aws.clone(),
            None => Aws::find("a release from s3://").await?,
        };
        aws.channel(address)
    }
}

impl Origin for Origins {
    type Body = AnyBody;

    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<Opened<AnyBody>, Fault> {
        let attempted = || format!("read {address}");
        match address {
            Address::Http(web) => self.open_web(channel::Http::plain(web), address, resume).await,
            Address::Https(web) => self.open_web(channel::Http::tls(web), address, resume).await,
            Address::S3 { .. } => {
                let object = self.object(address).await;
                let object = object.map_err(|error| Fault::new(FaultKind::Permanent, attempted(), error))?;
                let Opened { head, body } = object.open(resume).await?;
                Ok(Opened { head, body: AnyBody::Aws(body) })
            }
            Address::File(_) => {
                let words = "a file of one host is none of the others: push its directory, or upload it";
                Err(Fault::new(FaultKind::Permanent, attempted(), words))
            }
        }
    }
}

/// An archive that arrives, wherever from.
#[derive(Debug)]
pub(crate) enum AnyBody {
    Http(channel::Arriving),
    Aws(Arriving),
}

impl Body for AnyBody {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        match self {
            Self::Http(body) => body.next().await,
            Self::Aws(body) => body.next().await,
        }
    }
}
