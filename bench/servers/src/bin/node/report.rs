//! The results: printed as they come, and written as a table and a chart at the end.
use std::path::Path;
use std::{fs, io};

use bench_servers::processes::median;

use crate::chart::{self, Bar};
use crate::meter::Sample;
use crate::options::Options;

const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const CHART: &str = "serving.svg";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Node,
    Rival,
    Floor,
}

/// The medians of one contestant in one case.
pub struct CaseMedians {
    pub name: &'static str,
    role: Role,
    pub median: Sample,
    /// The range of the rounds' costs, as a share of their median.
    pub spread: f64,
}

impl CaseMedians {
    pub fn new(name: &'static str, role: Role, samples: &[Sample]) -> Self {
        let middle = |value: fn(&Sample) -> f64| median(samples.iter().map(value));
        let median = Sample {
            cost_us: middle(|s| s.cost_us),
            rate: middle(|s| s.rate),
            client_busy: middle(|s| s.client_busy),
        };
        let costs = || samples.iter().map(|sample| sample.cost_us);
        let spread =
            (costs().fold(0.0, f64::max) - costs().fold(f64::INFINITY, f64::min)) / median.cost_us;
        Self { name, role, median, spread }
    }

    fn print(&self) {
        let Sample { cost_us, rate, client_busy } = self.median;
        println!(
            "  {:20}{cost_us:12.1}{:7.0}%{rate:12.1}{:12.0}%",
            self.name,
            self.spread * 100.0,
            client_busy * 100.0
        );
    }
}

struct Row {
    title: String,
    figures: Vec<CaseMedians>,
}

impl Row {
    fn of(&self, role: Role) -> impl Iterator<Item = &CaseMedians> {
        self.figures.iter().filter(move |figures| figures.role == role)
    }

    fn cheapest(&self, role: Role) -> Option<&CaseMedians> {
        self.of(role).min_by(|a, b| a.median.cost_us.total_cmp(&b.median.cost_us))
    }

    /// The cost of the cheapest contestant of one role, as a multiple of the cheapest of another.
    fn ratio(&self, role: Role, to: Role) -> Option<f64> {
        Some(self.cheapest(role)?.median.cost_us / self.cheapest(to)?.median.cost_us)
    }

    fn line(&self) -> Option<String> {
        let node = self.cheapest(Role::Node)?;
        let best_rate = self.of(Role::Rival).map(|rival| rival.median.rate).reduce(f64::max);
        let cell = |ratio: Option<f64>| ratio.map_or(String::new(), |ratio| format!("{ratio:.2}"));
        let cells = [
            self.title.clone(),
            rounded(node.median.cost_us),
            format!("{:.0} %", node.spread * 100.0),
            cell(self.ratio(Role::Node, Role::Rival)),
            cell(self.ratio(Role::Node, Role::Floor)),
            rounded(node.median.rate),
            cell(best_rate.map(|best| node.median.rate / best)),
            format!("{:.0} %", node.median.client_busy * 100.0),
            self.cheapest(Role::Rival).map_or("", |rival| rival.name).into(),
        ];
        Some(format!("| {} |\n", cells.join(" | ")))
    }

    fn bar(&self) -> Option<Bar<'_>> {
        Some(Bar {
            title: &self.title,
            node: self.ratio(Role::Node, Role::Rival)?,
            floor: self.ratio(Role::Floor, Role::Rival),
        })
    }
}

pub struct Report {
    /// The machine and the options, as a sentence.
    conditions: String,
    rows: Vec<Row>,
    tables: Vec<String>,
    notes: Vec<String>,
    pub has_failures: bool,
}

impl Report {
    /// Starts a report. Call this before the thread is pinned to a core.
    pub fn new(options: &Options) -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let processors = read("/proc/cpuinfo");
        let model =
            processors.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        let release = read("/proc/sys/kernel/osrelease");
        let conditions = format!(
            "Measured on {} cores of {}, with Linux {}. Rounds: {}{}, with {} s for hits.",
            std::thread::available_parallelism().map_or(0, usize::from),
            model.map_or("an unknown processor", |(_, name)| name),
            release.split(['.', '-']).take(2).collect::<Vec<_>>().join("."),
            options.rounds,
            options
                .throttled_rounds
                .map(|n| format!(" ({n} on the throttled disk)"))
                .unwrap_or_default(),
            options.seconds,
        );
        Self {
            conditions,
            rows: Vec::new(),
            tables: Vec::new(),
            notes: Vec::new(),
            has_failures: false,
        }
    }

    pub fn add(&mut self, title: &str, figures: Vec<CaseMedians>) {
        println!(
            "\n{title}\n  {:20}{:>12}{:>8}{:>12}{:>13}",
            "", "cost us", "spread", "requests/s", "client core"
        );
        figures.iter().for_each(CaseMedians::print);
        self.rows.push(Row { title: title.into(), figures });
    }

    /// Adds a contestant to the last case.
    pub fn add_to_last(&mut self, figures: CaseMedians) {
        figures.print();
        if let Some(row) = self.rows.last_mut() {
            row.figures.push(figures);
        }
    }

    /// Adds Markdown that follows the main table.
    pub fn add_table(&mut self, table: String) {
        self.tables.push(table);
    }

    /// Adds a note that explains missing figures.
    pub fn note(&mut self, note: String) {
        eprintln!("{note}");
        self.notes.push(note);
    }

    /// Adds a note about figures of the node that are missing.
    pub fn fail(&mut self, note: String) {
        self.has_failures = true;
        self.note(note);
    }

    /// Prints the results, and writes them with the chart below `bench/target`. The manual gets only the chart.
    pub fn write(&self, stolen_share: f64, into_manual: bool) -> io::Result<()> {
        let folder = Path::new(TOP).join("bench/target/node");
        fs::create_dir_all(&folder)?;
        let path = fs::canonicalize(&folder)?.join("measurements.md");
        let page = self.markdown(stolen_share);
        println!("\n{page}");
        fs::write(&path, page)?;
        if !self.rows.is_empty() {
            let bars: Vec<_> = self.rows.iter().filter_map(Row::bar).collect();
            let chart = chart::svg(&bars);
            fs::write(folder.join(CHART), &chart)?;
            if into_manual {
                fs::write(Path::new(TOP).join("docs/reference").join(CHART), chart)?;
            }
        }
        println!("wrote {}", path.display());
        Ok(())
    }

    fn markdown(&self, stolen_share: f64) -> String {
        let percent = stolen_share * 100.0;
        let mut blocks =
            vec![format!("{}\nThe host took {percent:.1} % of the time.\n", self.conditions)];
        if !self.rows.is_empty() {
            blocks.push(format!(
                "![The node's cost in each case, as a multiple of the cheapest rival's]({CHART})\n"
            ));
            let head = "| case | cost, µs | spread | cost / cheapest rival | cost / floor | requests/s | requests/s / fastest rival | \
                client's core | cheapest rival |\n|---|---|---|---|---|---|---|---|---|\n";
            blocks.push(
                self.rows
                    .iter()
                    .filter_map(Row::line)
                    .fold(head.into(), |table, line| table + &line),
            );
        }
        blocks.extend(self.tables.iter().cloned());
        if !self.notes.is_empty() {
            blocks.push(self.notes.iter().map(|note| format!("- {note}\n")).collect());
        }
        blocks.join("\n")
    }
}

/// Formats a value with three significant digits, and commas between thousands.
pub fn rounded(value: f64) -> String {
    if value < 100.0 {
        return format!("{value:.*}", if value < 10.0 { 2 } else { 1 });
    }
    let unit = 10_f64.powf(value.log10().floor() - 2.0);
    let mut digits = format!("{:.0}", (value / unit).round() * unit);
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_three_digits() {
        assert_eq!(
            [1.234, 16.34, 231.4, 3094.0, 1_243_000.0].map(rounded),
            ["1.23", "16.3", "231", "3,090", "1,240,000"]
        );
    }
}
