//! Renders a terminal's screens as an animated SVG.
//!
//! The frames lie side by side like a film, and one CSS animation moves the film past the viewport.
//! GitHub plays that in a README, where it would not run a script. A viewer without animations, or
//! one who prefers reduced motion, sees the last frame.
//!
//! Out of scope: backgrounds, underlines and colours that the demo does not use.

use std::{collections::HashMap, fmt::Write as _, time::Duration};

use vt100::{Cell, Color, Screen};

/// The widest common monospace fonts need 0.602 em for a character, which is 8.43 pixels.
const TENTHS_PER_COLUMN: usize = 85;
const LINE_HEIGHT: usize = 18;
const MARGIN: usize = 12;
/// How long the last frame stays before the film starts again.
const FINAL_PAUSE: Duration = Duration::from_secs(8);

const STYLE: &str = "\
text{font:14px ui-monospace,Menlo,Consolas,'DejaVu Sans Mono','Liberation Mono',monospace;\
white-space:pre;fill:#dde2e8}\
.b{font-weight:bold}.f{fill:#8d96a0}.r{fill:#ff8078}.g{fill:#62d083}.y{fill:#e8c35a}\
.c{fill:#66cfe0}";

/// One screen, and the time at which it appears.
pub(super) struct Frame {
    pub(super) at: Duration,
    /// The markup of each row.
    pub(super) lines: Vec<String>,
    /// The screen as plain text.
    pub(super) text: String,
}

impl Frame {
    pub(super) fn new(at: Duration, screen: &Screen) -> Self {
        let (rows, columns) = screen.size();
        let line = |row| {
            let cells = (0..columns.get()).filter_map(|column| screen.cell(row, column));
            markup(&cells.collect::<Vec<_>>())
        };
        Self { at, lines: (0..rows.get()).map(line).collect(), text: screen.contents() }
    }
}

/// Elements that many frames share. Each is written once, and then referred to.
#[derive(Default)]
struct Definitions {
    ids: HashMap<String, usize>,
    markup: String,
}

impl Definitions {
    /// Returns an element that draws `<tag>content</tag>`, `row` rows further down.
    fn place(&mut self, tag: &str, content: &str, row: usize) -> String {
        let next = self.ids.len();
        let id = *self.ids.entry(format!("{tag} {content}")).or_insert(next);
        if id == next {
            let _ = writeln!(self.markup, "<{tag} id=\"d{id}\">{content}</{tag}>");
        }
        match row {
            0 => format!("<use href=\"#d{id}\"/>"),
            _ => format!("<use href=\"#d{id}\" y=\"{}\"/>", row * LINE_HEIGHT),
        }
    }

    /// Returns the elements of a screen. Whole paragraphs are shared too, because most of them only
    /// scroll from one frame to the next.
    fn place_screen(&mut self, lines: &[String]) -> String {
        let mut screen = String::new();
        let mut top = 0;
        for paragraph in lines.split(String::is_empty) {
            let rows = paragraph.iter().enumerate();
            let content: String = rows.map(|(row, line)| self.place("text", line, row)).collect();
            if !content.is_empty() {
                screen.push_str(&self.place("g", &content, top));
            }
            top += paragraph.len() + 1;
        }
        screen
    }
}

pub(super) fn render(frames: &[Frame], columns: u16, rows: u16) -> String {
    let width = usize::from(columns) * TENTHS_PER_COLUMN / 10 + 2 * MARGIN;
    let height = usize::from(rows) * LINE_HEIGHT + 2 * MARGIN;
    let baseline = MARGIN + LINE_HEIGHT * 3 / 4;
    let start = frames.first().map_or(Duration::ZERO, |frame| frame.at);
    let duration = frames.last().map_or(start, |frame| frame.at) - start + FINAL_PAUSE;

    let mut definitions = Definitions::default();
    let mut film = String::new();
    let mut keyframes = String::new();
    for (number, frame) in frames.iter().enumerate() {
        let left = number * width;
        let screen = definitions.place_screen(&frame.lines);
        let x = left + MARGIN;
        let _ = writeln!(film, "<g transform=\"translate({x} {baseline})\">{screen}</g>");
        let percent = 100.0 * (frame.at - start).div_duration_f64(duration);
        let _ = writeln!(keyframes, "{percent:.3}%{{transform:translate(-{left}px)}}");
    }

    let last = frames.len().saturating_sub(1) * width;
    let seconds = duration.as_secs_f64();
    let definitions = definitions.markup;
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" xml:space="preserve">
<title>A run of cargo demo</title>
<!-- Written by `cargo xtask record-demo`. -->
<style>
{STYLE}
#film{{transform:translate(-{last}px);animation:play {seconds:.2}s step-end infinite}}
@media (prefers-reduced-motion:reduce){{#film{{animation:none}}}}
@keyframes play{{
{keyframes}}}
</style>
<defs>
{definitions}</defs>
<rect width="{width}" height="{height}" rx="6" fill="#14181d"/>
<svg width="{width}" height="{height}"><g id="film">
{film}</g></svg>
</svg>
"##
    )
}

/// The content of a row's `text` element. It is empty for an empty row.
fn markup(cells: &[&Cell]) -> String {
    let end = cells.iter().rposition(|cell| !cell.contents().trim().is_empty());
    let cells = &cells[..end.map_or(0, |last| last + 1)];
    let mut line = String::new();
    for run in cells.chunk_by(|left, right| classes(left) == classes(right)) {
        let cells = run.iter().filter(|cell| !cell.is_wide_continuation());
        let text: String =
            cells.map(|cell| if cell.has_contents() { cell.contents() } else { " " }).collect();
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        match classes(run[0]).as_str() {
            "" => line.push_str(&text),
            classes => line.push_str(&format!("<tspan class=\"{classes}\">{text}</tspan>")),
        }
    }
    line
}

/// The classes in [`STYLE`] that a cell has.
fn classes(cell: &Cell) -> String {
    let color = match cell.fgcolor() {
        Color::Idx(1) => Some("r"),
        Color::Idx(2) => Some("g"),
        Color::Idx(3) => Some("y"),
        Color::Idx(6) => Some("c"),
        _ => cell.dim().then_some("f"),
    };
    cell.bold().then_some("b").into_iter().chain(color).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::{COLUMNS, ROWS};

    fn frame(seconds: u64, output: &str) -> Frame {
        let mut terminal = vt100::Parser::new(ROWS, COLUMNS, 0);
        terminal.process(output.as_bytes());
        Frame::new(Duration::from_secs(seconds), terminal.screen())
    }

    #[test]
    fn rows_keep_their_colours_and_escape_markup() {
        let frame = frame(0, "  <a> & \x1b[1;31mout\x1b[0m  ");

        assert_eq!(frame.lines[0], "  &lt;a&gt; &amp; <tspan class=\"b r\">out</tspan>");
        assert_eq!(frame.lines[1], "");
    }

    #[test]
    fn frames_appear_at_their_times_and_share_their_lines() {
        let image = render(&[frame(1, "first"), frame(3, "first\r\n\r\nsecond")], 10, 3);

        assert!(image.contains("animation:play 10.00s"), "{image}");
        assert!(image.contains("\n20.000%{transform:translate(-109px)}"), "{image}");
        assert_eq!(image.matches("first").count(), 1, "{image}");
        assert!(image.contains("<use href=\"#d1\"/><use href=\"#d3\" y=\"36\"/>"), "{image}");
    }
}
