//! The report page: a table of all runs, then each run's timeline and its events in order.

use super::{
    class,
    event_lines::{self, Line, each, text},
    html::{escape, ms},
    name,
    timeline::{Window, svg},
};
use serde_json::Value;
use std::fmt::Write as _;

/// The categories of lines, with their labels.
const CATEGORIES: [(&str, &str); 7] = [
    ("rig", "harness actions"),
    ("verdict", "node verdicts"),
    ("log", "log entries"),
    ("step", "steps"),
    ("sql", "statements"),
    ("server", "server states"),
    ("client", "acknowledged writes"),
];

const STYLE: &str = "
body { font: 14px/1.4 sans-serif; margin: 1.5em auto; max-width: 1240px; padding: 0 1em; color: #222; }
h1 { font-size: 1.4em; } h2 { font-size: 1.15em; border-top: 2px solid #ccc; padding-top: .8em; margin-top: 1.6em; }
table { border-collapse: collapse; font-size: 13px; } td, th { padding: 2px 8px; text-align: left; vertical-align: top; }
th { border-bottom: 1px solid #999; } .t { text-align: right; white-space: nowrap; font-variant-numeric: tabular-nums; }
.who { white-space: nowrap; } code { font-size: 12px; overflow-wrap: anywhere; } a { color: inherit; }
.passed { background: #e8f5e8; } .broken { background: #fbdcdc; } .rig { background: #fdf3d8; }
li.violation { color: #b00; font-weight: bold; } .note { color: #666; } summary { cursor: pointer; margin: .5em 0; }
tr.k-rig td { color: #c00; font-weight: bold; } tr.k-verdict { color: #850; } tr.k-log { color: #046; } tr.k-sql { color: #a0a; }
tr.k-server { color: #555; } tr.k-client { color: #36c; } label { margin-right: 1em; }
";

/// Renders the whole page.
pub fn page(title: &str, traces: &[Value]) -> String {
    let mut out = format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{0}</title><style>{STYLE}{1}</style></head><body>\n<h1>Chaos: {0}</h1>\n",
        escape(title),
        filter_rules()
    );
    out += "<p class=\"note\">Times are relative to the fault. A run passes if it has the outcome that \
         its scenario expects and no check finds a violation. The exit code of the command that ran \
         it is authoritative.</p>\n";
    out += "<p class=\"note\">In the timelines, a node's bars are the steps it executed (green: done, \
         orange: not done). A server's band is green while it is writable, grey while it is read-only \
         and black while it does not respond. Blue bars count its acknowledged writes, and triangles \
         are Quorate's statements that changed it. Hover over any item for details.</p>\n";
    out += &table(traces);
    for (number, trace) in traces.iter().enumerate() {
        out += &run(number, trace);
    }
    out + "</body></html>\n"
}

/// Returns CSS rules that hide a category when its checkbox is cleared, so that the page needs no script.
fn filter_rules() -> String {
    let rule = |(category, _): &(&str, &str)| {
        format!(".b-{category}:not(:checked) ~ table tr.k-{category} {{ display: none; }}\n")
    };
    CATEGORIES.iter().map(rule).collect()
}

fn table(traces: &[Value]) -> String {
    let mut out = "<table><tr><th>run</th><th>outcome</th><th>first write</th><th>acknowledged</th><th>lost</th><th>two primaries</th><th>violations</th></tr>\n".to_owned();
    for (number, trace) in traces.iter().enumerate() {
        let record = &trace["record"];
        let first = record["first_write_ms"].as_f64().map_or_else(|| "-".into(), ms);
        let _ = writeln!(
            out,
            "<tr class=\"{}\"><td><a href=\"#run-{number}\">{}</a></td><td>{}</td><td class=\"t\">{first}</td><td class=\"t\">{}</td><td class=\"t\">{}</td><td class=\"t\">{}</td><td class=\"t\">{}</td></tr>",
            class(record),
            escape(&name(record)),
            escape(&text(record, "outcome")),
            record["acked_writes"],
            record["lost_acked_writes"],
            ms(record["double_primary_ms"].as_f64().unwrap_or(0.0)),
            each(record, "violations").count(),
        );
    }
    out + "</table>\n"
}

fn run(number: usize, trace: &Value) -> String {
    let record = &trace["record"];
    let mut out =
        format!("<h2 id=\"run-{number}\" class=\"{}\">{}</h2>\n", class(record), escape(&name(record)));
    let _ = writeln!(
        out,
        "<p>{}. {}</p><p class=\"note\">{} nodes, seed {}, commit {}, {} profile.</p>",
        escape(&text(record, "outcome")),
        escape(&text(record, "reason")),
        record["nodes"],
        record["seed"],
        escape(&text(record, "commit")),
        escape(&text(record, "profile")),
    );
    out += "<ul>\n";
    for violation in each(record, "violations") {
        let _ =
            writeln!(out, "<li class=\"violation\">{}</li>", escape(violation.as_str().unwrap_or_default()));
    }
    for note in each(record, "notes") {
        let _ = writeln!(out, "<li>{}</li>", escape(note.as_str().unwrap_or_default()));
    }
    for unchecked in each(record, "unchecked") {
        let _ = writeln!(
            out,
            "<li class=\"note\">not checked: {}</li>",
            escape(unchecked.as_str().unwrap_or_default())
        );
    }
    out += "</ul>\n";
    if trace["servers"].is_null() {
        return out + "<p class=\"note\">The run's artefacts are gone, so only its record is shown.</p>\n";
    }
    if let Some(close) = Window::close_up(trace) {
        let _ = writeln!(out, "<p>From the fault to the end of the recovery:</p>{}", svg(trace, close));
    }
    let _ = writeln!(out, "<p>The whole run:</p>{}", svg(trace, Window::whole(trace)));
    out + &event_table(&event_lines::lines(trace), class(record) == "broken")
}

fn event_table(lines: &[Line], open: bool) -> String {
    let mut out =
        format!("<details{}><summary>All events in order</summary>\n", if open { " open" } else { "" });
    for (category, what) in CATEGORIES {
        let _ = writeln!(out, "<input type=\"checkbox\" checked class=\"b-{category}\"> {what} &nbsp;");
    }
    out += "<table><tr><th>since the fault</th><th>source</th><th>event</th></tr>\n";
    for Line { at, category, subject: who, text } in lines {
        let _ = writeln!(
            out,
            "<tr class=\"k-{category}\"><td class=\"t\">{}</td><td class=\"who\">{}</td><td>{}</td></tr>",
            ms(*at),
            escape(who),
            if *category == "sql" { format!("<code>{}</code>", escape(text)) } else { escape(text) }
        );
    }
    out + "</table></details>\n"
}

#[cfg(test)]
mod tests {
    use super::{super::event_lines::tests::sample_trace, *};
    use serde_json::json;

    #[test]
    fn the_page_is_self_contained_and_escapes_text() {
        let mut trace = sample_trace();
        trace["record"]["violations"] = json!(["lost <b>3</b>"]);
        let page = page("a & b", &[trace]);
        assert!(page.contains("lost &lt;b&gt;3&lt;/b&gt;") && page.contains("Chaos: a &amp; b"));
        for word in ["<script", "src=", "@import", "url("] {
            assert!(!page.contains(word), "{word}");
        }
        assert!(page.contains("class=\"broken\"") && page.contains("<details open>"));
        // Every category can be hidden by its checkbox.
        for (category, _) in CATEGORIES {
            assert!(
                page.contains(&format!("class=\"b-{category}\""))
                    && page.contains(&format!("tr.k-{category} {{ display: none; }}"))
            );
        }
    }

    #[test]
    fn a_record_without_artefacts_is_shown() {
        let alone = json!({"record": {"scenario": "flap", "flavor": "mysql", "run": 1, "outcome": "skipped", "reason": "no root"}});
        let page = page("x", &[alone]);
        assert!(page.contains("no root") && page.contains("artefacts are gone") && !page.contains("<svg"));
    }
}
