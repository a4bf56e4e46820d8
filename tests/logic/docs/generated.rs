//! Checks or rewrites the parts of pages that are generated from the code.

use std::{env, fs, sync::Mutex};

use crate::docs::{read, root};

/// The maximum width of generated prose.
const COLUMNS: usize = 120;

/// Serializes writes, because tests run in parallel and two of them may update the same page.
static WRITING: Mutex<()> = Mutex::new(());

/// Checks that the text between `<!-- made: NAME -->` and `<!-- end -->` equals `text`. With
/// `QUORATE_DOCS=write`, replaces it instead.
pub fn part(page: &str, name: &str, text: &str) {
    between(page, &format!("<!-- made: {name} -->\n"), "<!-- end -->", &format!("{}\n", text.trim_end()));
}

/// Checks or replaces the first line below a heading.
pub fn first_line(page: &str, heading: &str, line: &str) {
    between(page, &format!("\n{heading}\n\n"), "\n", line);
}

/// Formats a paragraph or a list item in lines of at most [`COLUMNS`]. The first line starts with `prefix`, and
/// the others are indented as far. Inline code is never split.
pub fn wrap(prefix: &str, text: &str) -> String {
    let mut pieces: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match pieces.last_mut() {
            Some(open_code) if open_code.matches('`').count() % 2 == 1 => *open_code += &format!(" {word}"),
            _ => pieces.push(word.to_owned()),
        }
    }
    let mut lines: Vec<String> = Vec::new();
    for piece in pieces {
        match lines.last_mut() {
            Some(line) if prefix.len() + line.len() + piece.len() < COLUMNS => *line += &format!(" {piece}"),
            _ => lines.push(piece),
        }
    }
    format!("{prefix}{}\n", lines.join(&format!("\n{}", " ".repeat(prefix.len()))))
}

fn between(page: &str, begin: &str, end: &str, new: &str) {
    // A test that failed while it held the lock has written nothing.
    let _guard = WRITING.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let whole = read(page);
    let (before, rest) =
        whole.split_once(begin).unwrap_or_else(|| panic!("{page} has no `{}`", begin.trim()));
    let (old, after) =
        rest.split_once(end).unwrap_or_else(|| panic!("{page}: `{}` has no end", begin.trim()));
    if old == new {
        return;
    }
    if env::var("QUORATE_DOCS").is_ok_and(|what| what == "write") {
        fs::write(root().join(page), format!("{before}{begin}{new}{end}{after}")).unwrap();
        return;
    }
    let differs = |a: &str, b: &str, sign: &str| {
        let lines = a.lines().filter(|line| !b.lines().any(|other| other == *line));
        lines.map(|line| format!("{sign} {line}\n")).collect::<String>()
    };
    panic!(
        "{page}: the generated text after `{}` is out of date.\n{}{}\
         To regenerate it, run: QUORATE_DOCS=write cargo test --test logic docs",
        begin.trim(),
        differs(old, new, "-"),
        differs(new, old, "+")
    );
}
