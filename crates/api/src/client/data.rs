//! Calls for persistent folders. Each applies to the called agent's own host, so use a
//! [pinned](Client::pinned) client.

use std::sync::{Mutex, PoisonError};

use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Status, Streaming};

use super::{
    Client, ClientError,
    calls::CallInfo,
    error::{Disposition, classify},
};
use crate::{
    Call, Edit, Signing, Texts,
    v1::{
        self, data_response, deployinator_client::DeployinatorClient as Stub,
        restore_data_request::Item,
    },
};

const CHECK_COMMAND: &str = "`deployinator status`";

/// The progress and result of a save or restore. Dropping it ends the transfer.
pub struct DataStream {
    stream: Streaming<v1::DataResponse>,
    edit: Option<Edit>,
    /// A second connection, for liveness checks. On a slow link, pings would wait behind the data.
    agent: Client,
    action: String,
}

impl DataStream {
    fn new(stream: Streaming<v1::DataResponse>, agent: &Client, action: &str) -> Self {
        Self { stream, edit: None, agent: agent.clone(), action: action.to_owned() }
    }

    /// The next item, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the agent gives up, or the stream is interrupted.
    pub async fn next(&mut self) -> Result<Option<data_response::Item>, ClientError> {
        loop {
            let message = tokio::select! {
                biased;
                message = self.stream.message() => message,
                () = self.agent.until_unreachable() => Err(Status::unavailable("the agent does not respond")),
            };
            let Some(mut message) = message.map_err(|status| self.error(&status))? else {
                return Ok(None);
            };
            if let Some(edit) = self.edit {
                message.edit_texts("", edit);
            }
            if message.item.is_some() {
                return Ok(message.item);
            }
        }
    }

    fn error(&self, status: &Status) -> ClientError {
        let attempted = self.action.clone();
        let agents = &self.agent.agents;
        let address = agents.address(agents.in_order().next().unwrap_or_default()).clone();
        match classify(status) {
            Disposition::Refused { reason, exit, next, code } => {
                ClientError::Refused { attempted, address, reason, exit, code, next }
            }
            Disposition::TryNext { reason, no_quorum: true, next, .. } => {
                ClientError::NoQuorum { attempted, address, reason, next }
            }
            Disposition::TryNext { reason, .. } => {
                // rustls appends a link to its manual.
                let reason =
                    reason.split(": https://docs.rs").next().unwrap_or_default().to_owned();
                let check_command = CHECK_COMMAND.into();
                ClientError::AnswerLost {
                    attempted,
                    address,
                    reason,
                    check_command,
                    can_retry: true,
                }
            }
        }
    }
}

/// The edit applies to each message as it arrives.
impl Texts for DataStream {
    fn edit_texts(&mut self, _: &str, edit: Edit) {
        self.edit = Some(edit);
    }
}

impl Client {
    /// Lists a service's persistent folders.
    ///
    /// # Errors
    /// Fails if the request is refused, or the agent is unreachable.
    pub async fn list_data(
        &self,
        request: v1::ListDataRequest,
    ) -> Result<v1::ListDataResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.list_data(request.clone()).await;
        let action = describe("list", request.target.as_ref());
        self.call(CallInfo::query(Call::ListData, action), call).await
    }

    /// Reads a service's persistent folders as a tar archive.
    ///
    /// # Errors
    /// Fails if the request is refused, the agent is unreachable, or the response is lost.
    pub async fn save_data(&self, request: v1::SaveDataRequest) -> Result<DataStream, ClientError> {
        let action = describe("save", request.target.as_ref());
        let info = CallInfo::change(Call::SaveData, action.clone(), CHECK_COMMAND.into());
        let call = async |mut stub: Stub<Signing>| {
            Ok(stub.save_data(request.clone()).await?.map(|it| DataStream::new(it, self, &action)))
        };
        self.suspendable().call(info, call).await
    }

    /// Replaces a service's persistent folders with the tar archive in `chunks`.
    ///
    /// # Errors
    /// Fails if the request is refused, the agent is unreachable, or the response is lost.
    pub async fn restore_data(
        &self,
        start: v1::RestoreStart,
        chunks: mpsc::Receiver<Vec<u8>>,
    ) -> Result<DataStream, ClientError> {
        let action = describe("restore", start.target.as_ref());
        let info = CallInfo::change(Call::RestoreData, action.clone(), CHECK_COMMAND.into());
        let items = tokio_stream::once(Item::Start(start))
            .chain(ReceiverStream::new(chunks).map(Item::Chunk));
        let requests = Mutex::new(Some(items.map(|it| v1::RestoreDataRequest { item: Some(it) })));
        let call = async |mut stub: Stub<Signing>| {
            let requests = requests.lock().unwrap_or_else(PoisonError::into_inner).take();
            let requests = requests
                .ok_or_else(|| Status::unavailable("not tried: an archive is sent only once"))?;
            Ok(stub.restore_data(requests).await?.map(|it| DataStream::new(it, self, &action)))
        };
        self.suspendable().call(info, call).await
    }
}

fn describe(verb: &str, target: Option<&v1::DataTarget>) -> String {
    let v1::DataTarget { service, host } = target.cloned().unwrap_or_default();
    format!("{verb} the data of {service} on {host}")
}
