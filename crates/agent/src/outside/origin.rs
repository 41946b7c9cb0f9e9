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

    /// S3, or a web server by the client that speaks TLS.
    async fn object(&self, address: &Address) -> Result<AwsChannel, OutsideError> {
        let aws = match &self.aws {
            Some(aws) => aws.clone(),
            None => Aws::find("a release from s3:// or https://").await?,
        };
        aws.channel(address)
    }
}

impl Origin for Origins {
    type Body = AnyBody;

    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<Opened<AnyBody>, Fault> {
        let attempted = || format!("read {address}");
        let headers = headers_for(&self.headers, &address.to_string())?;
        match address {
            Address::Http(web) => {
                let Opened { head, body } =
                    channel::Http::new(web).with_headers(headers).open(resume).await?;
                Ok(Opened { head, body: AnyBody::Http(body) })
            }
            Address::S3 { .. } | Address::Https(_) => {
                let object = self.object(address).await;
                let object = object.map_err(|error| Fault::new(FaultKind::Permanent, attempted(), error))?;
                let Opened { head, body } = object.with_headers(headers).open(resume).await?;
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
