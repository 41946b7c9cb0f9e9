//! `cargo xtask record-demo`: records a plain run of the demo as the README's animated image.
//!
//! Guarantees: the image shows a successful run at its real speed, and nothing is edited. A run
//! that shows a path or a name of this machine is refused.

mod svg;

use std::{
    env,
    fs::{self, File},
    io::Read as _,
    num::NonZeroU16,
    path::Path,
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use nix::pty::{Winsize, openpty};

use crate::{build, shell::Shell};

const IMAGE: &str = "docs/images/demo.svg";
const COLUMNS: NonZeroU16 = NonZeroU16::new(100).unwrap();
const ROWS: NonZeroU16 = NonZeroU16::new(22).unwrap();
/// Output within one interval becomes one frame, which keeps the image small.
const FRAME_INTERVAL: Duration = Duration::from_millis(250);

/// Output of the demo, and the time since its start.
struct Chunk {
    at: Duration,
    bytes: Vec<u8>,
}

pub(crate) fn record(shell: &Shell) -> Result<ExitCode> {
    eprintln!("cargo xtask record-demo: building, and then recording for about a minute");
    let Some(demo) = build::executable_of_workspace(shell, "deployinator-demo")? else {
        return Ok(ExitCode::FAILURE);
    };
    let chunks = capture(&demo)?;
    let text = transcript(&chunks);
    if let Some(name) = local_names(shell).iter().find(|name| mentions(&text, name)) {
        bail!("the demo's output contains {name:?}, which is a path or a name of this machine");
    }

    let frames = frames(&chunks);
    let image = svg::render(&frames, COLUMNS.get(), ROWS.get());
    fs::write(shell.root().join(IMAGE), &image).with_context(|| format!("write {IMAGE}"))?;
    let seconds = frames.last().map_or(0, |frame| frame.at.as_secs());
    println!("wrote {IMAGE}: {seconds} s, {} frames, {} kB", frames.len(), image.len() / 1000);
    Ok(ExitCode::SUCCESS)
}

/// Runs the demo on a pseudo-terminal.
fn capture(demo: &Path) -> Result<Vec<Chunk>> {
    let size = Winsize { ws_row: ROWS.get(), ws_col: COLUMNS.get(), ws_xpixel: 0, ws_ypixel: 0 };
    let pty = openpty(&size, None).context("open a pseudo-terminal")?;
    let mut child = Command::new(demo)
        .env_remove("NO_COLOR")
        .stdin(Stdio::null())
        .stdout(pty.slave.try_clone().context("share the pseudo-terminal")?)
        .stderr(pty.slave)
        .spawn()
        .with_context(|| format!("start {}", demo.display()))?;

    let began = Instant::now();
    let mut output = File::from(pty.master);
    let mut buffer = [0; 1 << 14];
    let mut chunks = Vec::new();
    // Linux reports the end of a pseudo-terminal's output as an error.
    while let Ok(length @ 1..) = output.read(&mut buffer) {
        chunks.push(Chunk { at: began.elapsed(), bytes: buffer[..length].to_vec() });
    }

    let status = child.wait().context("wait for the demo")?;
    if !status.success() {
        let last_screen = frames(&chunks).pop().map(|frame| frame.text).unwrap_or_default();
        bail!("the demo ended with {status}:\n{last_screen}");
    }
    ensure!(!chunks.is_empty(), "the demo printed nothing");
    Ok(chunks)
}

/// Plays the output on a terminal, and returns each screen that differs from the one before it.
fn frames(chunks: &[Chunk]) -> Vec<svg::Frame> {
    let interval_of = |chunk: &Chunk| chunk.at.as_millis() / FRAME_INTERVAL.as_millis();
    let mut terminal = vt100::Parser::new(ROWS, COLUMNS, 0);
    let mut frames = Vec::new();
    for group in chunks.chunk_by(|left, right| interval_of(left) == interval_of(right)) {
        for chunk in group {
            terminal.process(&chunk.bytes);
        }
        frames.push(svg::Frame::new(group[0].at, terminal.screen()));
    }
    frames.dedup_by(|later, earlier| later.lines == earlier.lines);
    frames
}

/// All text that the demo has written, without its escape sequences.
fn transcript(chunks: &[Chunk]) -> String {
    let bytes: Vec<u8> = chunks.iter().flat_map(|chunk| &chunk.bytes).copied().collect();
    let text = String::from_utf8_lossy(&bytes);
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.filter_map(|part| part.split_once(|c: char| c.is_ascii_alphabetic()));
    [first].into_iter().chain(rest.map(|(_, text)| text)).collect()
}

/// The paths and names that would give this machine away.
fn local_names(shell: &Shell) -> Vec<String> {
    let paths = [Some(shell.root().to_owned()), Some(env::temp_dir()), env::home_dir()];
    let paths = paths.into_iter().flatten().map(|path| path.display().to_string());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    paths.chain([host]).chain(env::var("USER")).filter(|name| name.len() > 1).collect()
}

/// Whether `text` has `name`, other than inside a longer word.
fn mentions(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(start, _)| {
        !text[..start].ends_with(char::is_alphanumeric)
            && !text[start + name.len()..].starts_with(char::is_alphanumeric)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(output: &[(u64, &str)]) -> Vec<Chunk> {
        let chunk = |(ms, text): &(u64, &str)| Chunk {
            at: Duration::from_millis(*ms),
            bytes: text.as_bytes().to_vec(),
        };
        output.iter().map(chunk).collect()
    }

    #[test]
    fn frames_merge_quick_output_and_skip_unchanged_screens() {
        let redraw = "\x1b[1A\x1b[Jdone\r\n";
        let output = chunks(&[(0, "wait"), (10, "ing\r\n"), (1000, redraw), (2000, redraw)]);

        let frames = frames(&output);

        let screens: Vec<_> =
            frames.iter().map(|frame| (frame.at.as_secs(), frame.text.as_str())).collect();
        assert_eq!(screens, [(0, "waiting"), (1, "done")]);
    }

    #[test]
    fn local_names_are_found_across_chunks_and_colours() {
        let text = transcript(&chunks(&[(0, "planned by \x1b[1man"), (1, "n\x1b[0m in /tmp/x")]));

        assert!(mentions(&text, "ann") && mentions(&text, "/tmp"), "{text}");
        assert!(!mentions(&text, "plan") && !mentions("planned", "ann"));
    }
}
