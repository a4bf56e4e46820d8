//! Lays out text output. Table columns are always padded. On a terminal the output is also made to fit: runs
//! of similar lines are collapsed into a count, a domain suffix that all host names share is removed, optional
//! columns are left out, and lines that are still too wide are wrapped. Output to a pipe or a file is never
//! shortened or wrapped.

use std::collections::BTreeSet;

use super::style::width;

/// Marks the header row of a table, whose columns are sized independently of the lines above.
pub const TABLE: char = '\u{1d}';
/// Separates two columns with a gap of two spaces.
pub const COLUMN: char = '\u{1f}';
/// Separates two columns with a gap of one space.
pub(crate) const NARROW_COLUMN: char = '\u{1e}';
/// Ends the heading of a column that is left out if its table does not fit.
const OPTIONAL: char = '\u{1c}';

/// All layout markers. They must be removed from any text that is put into a cell.
pub(crate) const MARKERS: [char; 3] = [TABLE, COLUMN, NARROW_COLUMN];

/// A run of similar lines is collapsed if it is longer than this.
const SIMILAR_LINES_MAX: usize = 8;
/// The number of lines that remain of a collapsed run.
const SIMILAR_LINES_SHOWN: usize = 3;
/// The extra indentation of a continuation line.
const INDENT: usize = 4;
/// The narrowest last column in which text is wrapped. With less room, it goes below its row.
const WRAPPED_COLUMN_MIN: usize = 30;
/// The width to which [`wrap`] wraps.
const MAIL_COLUMNS: usize = 80;

#[derive(Clone)]
struct Line {
    /// Each cell's text, and the width of the gap that follows its column.
    cells: Vec<(String, usize)>,
    is_header: bool,
    /// The line reports how many lines were collapsed. It does not affect column widths.
    is_summary: bool,
    /// The numbers of a header's optional columns.
    optional: Vec<usize>,
}

/// Returns the heading of a column that a narrow terminal does without.
pub(super) fn optional(heading: &str) -> String {
    format!("{heading}{OPTIONAL}")
}

/// Lays out `text` for a terminal of the given width, or for a pipe if `columns` is `None`.
pub fn render(text: &str, columns: Option<usize>) -> String {
    let lines: Vec<Line> = text.lines().map(parse_line).collect();
    let Some(max_width) = columns else { return lay_out(&lines, None) };
    let lines = collapse_similar(lines);
    let plain = lay_out(&lines, None);
    if plain.lines().all(|line| width(line) <= max_width) {
        return plain;
    }
    let suffix = common_suffix(text);
    let Some(suffix) = suffix else { return lay_out(&lines, Some(max_width)) };
    let cut = |line: Line| {
        let cells = line.cells.into_iter().map(|(cell, gap)| (strip_host_suffix(&cell, &suffix), gap));
        Line { cells: cells.collect(), ..line }
    };
    let lines: Vec<Line> = lines.into_iter().map(cut).collect();
    format!("{}(host names end in {suffix})\n", lay_out(&lines, Some(max_width)))
}

fn parse_line(line: &str) -> Line {
    let begins = line.starts_with(TABLE);
    let (mut cells, mut optional) = (vec![(String::new(), 0)], Vec::new());
    for c in line.trim_start_matches(TABLE).chars() {
        let column = cells.len() - 1;
        let last = cells.last_mut().expect("a line starts with one cell");
        match c {
            COLUMN | NARROW_COLUMN => {
                last.1 = if c == COLUMN { 2 } else { 1 };
                cells.push((String::new(), 0));
            }
            OPTIONAL if begins => optional.push(column),
            c => last.0.push(c),
        }
    }
    Line { cells, is_header: begins, is_summary: false, optional }
}

fn lay_out(lines: &[Line], max_width: Option<usize>) -> String {
    let mut text = String::new();
    let mut rest = lines;
    while let Some(first) = rest.first() {
        let in_table = |line: &Line| line.is_summary || line.cells.len() > 1;
        let length = match in_table(first) {
            true => 1 + rest[1..].iter().take_while(|line| in_table(line) && !line.is_header).count(),
            false => 1,
        };
        let (block, after) = rest.split_at(length);
        lay_out_block(block, max_width, &mut text);
        rest = after;
    }
    text
}

fn lay_out_block(block: &[Line], max_width: Option<usize>, text: &mut String) {
    let columns = block.iter().map(|line| line.cells.len()).max().unwrap_or(1);
    let widest = |column: usize| {
        let cells = block.iter().filter(|line| !line.is_summary).filter_map(|line| line.cells.get(column));
        cells.map(|(cell, _)| width(cell)).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(widest).collect();
    let row = |cells: &[(String, usize)]| {
        let mut line = String::new();
        for ((cell, gap), widest) in cells.iter().zip(&widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', widest - width(cell).min(*widest) + gap));
        }
        line.truncate(line.trim_end().len());
        line
    };
    let fits = |kept: usize| {
        let mut rows = block.iter().filter(|line| !line.is_summary);
        rows.all(|line| {
            max_width.is_none_or(|max| width(&row(&line.cells[..kept.min(line.cells.len())])) <= max)
        })
    };
    let header = block.first().filter(|line| line.is_header);
    if let Some(max_width) = max_width.filter(|_| columns > 1 && !fits(columns)) {
        let gap = |column: usize| block.iter().filter_map(|line| line.cells.get(column)).map(|it| it.1).max();
        let start: usize = (0..columns - 1).map(|column| widths[column] + gap(column).unwrap_or(0)).sum();
        let room = max_width.saturating_sub(start);
        let dispensable = header.and_then(|header| header.optional.last());
        if let Some(column) =
            dispensable.filter(|column| **column == columns - 1 || room < WRAPPED_COLUMN_MIN)
        {
            return lay_out_block(&without_column(block, *column), Some(max_width), text);
        }
        if header.map_or(room >= WRAPPED_COLUMN_MIN, |header| width(&row(&header.cells)) <= max_width) {
            for line in block {
                let whole = row(&line.cells);
                match line
                    .cells
                    .split_last()
                    .filter(|_| line.cells.len() == columns && width(&whole) > max_width)
                {
                    Some(((last, _), others)) => push_long_row(&row(others), last, (start, max_width), text),
                    None => push_wrapped(&whole, Some(max_width), text),
                }
            }
            return;
        }
    }
    // Columns that do not fit are printed below each row: the last one on a line of its own, and the others
    // labelled with their headings. Without headings, only the last column can move.
    let kept_min = if header.is_some() { 1 } else { (columns - 1).max(1) };
    let kept = (kept_min..=columns).rev().find(|kept| fits(*kept)).unwrap_or(kept_min);
    for line in block {
        let (main, moved) = line.cells.split_at(kept.min(line.cells.len()));
        push_wrapped(&row(main), max_width, text);
        let Some(((last, _), others)) = moved.split_last().filter(|_| !line.is_header) else { continue };
        let headings = header.iter().flat_map(|header| header.cells.iter().skip(kept));
        let label = |((heading, _), (cell, _)): (&(String, usize), &(String, usize))| {
            format!("{}: {cell}", heading.to_lowercase())
        };
        let labelled: Vec<String> = headings.zip(others).map(label).collect();
        // A last column that follows labelled ones needs its label too.
        let last_heading = header.and_then(|header| header.cells.get(line.cells.len() - 1));
        let last = match last_heading
            .filter(|(heading, _)| !(others.is_empty() || heading.is_empty() || last.is_empty()))
        {
            Some((heading, _)) => format!("{}: {last}", heading.to_lowercase()),
            None => last.clone(),
        };
        let indent = " ".repeat(indentation(&main[0].0) + INDENT);
        for below in [labelled.join(", "), last].iter().filter(|below| !below.is_empty()) {
            push_wrapped(&format!("{indent}{below}"), max_width, text);
        }
    }
}

fn without_column(block: &[Line], column: usize) -> Vec<Line> {
    let mut block = block.to_vec();
    for line in block.iter_mut().filter(|line| column < line.cells.len()) {
        line.cells.remove(column);
        line.optional.retain(|other| *other != column);
    }
    block
}

/// Appends a row whose last cell does not fit. The cell is wrapped in its column, which begins at `start`, or else goes
/// below the row.
fn push_long_row(others: &str, last: &str, (start, max_width): (usize, usize), text: &mut String) {
    let room = max_width.saturating_sub(start);
    text.push_str(others);
    if room >= WRAPPED_COLUMN_MIN && last.split(' ').all(|word| width(word) <= room) {
        text.push_str(&" ".repeat(start.saturating_sub(width(others))));
        push_words(last.split(' '), (start, start, max_width), text);
    } else {
        text.push('\n');
        push_wrapped(&format!("{}{last}", " ".repeat(indentation(others) + INDENT)), Some(max_width), text);
    }
}

fn indentation(text: &str) -> usize {
    text.len() - text.trim_start_matches(' ').len()
}

/// Wraps sentences for output that is often read in a mail or a log, where no terminal gives a width.
pub fn wrap(sentences: &str) -> String {
    let mut text = String::new();
    sentences.lines().for_each(|line| push_wrapped(line, Some(MAIL_COLUMNS), &mut text));
    text
}

/// Appends a line, wrapping it at spaces if it is too wide.
fn push_wrapped(line: &str, max_width: Option<usize>, text: &mut String) {
    let Some(max_width) = max_width.filter(|max_width| width(line) > *max_width) else {
        text.push_str(line);
        text.push('\n');
        return;
    };
    let indent = indentation(line);
    text.push_str(&line[..indent]);
    push_words(line[indent..].split(' '), (indent, indent + INDENT, max_width), text);
}

const UUID_WIDTH: usize = 36;

/// Continues a line of which `used` columns are taken, and indents each further line by `indent`.
pub(super) fn push_words<'a>(
    words: impl Iterator<Item = &'a str>,
    (mut used, indent, max_width): (usize, usize, usize),
    text: &mut String,
) {
    // A GTID set may break after a comma, as it does in MySQL's own output.
    let pieces = words.flat_map(|word| {
        let is_gtid_set = word.split(',').skip(1).all(|part| part.find(':') == Some(UUID_WIDTH));
        let pieces = word.split_inclusive(move |c| is_gtid_set && c == ',');
        pieces.chain(word.is_empty().then_some(word)).enumerate()
    });
    for (n, (piece, word)) in pieces.enumerate() {
        let word_width = width(word);
        if n > 0 && used + 1 + word_width > max_width && used > indent {
            text.push('\n');
            text.push_str(&" ".repeat(indent));
            used = indent;
        } else if n > 0 && piece == 0 {
            text.push(' ');
            used += 1;
        }
        text.push_str(word);
        used += word_width;
    }
    text.push('\n');
}

/// Collapses long runs of lines that differ only in server addresses and durations.
fn collapse_similar(lines: Vec<Line>) -> Vec<Line> {
    let mut folded: Vec<Line> = Vec::new();
    let mut lines = lines.into_iter().map(|line| (similarity_key(&line), line)).peekable();
    while let Some((pattern, first)) = lines.next() {
        let indent = indentation(&first.cells[0].0);
        let mut run = vec![first];
        while let Some((_, line)) = lines.next_if(|(other, line)| *other == pattern && !line.is_header) {
            run.push(line);
        }
        let more = run.len().saturating_sub(SIMILAR_LINES_SHOWN);
        let fold = run.len() > SIMILAR_LINES_MAX && !pattern.trim().is_empty();
        folded.extend(run.into_iter().take(if fold { SIMILAR_LINES_SHOWN } else { usize::MAX }));
        if fold {
            let note =
                format!("{}... and {more} similar lines (pipe to `cat` to see all)", " ".repeat(indent));
            folded.push(Line {
                cells: vec![(note, 0)],
                is_header: false,
                is_summary: true,
                optional: Vec::new(),
            });
        }
    }
    folded
}

/// Returns the line with its addresses and durations masked, so that similar lines compare equal.
fn similarity_key(line: &Line) -> String {
    let mut masked = String::new();
    for (cell, _) in &line.cells {
        let mut rest = cell.as_str();
        while let Some((before, _, after)) = next_address(rest) {
            masked.push_str(&rest[..before]);
            masked.push('@');
            rest = &rest[after..];
        }
        masked.push_str(rest);
        masked.push(COLUMN);
    }
    let words: Vec<&str> = masked.split(' ').collect();
    // Durations are written as `40 ms` or `3m 20s`.
    let is_duration = |index: usize, word: &str| {
        let next = words.get(index + 1).map(|word| word.trim_end_matches(COLUMN));
        let number = word.trim_end_matches(COLUMN).strip_suffix(['s', 'm', 'h', 'd']);
        let number = number.or(matches!(next, Some("ms" | "s" | "min" | "h")).then_some(word));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let mask = |(index, word): (usize, &&str)| {
        if is_duration(index, word) { "0".to_owned() } else { (*word).to_owned() }
    };
    words.iter().enumerate().map(mask).collect::<Vec<_>>().join(" ")
}

/// Finds the next `HOST:PORT` and returns its start offset, its host and its end offset.
fn next_address(text: &str) -> Option<(usize, &str, usize)> {
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let mut from = 0;
    while let Some(colon) = text[from..].find(':').map(|at| from + at) {
        let start = text[..colon]
            .rfind(|c| !is_host_char(c))
            .map_or(0, |at| at + text[at..].chars().next().map_or(1, char::len_utf8));
        let digits = text[colon + 1..].bytes().take_while(u8::is_ascii_digit).count();
        let end = colon + 1 + digits;
        let continues = text[end..].starts_with(|c: char| is_host_char(c) && c != '.');
        let host = &text[start..colon];
        // This rules out a time of day, such as 12:34.
        let is_host = host.contains(|c: char| c.is_ascii_alphabetic()) || host.matches('.').count() == 3;
        if is_host && (2..=5).contains(&digits) && !continues {
            return Some((start, host, end));
        }
        from = colon + 1;
    }
    None
}

/// Returns the domain suffix that all host names share, with its leading dot. Every host keeps at least one
/// label.
fn common_suffix(text: &str) -> Option<String> {
    let mut hosts = BTreeSet::new();
    let mut rest = text;
    while let Some((_, host, after)) = next_address(rest) {
        // An IP address has no domain.
        if host.contains('.') && host.contains(|c: char| c.is_ascii_alphabetic()) {
            hosts.insert(host);
        }
        rest = &rest[after..];
    }
    let first: Vec<&str> = hosts.first()?.split('.').rev().collect();
    let shared = hosts.iter().map(|host| {
        let labels: Vec<&str> = host.split('.').rev().collect();
        let same = labels.iter().zip(&first).take_while(|(one, other)| one == other).count();
        same.min(labels.len() - 1)
    });
    let shared = shared.min().filter(|shared| *shared > 0 && hosts.len() > 1)?;
    let labels: Vec<&str> = first[..shared].iter().rev().copied().collect();
    Some(format!(".{}", labels.join(".")))
}

fn strip_host_suffix(text: &str, suffix: &str) -> String {
    let mut cut = String::new();
    let mut rest = text;
    while let Some((start, host, end)) = next_address(rest) {
        cut.push_str(&rest[..start]);
        cut.push_str(host.strip_suffix(suffix).unwrap_or(host));
        cut.push_str(&rest[start + host.len()..end]);
        rest = &rest[end..];
    }
    cut + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[[&str; 3]]) -> String {
        let row = |cells: &[&str; 3]| format!("{}{COLUMN}{}{COLUMN}{}\n", cells[0], cells[1], cells[2]);
        format!("{TABLE}{}", rows.iter().map(row).collect::<String>())
    }

    #[test]
    fn a_gtid_set_breaks_after_a_comma_and_other_lists_do_not() {
        let source = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-4711";
        let line = format!("lacks {source},{source} now\n");
        assert_eq!(render(&line, Some(80)), format!("lacks {source},\n{:INDENT$}{source} now\n", ""));
        assert_eq!(render("a:7201,b:7201\n", Some(8)), "a:7201,b:7201\n");
    }

    #[test]
    fn columns_are_padded_and_each_table_has_its_own() {
        let text = table(&[["A", "B", "C"], ["long", "b", ""]]) + &table(&[["x", "y", "z"]]);
        assert_eq!(render(&text, None), "A     B  C\nlong  b\nx  y  z\n");
        assert_eq!(render(&text, Some(80)), render(&text, None));
    }

    #[test]
    fn a_shared_domain_is_removed_when_lines_are_too_wide() {
        let text = table(&[
            ["SERVER", "STATE", "WHAT"],
            ["db1.dc1.prod.example.com:3306", "ok", "it works"],
            [
                "db2.dc1.prod.example.com:3306",
                "dead",
                "replica db2.dc1.prod.example.com:3306 does not answer: silent for 4 s",
            ],
        ]);
        assert!(render(&text, None).contains("db2.dc1.prod.example.com:3306  dead"));
        let output = render(&text, Some(60));
        assert_eq!(
            output,
            "SERVER    STATE  WHAT\ndb1:3306  ok     it works\ndb2:3306  dead   replica db2:3306 does not answer: silent\n                 for 4 s\n\
             (host names end in .dc1.prod.example.com)\n"
        );
        assert!(output.lines().all(|line| width(line) <= 60));
    }

    #[test]
    fn columns_that_do_not_fit_are_labelled_below_each_row() {
        let text = table(&[["ID", "PRIMARY", "REASON"], ["7", "db1 -> db2", "crashed"]]);
        assert_eq!(render(&text, Some(20)), "ID  PRIMARY\n7   db1 -> db2\n    crashed\n");
        let text = table(&[["A VERY LONG ID", "PRIMARY", "REASON"], ["7", "db1 -> db2", "crashed"]]);
        assert_eq!(
            render(&text, Some(24)),
            "A VERY LONG ID\n7\n    primary: db1 -> db2\n    reason: crashed\n"
        );
    }

    #[test]
    fn a_narrow_terminal_drops_optional_columns_and_moves_only_long_cells() {
        let text = table(&[
            ["STEP", &optional("NODE"), "OUTCOME"],
            ["stop_receiver", "1", "done"],
            ["fence", "1", "unknown: connection refused"],
        ]);
        assert!(render(&text, None).starts_with("STEP           NODE  OUTCOME\n"));
        assert_eq!(render(&text, Some(48)), render(&text, None));
        let expected =
            "STEP           OUTCOME\nstop_receiver  done\nfence\n    unknown: connection refused\n";
        assert_eq!(render(&text, Some(40)), expected);
    }

    #[test]
    fn ip_addresses_and_times_have_no_domain() {
        assert_eq!(common_suffix("10.0.0.1:3306 10.1.0.1:3306 at 12:34:56.789"), None);
        assert_eq!(common_suffix("a.x.org:3306 and b.x.org:3306."), Some(".x.org".into()));
        assert_eq!(common_suffix("a.x.org:3306"), None);
        assert_eq!(common_suffix("x.org:3306 b.x.org:3306"), Some(".org".into()));
    }

    #[test]
    fn similar_lines_are_collapsed_only_on_a_terminal() {
        let lines: String = (1..=60).map(|n| format!("  db{n}:3306: last answer {n} s ago\n")).collect();
        let text = format!("head\n{lines}  db61:3306: refused\n");
        assert_eq!(render(&text, None), text);
        let output = render(&text, Some(80));
        assert_eq!(output.lines().count(), 6, "{output}");
        assert!(output.contains("  ... and 57 similar lines"), "{output}");
    }

    #[test]
    fn a_long_line_is_wrapped_and_indented() {
        let output = render("  one two three four five six\n", Some(16));
        assert_eq!(output, "  one two three\n      four five\n      six\n");
    }
}
