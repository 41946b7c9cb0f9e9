//! Benchmark results, and their rendering as Markdown.

use std::{fmt::Write as _, fs, path::Path, process::Command};

use serde::Serialize;

use crate::Part;

/// One result, with an optional target.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Figure {
    /// The label.
    pub(crate) what: String,
    /// The formatted result.
    pub(crate) value: String,
    /// The formatted target.
    pub(crate) target: Option<String>,
    /// Whether the target was met.
    pub(crate) met: Option<bool>,
    /// The numeric result.
    pub(crate) number: f64,
    /// The unit of the number.
    pub(crate) unit: &'static str,
    /// How many samples it comes from.
    pub(crate) samples: usize,
}

impl Figure {
    pub(crate) fn new(label: impl Into<String>, value: impl Into<String>, samples: usize) -> Self {
        let what = label.into();
        let value = value.into();
        Self { what, value, target: None, met: None, number: 0.0, unit: "", samples }
    }

    /// Sets the numeric result.
    pub(crate) fn number(mut self, number: f64, unit: &'static str) -> Self {
        self.number = number;
        self.unit = unit;
        self
    }

    /// Sets the target, and whether it was met.
    pub(crate) fn target(mut self, target: impl Into<String>, met: bool) -> Self {
        self.target = Some(target.into());
        self.met = Some(met);
        self
    }
}

/// Numbers that explain a figure.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Table {
    pub(crate) title: String,
    pub(crate) head: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new<'a>(title: &str, head: impl IntoIterator<Item = &'a str>) -> Self {
        let head = head.into_iter().map(str::to_owned).collect();
        Self { title: title.to_owned(), head, rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }
}

/// The results of one benchmark.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Section {
    pub(crate) part: Part,
    pub(crate) figures: Vec<Figure>,
    pub(crate) tables: Vec<Table>,
    pub(crate) notes: Vec<String>,
    /// The one-minute load average at the start and at the end.
    pub(crate) load: [f64; 2],
    /// How long it took, in seconds.
    pub(crate) took_s: f64,
}

/// The machine that ran the benchmarks.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Machine {
    pub(crate) cpu: String,
    pub(crate) cores: usize,
    pub(crate) memory_gib: f64,
    pub(crate) kernel: String,
    pub(crate) disk: String,
    pub(crate) build: &'static str,
}

/// One run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Report {
    pub(crate) command: String,
    pub(crate) version: String,
    pub(crate) machine: Machine,
    pub(crate) sections: Vec<Section>,
}

impl Machine {
    /// This machine; `dir` is on the disk that is measured.
    pub(crate) fn detect(dir: &Path) -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            Some(line.split_once(':')?.1.trim().to_owned())
        };
        let memory_kib: f64 = field(&read("/proc/meminfo"), "MemTotal")
            .and_then(|text| text.split(' ').next()?.parse().ok())
            .unwrap_or_default();
        Self {
            cpu: field(&read("/proc/cpuinfo"), "model name").unwrap_or_else(|| "unknown".into()),
            cores: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            memory_gib: memory_kib / f64::from(1 << 20),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            disk: file_system(dir).unwrap_or_else(|| "unknown".into()),
            build: if cfg!(debug_assertions) { "debug" } else { "release" },
        }
    }
}

/// The type of the file system that `dir` is on: that of the longest mount point above it.
fn file_system(dir: &Path) -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.next()?, fields.next()?, fields.next()?))
    });
    let above = mounts.filter(|(_, point, _)| dir.starts_with(point));
    let (device, _, kind) = above.max_by_key(|(_, point, _)| point.len())?;
    Some(format!("{kind} on {device}"))
}

/// The one-minute load average.
pub(crate) fn load() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or_default()
}

/// The package version, with the Git commit if available.
pub(crate) fn version() -> String {
    let described = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let described = described.ok().filter(|output| output.status.success());
    let commit = described.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    match commit {
        Some(commit) => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
        None => env!("CARGO_PKG_VERSION").to_owned(),
    }
}

impl Report {
    /// Renders the report for the terminal.
    pub(crate) fn page(&self) -> String {
        self.head() + &self.sections.iter().map(|section| self.section(section)).collect::<String>()
    }

    fn head(&self) -> String {
        let Machine { cpu, cores, memory_gib, kernel, disk, .. } = &self.machine;
        format!(
            "Machine: {cores} cores of {cpu}, {memory_gib:.0} GiB, Linux {kernel}, state directories on {disk}.\n"
        )
    }

    /// A section for the terminal, with targets and the load.
    fn section(&self, section: &Section) -> String {
        let [before, after] = section.load;
        format!(
            "{}\n`{}` on version {}, {} build; it took {:.0} s. Load average of the machine: {before:.1} before, {after:.1} after.\n",
            section.markdown(),
            self.command,
            self.version,
            self.machine.build,
            section.took_s
        )
    }

    /// A section for the manual, which has only results.
    fn published(&self, section: &Section) -> String {
        format!(
            "{}\nMeasured with version {}.\n",
            section.without_diagnostics().markdown(),
            self.version
        )
    }

    /// Updates the results in the page at `path`. Sections that this run did not measure are kept.
    pub(crate) fn write(&self, path: &Path) -> anyhow::Result<()> {
        use anyhow::Context as _;
        let before =
            fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let after = self.updated_page(&before);
        let after = after.with_context(|| {
            format!("{}: the lines {BEGIN} and {END} are not both there", path.display())
        })?;
        fs::write(path, after).with_context(|| format!("write {}", path.display()))
    }

    fn updated_page(&self, page: &str) -> Option<String> {
        let sections = Part::ALL.into_iter().filter_map(|part| {
            let fresh = self.sections.iter().find(|section| section.part == part);
            fresh.map(|section| self.published(section)).or_else(|| existing_section(page, part))
        });
        replace_results(page, &(self.head() + &sections.collect::<String>()))
    }
}

/// The Markdown that `page` already has for the benchmark `part`, if any.
fn existing_section(page: &str, part: Part) -> Option<String> {
    let measured = page.split_once(BEGIN)?.1.split_once(END)?.0;
    let has_title = |section: &&str| {
        section.strip_prefix(part.title()).is_some_and(|rest| rest.starts_with('\n'))
    };
    let section = measured.split("\n### ").skip(1).find(has_title)?;
    Some(format!("\n### {}\n", section.trim_end()))
}

/// The markers around the generated part of the page.
const BEGIN: &str = "<!-- measured: begin -->";
const END: &str = "<!-- measured: end -->";

fn replace_results(page: &str, measured: &str) -> Option<String> {
    let (head, rest) = page.split_once(BEGIN)?;
    let (_, tail) = rest.split_once(END)?;
    Some(format!("{head}{BEGIN}\n\n{}\n\n{END}{tail}", measured.trim_end()))
}

impl Section {
    /// Drops the targets and the diagnostic tables. The terminal and `--json` have both.
    fn without_diagnostics(&self) -> Self {
        let mut section = self.clone();
        section.figures.iter_mut().for_each(|figure| figure.target = None);
        if matches!(self.part, Part::Overhead | Part::Leader | Part::Archive) {
            section.tables.clear();
            section.notes.clear();
        }
        section
    }

    fn markdown(&self) -> String {
        let mut page = format!("\n### {}\n", self.part.title());
        if !self.figures.is_empty() {
            page.push_str("\n| figure | result | samples |\n|---|---|---|\n");
        }
        for Figure { what, value, target, met, samples, .. } in &self.figures {
            let verdict = if *met == Some(true) { "met" } else { "**missed**" };
            let target =
                target.as_ref().map(|it| format!(" (target {it}: {verdict})")).unwrap_or_default();
            let _ = writeln!(page, "| {what} | {value}{target} | {samples} |");
        }
        for table in &self.tables {
            let _ = writeln!(page, "\n{}:\n\n| {} |", table.title, table.head.join(" | "));
            let _ = writeln!(page, "|{}", "---|".repeat(table.head.len()));
            for row in &table.rows {
                let _ = writeln!(page, "| {} |", row.join(" | "));
            }
        }
        for note in &self.notes {
            let _ = writeln!(page, "\n{note}");
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(part: Part, label: &str) -> Report {
        let machine = Machine::detect(Path::new("/"));
        let figures = vec![Figure::new(label, "1", 1)];
        let tables = Vec::new();
        let notes = Vec::new();
        let section = Section { part, figures, tables, notes, load: [0.0; 2], took_s: 1.0 };
        Report { command: "bench".into(), version: "0".into(), machine, sections: vec![section] }
    }

    #[test]
    fn write_keeps_sections_that_were_not_measured() {
        let page = format!("before\n{BEGIN}\nnothing yet\n{END}\nafter\n");
        let page = report(Part::Push, "push one").updated_page(&page).unwrap();
        let page = report(Part::Overhead, "overhead one").updated_page(&page).unwrap();
        let page = report(Part::Push, "push two").updated_page(&page).unwrap();
        let at = |text: &str| page.find(text);
        assert!(at("overhead one").is_some() && at("overhead one") < at("push two"), "{page}");
        assert_eq!((at("push one"), at("nothing yet")), (None, None), "{page}");
        assert!(page.starts_with("before\n") && page.ends_with("after\n"), "{page}");
    }

    #[test]
    fn only_the_terminal_shows_diagnostic_tables() {
        let page = format!("{BEGIN}\n{END}\n");
        for (part, is_published) in
            [(Part::Overhead, false), (Part::Leader, false), (Part::Handoff, true)]
        {
            let mut report = report(part, "one figure");
            report.sections[0].tables.push(Table::new("Times", ["measurement", "p50"]));
            report.sections[0].notes.push("A note.".into());
            let has = |text: &str| (text.contains("Times"), text.contains("A note."));
            let updated_page = report.updated_page(&page).unwrap();
            assert!(updated_page.contains("one figure"), "{updated_page}");
            assert_eq!(has(&updated_page), (is_published, is_published), "{updated_page}");
            assert_eq!(has(&report.page()), (true, true));
        }
    }

    #[test]
    fn only_the_terminal_shows_targets() {
        let mut report = report(Part::Push, "one figure");
        report.sections[0].figures[0] = Figure::new("one figure", "2", 1).target("≤ 1", false);
        assert!(report.page().contains("| 2 (target ≤ 1: **missed**) |"), "{}", report.page());
        let updated_page = report.updated_page(&format!("{BEGIN}\n{END}\n")).unwrap();
        assert!(updated_page.contains("| one figure | 2 | 1 |"), "{updated_page}");
    }

    #[test]
    fn write_replaces_only_the_text_between_markers() {
        let page = format!("before\n{BEGIN}\nold\n{END}\nafter\n");
        let expected = format!("before\n{BEGIN}\n\nnew\n\n{END}\nafter\n");
        assert_eq!(replace_results(&page, "new\n"), Some(expected.clone()));
        assert_eq!(replace_results(&expected, "new\n"), Some(expected));
        assert_eq!(replace_results("no place for it", "new"), None);
    }
}
