//! Formats a runbook, which is written in Markdown, for a terminal.

use std::mem;

use pulldown_cmark::{Event, Parser, Tag, TagEnd};

use super::{layout::push_words, style::Style};

/// The width of a runbook, unless the terminal is narrower.
const COLUMNS: usize = 80;
/// The start of a list item.
const BULLET: &str = "  - ";
/// Stands for a space at which no line is broken.
const NO_BREAK: &str = "\u{a0}";

/// Returns the runbook of `code` as wrapped text. Commands are quoted, and stay on one line if they fit.
pub fn text(code: &str, markdown: &str, columns: Option<usize>, paint: Style) -> String {
    let max_width = columns.map_or(COLUMNS, |columns| columns.min(COLUMNS));
    let (mut text, mut paragraph) = (format!("{}\n", paint.bold(code)), String::new());
    let mut is_in_item = false;
    for event in Parser::new(markdown) {
        match event {
            Event::Text(words) | Event::InlineHtml(words) => paragraph += &words,
            Event::SoftBreak | Event::HardBreak => paragraph.push(' '),
            Event::Code(name) if !name.contains(' ') => paragraph += &paint.bold(&name),
            Event::Code(command) => {
                // The quotes and a punctuation mark need room too.
                let space = if BULLET.len() + command.len() + 3 <= max_width { NO_BREAK } else { " " };
                paragraph += &format!("\"{}\"", paint.bold(&command.replace(' ', space)));
            }
            Event::Start(Tag::Item) => is_in_item = true,
            Event::End(TagEnd::Paragraph | TagEnd::Item) if !paragraph.is_empty() => {
                let start = if mem::take(&mut is_in_item) { BULLET } else { "" };
                text += &format!("\n{start}");
                push_words(
                    mem::take(&mut paragraph).split(' '),
                    (start.len(), start.len(), max_width),
                    &mut text,
                );
            }
            _ => {}
        }
    }
    text.replace(NO_BREAK, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::guide;

    #[test]
    fn markup_is_removed_and_a_command_is_not_broken() {
        let markdown = "*Critical:* It is\ndead.\n\n- Set `read_only`, then run `quorate ack --all`.\n";
        let expected =
            "X\n\nCritical: It is dead.\n\n  - Set read_only, then run\n    \"quorate ack --all\".\n";
        assert_eq!(text("X", markdown, Some(40), Style(false)), expected);
    }

    #[test]
    fn every_runbook_fits_and_keeps_its_letters() {
        let problems = guide::PROBLEMS.lines().filter_map(|line| line.strip_prefix("### "));
        let refusals = guide::REFUSALS.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next());
        let letters = |text: &str| text.chars().filter(char::is_ascii_alphabetic).collect::<String>();
        for (code, markdown) in problems.chain(refusals).map(|code| guide::lookup(code).unwrap()) {
            let shown = text(code, markdown, None, Style(false));
            assert!(
                shown.lines().all(|line| line.chars().count() <= COLUMNS) && !shown.contains('`'),
                "{shown}"
            );
            assert_eq!(letters(&shown), letters(code) + &letters(markdown));
        }
    }
}
