//! Draws one run as an SVG timeline, with a lane for the harness, the log, each node and each server.

use super::{
    event_lines::{at, each, parse_verdict, steps, text},
    html::{escape, ms},
};
use serde_json::Value;
use std::fmt::Write as _;

const WIDTH: f64 = 1180.0;
const LEFT: f64 = 110.0;
const LANE: f64 = 46.0;
/// Rows in the log's lane, so that labels do not overlap.
const ROWS: usize = 4;
const ROW: f64 = 14.0;
const TOP: f64 = 26.0;

/// A time range within a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Window {
    /// Milliseconds from the fault.
    pub from: f64,
    /// End, in milliseconds from the fault.
    pub to: f64,
}

impl Window {
    /// Returns the range from one second before the fault to the end of the run.
    pub fn whole(trace: &Value) -> Window {
        let ends =
            ["events", "changes", "rig"].into_iter().flat_map(|key| each(trace, key)).map(|v| at(v, "at"));
        let acks = each(trace, "acks").map(|span| at(span, "to"));
        let to = ends.chain(acks).fold(1_000.0, f64::max);
        Window { from: -1_000.0, to: to + 200.0 }
    }

    /// Returns the range from the fault until writes have resumed and the last recovery has ended, if that is
    /// much shorter than the run.
    pub fn close_up(trace: &Value) -> Option<Window> {
        let ended = each(trace, "events").filter(|e| e["kind"] == "recovery_ended").map(|e| at(e, "at"));
        let to = ended.chain(trace["record"]["first_write_ms"].as_f64()).fold(0.0, f64::max) * 1.1 + 50.0;
        let whole = Window::whole(trace);
        (to > 50.0 && to < 0.7 * whole.to).then_some(Window { from: -0.08 * to, to })
    }

    fn x(&self, at: f64) -> f64 {
        LEFT + (WIDTH - LEFT) * (at - self.from) / (self.to - self.from)
    }

    fn contains(&self, at: f64) -> bool {
        (self.from..=self.to).contains(&at)
    }
}

/// Draws the timeline.
pub fn svg(trace: &Value, window: Window) -> String {
    let nodes: Vec<u64> = each(trace, "nodes").filter_map(|node| node["id"].as_u64()).collect();
    let servers: Vec<String> =
        each(trace, "servers").map(|s| s.as_str().unwrap_or_default().to_owned()).collect();
    let log = TOP + LANE;
    let first_node = log + ROWS as f64 * ROW + 12.0;
    let first_server = first_node + nodes.len() as f64 * LANE;
    let height = first_server + servers.len() as f64 * LANE + 6.0;
    let mut out = format!(
        "<svg viewBox=\"0 0 {WIDTH} {height}\" width=\"100%\" xmlns=\"http://www.w3.org/2000/svg\" font-family=\"sans-serif\" font-size=\"10\">\n"
    );
    scale(&mut out, window, height);
    lane(&mut out, "harness", TOP);
    harness_actions(&mut out, trace, window, TOP);
    lane(&mut out, "log", log);
    events(&mut out, trace, window, log);
    for (number, node) in nodes.iter().enumerate() {
        let y = first_node + number as f64 * LANE;
        lane(&mut out, &format!("node {node}"), y);
        verdicts_and_steps(&mut out, trace, window, *node, y);
    }
    for (number, address) in servers.iter().enumerate() {
        let y = first_server + number as f64 * LANE;
        lane(&mut out, &format!("server {} {address}", number + 1), y);
        server(&mut out, trace, window, number as u64 + 1, y);
    }
    out + "</svg>\n"
}

fn scale(out: &mut String, window: Window, height: f64) {
    let step = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0]
        .into_iter()
        .chain([1e3, 2e3, 5e3, 1e4, 2e4, 5e4, 1e5])
        .find(|step| (window.to - window.from) / step <= 12.0)
        .unwrap_or(1e6);
    let mut at = (window.from / step).ceil() * step;
    while at <= window.to {
        let x = window.x(at);
        let colour = if at == 0.0 { "#c00" } else { "#ddd" };
        let _ = writeln!(
            out,
            "<line x1=\"{x:.1}\" y1=\"14\" x2=\"{x:.1}\" y2=\"{height}\" stroke=\"{colour}\"/>"
        );
        let _ = writeln!(
            out,
            "<text x=\"{x:.1}\" y=\"10\" text-anchor=\"middle\" fill=\"#666\">{}</text>",
            ms(at)
        );
        at += step;
    }
}

fn lane(out: &mut String, name: &str, y: f64) {
    let (name, address) =
        name.split_once(' ').map_or((name.to_owned(), String::new()), |(a, b)| match b.split_once(' ') {
            Some((number, address)) => (format!("{a} {number}"), address.to_owned()),
            None => (format!("{a} {b}"), String::new()),
        });
    let _ =
        writeln!(out, "<text x=\"2\" y=\"{:.1}\" font-weight=\"bold\">{}</text>", y + 13.0, escape(&name));
    let _ = writeln!(
        out,
        "<text x=\"2\" y=\"{:.1}\" fill=\"#666\" font-size=\"8\">{}</text>",
        y + 24.0,
        escape(&address)
    );
    let _ = writeln!(out, "<line x1=\"0\" y1=\"{y:.1}\" x2=\"{WIDTH}\" y2=\"{y:.1}\" stroke=\"#eee\"/>");
}

/// The rows of a lane. A label goes into the first row with room, or is left out.
struct Rows {
    /// The x position from which each row is free.
    free: Vec<f64>,
}

impl Rows {
    fn new(count: usize) -> Rows {
        Rows { free: vec![f64::MIN; count] }
    }

    /// Returns the row for an item at `x`, and whether its label fits there.
    fn place(&mut self, x: f64, width: f64) -> (usize, bool) {
        let room = self.free.iter().position(|free| *free <= x);
        let row = room.unwrap_or(self.free.len() - 1);
        if room.is_some() {
            self.free[row] = x + width;
        }
        (row, room.is_some())
    }
}

/// Estimates the drawn width of a label.
fn width(word: &str) -> f64 {
    word.chars().count() as f64 * 5.8 + 8.0
}

/// Draws a tick, its label if that fits, and a tooltip.
fn tick(out: &mut String, rows: &mut Rows, (x, top): (f64, f64), colour: &str, label: &str, tooltip: &str) {
    let (row, fits) = rows.place(x, width(label));
    let (y, label) = (top + row as f64 * ROW, if fits { label } else { "" });
    let _ = writeln!(
        out,
        "<g><title>{}</title><line x1=\"{x:.1}\" y1=\"{:.1}\" x2=\"{x:.1}\" y2=\"{:.1}\" stroke=\"{colour}\" stroke-width=\"2\"/>\
         <text x=\"{:.1}\" y=\"{:.1}\" fill=\"{colour}\">{}</text></g>",
        escape(tooltip),
        y + 2.0,
        y + 14.0,
        x + 3.0,
        y + 11.0,
        escape(label)
    );
}

fn harness_actions(out: &mut String, trace: &Value, window: Window, y: f64) {
    let mut rows = Rows::new(3);
    for action in each(trace, "rig").filter(|action| window.contains(at(action, "at"))) {
        let label = text(action, "text");
        let tooltip = format!("{} {label}", ms(at(action, "at")));
        tick(out, &mut rows, (window.x(at(action, "at")), y), "#c00", &label, &tooltip);
    }
}

fn events(out: &mut String, trace: &Value, window: Window, y: f64) {
    let mut rows = Rows::new(ROWS);
    for event in each(trace, "events").filter(|e| e["kind"] != "verdict" && window.contains(at(e, "at"))) {
        let (at, kind) = (at(event, "at"), text(event, "kind"));
        let tooltip = format!("{} log {} {kind}: {}", ms(at), event["index"], text(event, "text"));
        tick(out, &mut rows, (window.x(at), y), "#046", &kind, &tooltip);
    }
}

fn verdicts_and_steps(out: &mut String, trace: &Value, window: Window, node: u64, y: f64) {
    let mut rows = Rows::new(1);
    for event in each(trace, "events").filter(|e| e["kind"] == "verdict" && window.contains(at(e, "at"))) {
        let message = text(event, "text");
        if let Some((_, verdict)) = parse_verdict(&message).filter(|(reporter, _)| *reporter == node) {
            let label = verdict.split(':').next().unwrap_or(verdict);
            let tooltip = format!("{}: {verdict}", ms(at(event, "at")));
            tick(out, &mut rows, (window.x(at(event, "at")), y), "#850", label, &tooltip);
        }
    }
    let mut rows = Rows::new(3);
    for step in steps(trace).iter().filter(|step| step.node == node && window.contains(step.from)) {
        let (x, to) = (window.x(step.from), window.x(step.to.min(window.to)));
        let (row, fits) = rows.place(x, width(&step.name).max(to - x));
        let (top, label) = (y + 17.0 + row as f64 * 9.0, if fits { step.name.as_str() } else { "" });
        let colour = if step.outcome.starts_with("done") { "#8c8" } else { "#ec8" };
        let tooltip =
            format!("{} on {}, {}: {}", step.name, step.server, ms(step.to - step.from), step.outcome);
        let _ = writeln!(
            out,
            "<g><title>{}</title><rect x=\"{x:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"8\" fill=\"{colour}\"/>\
             <text x=\"{:.1}\" y=\"{:.1}\" font-size=\"8\">{}</text></g>",
            escape(&tooltip),
            (to - x).max(2.0),
            x + 2.0,
            top + 7.0,
            escape(label)
        );
    }
}

/// Draws a server's state as a band, with its acknowledged writes above and the statements it received below.
fn server(out: &mut String, trace: &Value, window: Window, number: u64, y: f64) {
    let states: Vec<(f64, String)> = each(trace, "changes")
        .filter(|change| change["server"].as_u64() == Some(number))
        .map(|change| (at(change, "at"), text(change, "seen")))
        .collect();
    for (index, (from, state)) in states.iter().enumerate() {
        let to = states.get(index + 1).map_or(window.to, |(next, _)| *next).min(window.to);
        let from = from.max(window.from);
        if to <= from {
            continue;
        }
        let colour = match state.as_str() {
            "writable" => "#9d9",
            "read-only" => "#ddd",
            _ => "#444",
        };
        let (x, width) = (window.x(from), window.x(to) - window.x(from));
        let _ = writeln!(
            out,
            "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"{width:.1}\" height=\"9\" fill=\"{colour}\"><title>{}</title></rect>",
            y + 18.0,
            escape(&format!("{state} from {} to {}", ms(from), ms(to)))
        );
    }
    for span in each(trace, "acks").filter(|span| span["server"].as_u64() == Some(number)) {
        let (from, to) = (at(span, "from").max(window.from), at(span, "to").min(window.to));
        if to < from {
            continue;
        }
        let count = span["count"].as_f64().unwrap_or(0.0);
        let (x, tall) = (window.x(from), (count * 0.8).clamp(2.0, 15.0));
        let width = (window.x(to) - x).max(1.0);
        let _ = writeln!(
            out,
            "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"{width:.1}\" height=\"{tall:.1}\" fill=\"#36c\"><title>{count} acknowledged writes</title></rect>",
            y + 17.0 - tall
        );
    }
    let sent = each(trace, "statements")
        .filter(|s| s["server"].as_u64() == Some(number) && window.contains(at(s, "from")));
    for statement in sent {
        let x = window.x(at(statement, "from"));
        let tooltip = format!(
            "{} from node {}: {}",
            ms(at(statement, "from")),
            statement["node"],
            text(statement, "sql")
        );
        let _ = writeln!(
            out,
            "<g><title>{}</title><path d=\"M{x:.1} {:.1} l4 9 l-8 0 z\" fill=\"#a0a\"/></g>",
            escape(&tooltip),
            y + 29.0
        );
    }
}

#[cfg(test)]
mod tests {
    use super::{super::event_lines::tests::sample_trace, *};

    #[test]
    fn every_node_server_and_event_is_drawn() {
        let drawn = svg(&sample_trace(), Window::whole(&sample_trace()));
        for word in [
            "node 1",
            "node 2",
            "server 1",
            "server 2",
            "the fault",
            "recovery_started",
            "DeadPrimary",
            "fence",
            "drain",
        ] {
            assert!(drawn.contains(word), "{word}");
        }
        assert_eq!(drawn.matches("STOP REPLICA").count(), 1);
        assert_eq!(drawn.matches("acknowledged writes").count(), 3);
    }

    #[test]
    fn labels_do_not_overlap() {
        let mut rows = Rows::new(2);
        assert_eq!(
            (rows.place(0.0, 50.0), rows.place(10.0, 50.0), rows.place(20.0, 9.0)),
            ((0, true), (1, true), (1, false))
        );
        assert_eq!(rows.place(50.0, 10.0), (0, true));
    }

    #[test]
    fn the_close_window_ends_after_the_recovery() {
        let mut trace = sample_trace();
        assert_eq!(Window::close_up(&trace), None);
        trace["record"]["first_write_ms"] = 95.0.into();
        let close = Window::close_up(&trace).unwrap();
        assert!(close.from < 0.0 && close.to > 95.0 && close.to < Window::whole(&trace).to);
        assert!(!svg(&trace, Window { from: 0.0, to: 4.0 }).contains("DeadPrimary"));
    }
}
