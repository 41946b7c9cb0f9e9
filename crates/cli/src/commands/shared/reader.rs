//! Detects that nothing reads standard output any more, as after `| grep -m1 ready`.

use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns once the reader has left. A failed write shows that too, but a quiet stream causes no writes.
pub(crate) async fn left() {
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

/// Like [`left`], for a command whose exit code is a result. The delay lets a result that is about to arrive count, as in
/// `runs logs ID | head -1`.
pub(crate) async fn left_before_result() {
    left().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
}

/// Runs a command that only prints, and ends it with exit code 0 if its reader leaves.
pub(crate) async fn while_present<E>(printing: impl Future<Output = Result<u8, E>>) -> Result<u8, E> {
    tokio::select! {
        ended = printing => ended,
        () = left() => Ok(0),
    }
}
