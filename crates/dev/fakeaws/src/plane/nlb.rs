//! The NLB listener, which forwards each connection to one target.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use localbalancer::proxy::RequestOutcome;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

use super::forward::{RoutedRequest, pick};
use crate::shared::Shared;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed `accept`, to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections until the server stops.
pub(crate) async fn serve(shared: Arc<Shared>, listener: Arc<str>, socket: TcpListener) {
    loop {
        match socket.accept().await {
            Ok((caller, _)) => {
                shared.tasks.spawn(forward_connection(shared.clone(), listener.clone(), caller));
            }
            Err(error) => {
                tracing::warn!(%error, "accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Forwards one connection. Unlike an ALB, an NLB keeps it open after its target is removed.
async fn forward_connection(shared: Arc<Shared>, listener: Arc<str>, caller: TcpStream) {
    let Some(RoutedRequest { route, mut in_flight, .. }) = pick(&shared, &listener) else {
        return reset(&caller);
    };
    match connect(route.address).await {
        Some(target) => in_flight.end(relay(caller, target).await),
        None => {
            in_flight.end(RequestOutcome::Unreachable);
            reset(&caller);
        }
    }
}

async fn connect(address: SocketAddr) -> Option<TcpStream> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected.ok()?.ok()
}

/// Makes the connection close with a TCP reset.
fn reset(caller: &TcpStream) {
    if let Err(error) = caller.set_zero_linger() {
        tracing::debug!(%error, "reset a connection");
    }
}

/// Copies bytes both ways until the target closes its side.
async fn relay(caller: TcpStream, target: TcpStream) -> RequestOutcome {
    let (mut from_caller, mut to_caller) = caller.into_split();
    let (mut from_target, mut to_target) = target.into_split();
    let upstream = async {
        match pump(&mut from_caller, &mut to_target).await {
            CopyEnd::Done => {
                // The target may still be sending.
                drop(to_target.shutdown().await);
                std::future::pending().await
            }
            CopyEnd::ReadFailed => RequestOutcome::CallerGone,
            // The other direction reports why the target stopped reading.
            CopyEnd::WriteFailed => std::future::pending().await,
        }
    };
    let end = tokio::select! {
        end = upstream => end,
        result = pump(&mut from_target, &mut to_caller) => match result {
            CopyEnd::Done => RequestOutcome::Completed,
            CopyEnd::ReadFailed => RequestOutcome::BrokenAnswer,
            CopyEnd::WriteFailed => RequestOutcome::CallerGone,
        },
    };
    if end == RequestOutcome::Completed {
        drop(to_caller.shutdown().await);
    } else {
        reset(to_caller.as_ref());
    }
    end
}

/// How the copy in one direction ended.
enum CopyEnd {
    Done,
    ReadFailed,
    WriteFailed,
}

async fn pump(from: &mut OwnedReadHalf, to: &mut OwnedWriteHalf) -> CopyEnd {
    let mut bytes = vec![0; 16 * 1024];
    loop {
        match from.read(&mut bytes).await {
            Ok(0) => return CopyEnd::Done,
            Ok(length) if to.write_all(&bytes[..length]).await.is_err() => {
                return CopyEnd::WriteFailed;
            }
            Ok(_) => (),
            Err(_) => return CopyEnd::ReadFailed,
        }
    }
}
