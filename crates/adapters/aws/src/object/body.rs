//! Streams the body of an S3 archive.

use httpclient::Response;
use ports::{
    Fault, FaultKind,
    origin::{Body, Bytes},
};

/// An archive that is being downloaded.
#[derive(Debug)]
pub struct ArchiveBody {
    response: Box<Response>,
    address: String,
}

impl ArchiveBody {
    pub(crate) fn new(response: Response, address: &str) -> Self {
        Self { response: Box::new(response), address: address.to_owned() }
    }
}

#[ports::async_trait]
impl Body for ArchiveBody {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        let chunk = self.response.chunk().await;
        chunk.map_err(|error| {
            Fault::new(FaultKind::Transient, format!("read {}", self.address), error)
        })
    }
}
