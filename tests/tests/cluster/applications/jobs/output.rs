//! The masking and the disk bound of a job's output.

use std::io::Read as _;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn output_is_masked_on_a_terminal_or_on_request() -> Result<()> {
    const RAW: &str = "::warning::hunter2-hunter2 \x1b[2J";
    const MASKED: &str = ": :warning::[secret] ^[[2J";
    let fixture = TestFleet::headless(1, "")?;
    let file = fixture.dir().join("env");
    fs::write(&file, "KEY=hunter2-hunter2\n")?;
    let table = format!("[service.web]\nenvironment_files = ['{}']", file.display());
    configure(&fixture, 0, "[service.web]", &table)?;
    let fixture = start(fixture).await?;
    deploy(&fixture, "one", RARELY, r"printf '::warning::%s \033[2J' $KEY").await?;
    let run = detach(&fixture, "h1").await?;
    assert_run_result(&fixture, &run, "succeeded").await?;

    let ci = [("CI".to_owned(), "true".to_owned())];
    for line in [&format!("runs logs {run}"), "run --job report"] {
        let piped = expect_exit(&fixture, &ci, 0, line, (0, RAW)).await?;
        assert!(piped.contains("add --mask"), "{piped}");
        let masked = expect_exit(&fixture, &ci, 0, &format!("{line} --mask"), (0, MASKED)).await?;
        assert_eq!(masked.trim(), MASKED);

        let pty = nix::pty::openpty(None, None)?;
        rustix::io::ioctl_fionbio(&pty.master, true)?;
        let mut terminal = fs::File::from(pty.master);
        let mut command = tokio::process::Command::from(fixture.fleet.cli());
        command.args(line.split(' '));
        assert!(command.stdout(pty.slave).status().await?.success());
        let mut screen = Vec::new();
        poll_until("the terminal shows the masked line", async || {
            // The read ends with `WouldBlock`.
            let _ = terminal.read_to_end(&mut screen);
            String::from_utf8_lossy(&screen).find(MASKED)
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_deletes_earlier_runs_beyond_its_bound() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?).await?;
    let other_job = format!("{RARELY}\n[job.tidy]\ncommand = ['true']\n{RARELY}");
    deploy(&fixture, "one", &other_job, "").await?;
    let mut runs = Vec::new();
    for _ in 0..3 {
        let run = detach(&fixture, "h1").await?;
        assert_run_result(&fixture, &run, "succeeded").await?;
        // Allocating the space is faster than printing that much.
        let log = fs::File::create(runs_dir(&fixture).join(&run).join("output.log"))?;
        rustix::fs::fallocate(log, rustix::fs::FallocateFlags::empty(), 0, 130 << 20)?;
        runs.push(run);
    }

    let is_gone = async || run_record(&fixture, &runs[0]).is_none().then_some(());
    poll_until("the oldest run is deleted", is_gone).await?;
    for run in &runs[1..] {
        let record = run_record(&fixture, run).context("a newer run was deleted")?;
        assert!(!record.to_string().contains("tidy"), "{record}");
    }
    Ok(())
}
