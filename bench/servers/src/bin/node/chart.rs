//! The chart for the manual: one bar for each case, as SVG.

const WIDTH: f64 = 760.0;
/// The x coordinate at which the bars begin.
const LEFT: f64 = 230.0;
const PLOT: f64 = 480.0;
const TOP: f64 = 76.0;
const ROW: f64 = 19.0;
/// The largest ratio that is drawn. Longer bars are cut, so that the others stay readable.
const LONGEST: f64 = 3.0;
const CHEAPER: &str = "#2f7fc1";
const DEARER: &str = "#e08a2e";

/// The costs of one case, as multiples of the cheapest rival's cost.
pub struct Bar<'a> {
    pub title: &'a str,
    pub node: f64,
    pub floor: Option<f64>,
}

pub fn svg(bars: &[Bar]) -> String {
    let halves = (bars.iter().map(|bar| bar.node).fold(1.5, f64::max).min(LONGEST) * 2.0).ceil();
    let x = |ratio: f64| LEFT + PLOT * (ratio * 2.0 / halves).min(1.0);
    let bottom = TOP + ROW * bars.len() as f64;
    let height = bottom + 12.0;
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="12">"#
        ),
        rectangle(0.0, 0.0, WIDTH, height, "white"),
        text(
            12.0,
            22.0,
            r#"font-size="14" font-weight="bold""#,
            "CPU time for each request, as a multiple of the cheapest rival's",
        ),
    ];
    for (left, width, colour, name) in [
        (12.0, 12.0, CHEAPER, "Straightway takes less"),
        (190.0, 12.0, DEARER, "Straightway takes more"),
        (380.0, 2.0, "black", "floor"),
    ] {
        lines.extend([
            rectangle(left, 33.0, width, 12.0, colour),
            text(left + width + 6.0, 43.0, "", name),
        ]);
    }
    for ratio in (0..=halves as u32).map(|half| f64::from(half) / 2.0) {
        lines.push(rectangle(
            x(ratio),
            TOP - 4.0,
            1.0,
            bottom - TOP + 4.0,
            if ratio == 1.0 { "#555" } else { "#ddd" },
        ));
        lines.push(text(x(ratio), TOP - 9.0, r#"text-anchor="middle""#, &format!("{ratio:.1}")));
    }
    for (row, bar) in (0..).zip(bars) {
        let y = TOP + ROW * f64::from(row);
        lines.push(text(LEFT - 8.0, y + 13.0, r#"text-anchor="end""#, bar.title));
        lines.push(rectangle(
            LEFT,
            y + 3.0,
            x(bar.node) - LEFT,
            ROW - 6.0,
            if bar.node <= 1.0 { CHEAPER } else { DEARER },
        ));
        lines.extend(
            bar.floor.map(|floor| rectangle(x(floor) - 1.0, y + 1.0, 2.0, ROW - 2.0, "black")),
        );
        lines.push(text(
            WIDTH - 10.0,
            y + 13.0,
            r#"text-anchor="end""#,
            &format!("{:.2}", bar.node),
        ));
    }
    lines.join("\n") + "\n</svg>\n"
}

fn rectangle(x: f64, y: f64, width: f64, height: f64, colour: &str) -> String {
    format!(r#"<rect x="{x:.1}" y="{y}" width="{width:.1}" height="{height}" fill="{colour}"/>"#)
}

fn text(x: f64, y: f64, attributes: &str, text: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y}" {attributes}>{text}</text>"#)
}
