//! Detects that nothing reads standard output any more, as after `| grep -m1 ready`.

use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns once the reader has closed standard output. A failed write shows that too, but an idle
/// stream never writes.
pub(crate) async fn closed() {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let stdout = std::io::stdout();
        // macOS reports a hangup only if some event is requested.
        let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
        if poll(&mut watched, Some(&Timespec::default())).is_ok()
            && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
        {
            return;
        }
    }
}

/// Like [`closed`], but returns a little later. For commands whose exit code reports a result: if
/// that result is about to arrive, as in `runs logs ID | head -1`, it still determines the exit
/// code.
pub(crate) async fn closed_before_result() {
    closed().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
}

/// Runs a command that only prints, and ends it with exit code 0 if standard output is closed.
pub(crate) async fn until_closed<E>(
    printing: impl Future<Output = Result<u8, E>>,
) -> Result<u8, E> {
    tokio::select! {
        ended = printing => ended,
        () = closed() => Ok(0),
    }
}
