//! `quorate manpages`: writes the help of every command as a man page.

use std::{fs, io, path::Path};

use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

use crate::{Printer, args, error::CliError};

/// Writes the pages into `dir`.
pub fn run(out: &Printer, dir: &Path) -> Result<(), CliError> {
    let mut root = args::parser().disable_help_subcommand(true);
    root.build();
    let mut files = Vec::new();
    fs::create_dir_all(dir)
        .and_then(|()| write_pages(&root, dir, &mut files))
        .map_err(|error| CliError::local(format!("cannot write into {}: {error}", dir.display())))?;
    out.print(
        || serde_json::json!({"dir": dir.display().to_string(), "files": files}),
        |_| format!("wrote {} man pages into {}\n", files.len(), dir.display()),
    )
}

/// Writes the page of `command` and of each subcommand below it, and appends their names to `files`.
fn write_pages(command: &clap::Command, dir: &Path, files: &mut Vec<String>) -> io::Result<()> {
    // clap_mangen would put the text after the options under the heading EXTRA, and refill its columns.
    let man = Man::new(command.clone().after_help(None::<&str>))
        .date(" ")
        .source(concat!("Quorate ", env!("CARGO_PKG_VERSION")))
        .manual("Quorate Manual");
    let mut page = Vec::new();
    man.render(&mut page)?;
    footer(&command.get_after_help().map(ToString::to_string).unwrap_or_default()).to_writer(&mut page)?;
    let name = man.get_filename();
    fs::write(dir.join(&name), page)?;
    files.push(name);
    command.get_subcommands().try_for_each(|subcommand| write_pages(subcommand, dir, files))
}

/// Formats the text that follows the options in `--help`. A paragraph with indented lines keeps its layout,
/// and its first line becomes a section heading if it ends with a colon and is at most two words long.
fn footer(text: &str) -> Roff {
    let mut roff = Roff::new();
    for (index, paragraph) in text.split("\n\n").enumerate() {
        let (first, rest) = paragraph.split_once('\n').unwrap_or((paragraph, ""));
        let heading = first.strip_suffix(':').filter(|heading| heading.split(' ').count() <= 2);
        match heading {
            Some(heading) => roff.control("SH", [heading.to_uppercase().as_str()]),
            None if index == 0 => roff.control("SH", ["NOTES"]),
            None => roff.control("PP", []),
        };
        let body = if heading.is_some() { rest } else { paragraph };
        let keeps_layout = body.lines().any(|line| line.starts_with(' '));
        if keeps_layout {
            roff.control("nf", []);
        }
        for line in body.lines() {
            roff.text([roman(line)]);
        }
        if keeps_layout {
            roff.control("fi", []);
        }
    }
    roff
}
