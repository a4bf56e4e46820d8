//! Checks or rewrites the parts of pages that are generated from the code.

use std::{env, fs, sync::Mutex};

use crate::{read, root};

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
         To regenerate it, run: QUORATE_DOCS=write cargo test --test docs",
        begin.trim(),
        differs(old, new, "-"),
        differs(new, old, "+")
    );
}
