//! Draws a recorded drain as an SVG: a timeline with one lane per node, above a terminal window.

/// What happened during a drain.
#[derive(Debug)]
pub(super) struct Recording {
    /// All nodes, in the order of their lanes.
    pub nodes: Vec<String>,
    pub drained: String,
    /// How long the drain command took.
    pub drain_s: f64,
    /// In chronological order.
    pub moves: Vec<Move>,
    /// Each command with its prompt, and its output.
    pub terminal: Vec<(String, String)>,
}

/// One process that left the drained node.
#[derive(Debug)]
pub(super) struct Move {
    pub label: String,
    pub to: String,
    /// When the move finished, counted from the start of the drain.
    pub at_s: f64,
    pub frozen_ms: f64,
}

const WIDTH: f64 = 860.0;
const MARGIN: f64 = 16.0;
/// Where the lines of the processes start, and where the drain starts and ends.
const LINES_X: f64 = 90.0;
const BEGIN_X: f64 = 240.0;
const END_X: f64 = 600.0;
const LANES_Y: f64 = 62.0;
/// The height of one process in a lane, and the space between two lanes.
const ROW: f64 = 24.0;
const GAP: f64 = 6.0;
const TERMINAL_LINE: f64 = 17.0;
/// Longer lines wrap, as they would in a terminal.
const TERMINAL_COLUMNS: usize = 108;
/// These remain distinct with the common forms of colour blindness.
const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#007a5a", "#a8508a"];

const STYLE: &str = "text{font:13px Helvetica,Arial,sans-serif;fill:#24292f}\
    .title{font-size:16px;font-weight:bold}.node{font-weight:bold}\
    .note{font-size:12px;fill:#57606a}\
    .mono{font:12px 'DejaVu Sans Mono',Menlo,Consolas,monospace;fill:#d0d7de;white-space:pre}\
    .command{fill:#7ee787}";

/// Returns the SVG document.
pub(super) fn draw(recording: &Recording) -> String {
    let Recording { drained, moves, drain_s, .. } = recording;
    let title = format!("Draining {drained}: {} running processes move away", moves.len());
    let mut svg = Svg(String::new());
    svg.text(MARGIN, 26.0, "class='title'", &title);
    let lanes = Lanes::new(recording);
    lanes.draw(&mut svg);
    for (x, label) in
        [(BEGIN_X, "drain starts".to_owned()), (END_X, format!("done after {drain_s:.1} s"))]
    {
        let line = format!("M{x} {}V{}", LANES_Y - 6.0, lanes.bottom());
        svg.add(format!("<path d='{line}' stroke='#57606a' stroke-dasharray='3 3'/>"));
        svg.text(x, LANES_Y - 11.0, "class='note' text-anchor='middle'", &label);
    }
    for index in 0..moves.len() {
        lanes.draw_move(&mut svg, index);
    }
    let bottom = terminal(&mut svg, &recording.terminal, lanes.bottom() + 12.0);
    let source = "Recorded by `cargo testbed record` on three virtual machines.";
    svg.text(MARGIN, bottom + 20.0, "class='note'", source);
    let height = bottom + 32.0;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' xml:space='preserve' role='img' \
         width='{WIDTH}' height='{height}' viewBox='0 0 {WIDTH} {height}'>\n\
         <title>{}</title>\n<style>{STYLE}</style>\n\
         <rect width='{WIDTH}' height='{height}' rx='8' fill='#fff'/>\n{}</svg>\n",
        escape(&title),
        svg.0
    )
}

/// The vertical layout of the timeline. A lane has one row for each process that runs on its node.
struct Lanes<'a> {
    recording: &'a Recording,
    /// The top of each lane, followed by where another one would start.
    tops: Vec<f64>,
}

impl<'a> Lanes<'a> {
    fn new(recording: &'a Recording) -> Self {
        let mut tops = vec![LANES_Y];
        for node in &recording.nodes {
            let rows = Self::rows_above(recording, node, recording.moves.len()).max(1.0);
            tops.push(tops[tops.len() - 1] + (rows + 0.5) * ROW + GAP);
        }
        Self { recording, tops }
    }

    /// How many of the moves before `index` have a row in the node's lane.
    fn rows_above(recording: &Recording, node: &str, index: usize) -> f64 {
        let visits = |one: &&Move| node == recording.drained || node == one.to;
        recording.moves[..index].iter().filter(visits).count() as f64
    }

    fn bottom(&self) -> f64 {
        self.tops[self.tops.len() - 1] - GAP
    }

    /// The height of a process's line in the node's lane. Its label is just above.
    fn y(&self, node: &str, index: usize) -> f64 {
        let lane = self.recording.nodes.iter().position(|name| name == node).unwrap_or(0);
        self.tops[lane] + (Self::rows_above(self.recording, node, index) + 1.0) * ROW
    }

    fn draw(&self, svg: &mut Svg) {
        for (node, edges) in self.recording.nodes.iter().zip(self.tops.windows(2)) {
            let (top, height) = (edges[0], edges[1] - edges[0] - GAP);
            let is_drained = *node == self.recording.drained;
            svg.panel(top, height, if is_drained { "#fff4dd" } else { "#eef2f6" });
            let middle = top + height / 2.0 + 4.0;
            svg.text(MARGIN + 12.0, middle, "class='node'", node);
            if is_drained {
                svg.text(END_X + 24.0, middle, "class='note'", "empty, and can be powered off");
            }
        }
    }

    fn draw_move(&self, svg: &mut Svg, index: usize) {
        let Recording { drained, drain_s, moves, .. } = self.recording;
        let Move { label, to, at_s, frozen_ms } = &moves[index];
        let colour = COLOURS[index % COLOURS.len()];
        let x = (BEGIN_X + (at_s / drain_s).clamp(0.0, 1.0) * (END_X - BEGIN_X)).round();
        let (from_y, to_y, right) = (self.y(drained, index), self.y(to, index), WIDTH - 28.0);
        svg.add(format!(
            "<path d='M{LINES_X} {from_y}H{x}V{to_y}H{right}m-7 -4l7 4l-7 4' fill='none' \
             stroke='{colour}' stroke-width='2.5' stroke-linejoin='round'/>"
        ));
        svg.add(format!("<circle cx='{x}' cy='{from_y}' r='4' fill='{colour}'/>"));
        let style = format!("style='fill:{colour}'");
        svg.text(LINES_X, from_y - 6.0, &style, label);
        let arrived = format!("{label}, frozen {frozen_ms:.0} ms");
        svg.text(END_X + 12.0, to_y - 6.0, &style, &arrived);
    }
}

/// Draws the terminal window and returns its lower edge.
fn terminal(svg: &mut Svg, commands: &[(String, String)], top: f64) -> f64 {
    let mut lines = Vec::new();
    for (command, output) in commands {
        lines.push(("class='mono command'", command.clone()));
        for line in output.lines() {
            let characters: Vec<_> = line.chars().filter(|c| !c.is_control()).collect();
            let wrapped = characters.chunks(TERMINAL_COLUMNS);
            lines.extend(wrapped.map(|part| ("class='mono'", String::from_iter(part))));
        }
    }
    let height = (lines.len() + 1) as f64 * TERMINAL_LINE;
    svg.panel(top, height, "#161b22");
    for (row, (class, line)) in (1..).zip(&lines) {
        svg.text(MARGIN + 12.0, top + 4.0 + f64::from(row) * TERMINAL_LINE, class, line);
    }
    top + height
}

/// The elements of the document so far.
struct Svg(String);

impl Svg {
    fn add(&mut self, element: String) {
        self.0.extend([element.as_str(), "\n"]);
    }

    fn text(&mut self, x: f64, y: f64, attributes: &str, text: &str) {
        self.add(format!("<text x='{x}' y='{y}' {attributes}>{}</text>", escape(text)));
    }

    fn panel(&mut self, y: f64, height: f64, fill: &str) {
        let size = format!("width='{}' height='{height}'", WIDTH - 2.0 * MARGIN);
        self.add(format!("<rect x='{MARGIN}' y='{y}' {size} rx='6' fill='{fill}'/>"));
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_changes_lanes_at_the_time_of_its_move_and_output_is_escaped() {
        let moved = |to: &str, at_s| Move {
            label: "1.2 sh".to_owned(),
            to: to.to_owned(),
            at_s,
            frozen_ms: 12.3,
        };
        let recording = Recording {
            nodes: ["a", "b", "c"].map(str::to_owned).to_vec(),
            drained: "b".to_owned(),
            drain_s: 4.0,
            moves: vec![moved("c", 1.0), moved("a", 2.0)],
            terminal: vec![("b# ps".to_owned(), "sh -c 'a <b && c'".to_owned())],
        };
        let (lanes, svg) = (Lanes::new(&recording), draw(&recording));
        let rows = [lanes.y("a", 1), lanes.y("b", 0), lanes.y("b", 1), lanes.y("c", 0)];
        assert!(rows.is_sorted_by(|a, b| a < b) && rows[3] < lanes.bottom(), "{rows:?}");
        let middle = (BEGIN_X + END_X) / 2.0;
        assert!(svg.contains(&format!(" {}H{middle}V{}H", rows[2], rows[0])), "{svg}");
        assert!(svg.contains("frozen 12 ms") && svg.contains("a &lt;b &amp;&amp; c"), "{svg}");
    }
}
