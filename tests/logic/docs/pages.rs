//! Checks that the commands on every page parse, and that links and citations resolve.

use std::{collections::BTreeSet, path::Path};

use clap::{CommandFactory, Parser};
use quorate_cli::Cli;
use quorate_core::analysis::checks::{setups::LimitedSetup, versions::untested};
use quorate_model::server::{Flavor, Version};

use crate::docs::{files, read, root};

fn pages() -> Vec<String> {
    let mut pages = files("docs", ".md");
    pages.extend(["README.md", "CHANGELOG.md", "examples/README.md"].map(str::to_owned));
    pages
}

/// Returns the `quorate` commands in code blocks (with continuation lines joined) and in inline code.
fn commands(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", " ");
    let lines = text
        .lines()
        .map(|line| line.trim().trim_start_matches("$ "))
        .filter(|line| line.starts_with("quorate "));
    let inline = text.split('`').skip(1).step_by(2);
    let inline = inline.filter(|code| code.starts_with("quorate ") && !code.contains('\n'));
    let without_remark = |line: &str| line.split(" #").next().unwrap_or_default().trim().to_owned();
    lines.chain(inline).map(without_remark).collect()
}

/// Splits a command into arguments as a shell would. Only single quotes are supported.
fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (n, part) in command.split('\'').enumerate() {
        match n % 2 {
            1 => words.push(part.to_owned()),
            _ => words.extend(part.split_whitespace().map(str::to_owned)),
        }
    }
    words
}

/// A bare subcommand such as `quorate ack` only names the command. Anything longer must parse.
#[test]
fn every_documented_command_parses() {
    let (cli, mut tried, mut invalid) = (Cli::command(), 0, Vec::new());
    for page in pages().into_iter().chain(files("src/model/guide", ".md")) {
        for command in commands(&read(&page)) {
            let words = words(&command);
            let subcommand = cli.find_subcommand(&words[1]);
            let only_named = match &words[2..] {
                [] => subcommand.is_some(),
                [below] => subcommand.is_some_and(|v| v.find_subcommand(below).is_some()),
                _ => false,
            };
            if let Err(error) = Cli::try_parse_from(&words)
                && !only_named
                // The program handles this before it parses its arguments.
                && command != "quorate help --all"
                && error.exit_code() != 0
            {
                invalid.push(format!("{page}: `{command}`: {error}"));
            }
            tried += 1;
        }
    }
    assert!(invalid.is_empty(), "{}", invalid.join("\n"));
    assert!(tried > 60, "only {tried} commands were found");
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect::<String>().replace(' ', "-")
}

#[test]
fn every_link_resolves() {
    for page in pages() {
        let text = read(&page);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.starts_with("http") {
                continue;
            }
            let (file, part) = link.split_once('#').unwrap_or((link, ""));
            let folder = root().join(&page).parent().unwrap().to_owned();
            let path = if file.is_empty() { root().join(&page) } else { folder.join(file) };
            assert!(path.exists(), "{page}: {link}: no such file");
            if !part.is_empty() {
                let headings = read(&path);
                let found = headings.lines().filter(|l| l.starts_with('#')).any(|l| anchor(l) == part);
                assert!(found, "{page}: {link}: no such heading");
            }
        }
    }
}

/// Pages that comments, messages and samples cite must exist.
#[test]
fn every_page_that_is_cited_exists() {
    let endings = [".rs", ".proto", ".toml", ".md", ".service", ".sh", ".list"];
    let folders = ["src", "tests", "chaos", "proto", "deploy", "scripts", "docs", "examples"];
    let mut missing = BTreeSet::new();
    for file in folders.iter().flat_map(|folder| endings.iter().flat_map(|ending| files(folder, ending))) {
        let text = read(&file);
        for rest in text.split("docs/").skip(1) {
            let is_path = |c: char| c.is_alphanumeric() || "/._-".contains(c);
            let name: String = rest.chars().take_while(|c| is_path(*c)).collect();
            let name = name.trim_end_matches(['.', '/']);
            // Decision records are cited by their number.
            let decision = name.strip_prefix("adr/").is_some_and(|number| number.len() == 4);
            let exists = match decision {
                true => {
                    files("docs/adr", ".md").iter().any(|page| page.contains(&format!("/{}-", &name[4..])))
                }
                false => Path::new(&root()).join("docs").join(name).exists(),
            };
            if !exists && !file.starts_with("tests/logic/docs/") {
                missing.insert(format!("{file}: docs/{name}"));
            }
        }
    }
    assert!(missing.is_empty(), "these cited pages do not exist:\n{missing:#?}");
}

#[test]
fn check_warns_about_exactly_the_versions_after_the_tested_ones() {
    let page = read("docs/reference/tested.md");
    let header = page.lines().find(|line| line.starts_with("| Test | MySQL")).expect("the table of versions");
    for (flavor, name) in [(Flavor::MySql, "MySQL "), (Flavor::MariaDb, "MariaDB ")] {
        let tested = header.split('|').filter_map(|cell| cell.trim().strip_prefix(name));
        let (major, minor, _) = tested.map(|text| text.parse::<Version>().unwrap().number).max().unwrap();
        let warns = |text: String| untested(flavor, &text.parse().unwrap()).is_some();
        assert!(!warns(format!("{major}.{minor}.99")), "{flavor}");
        assert!(warns(format!("{major}.{}.0", minor + 1)) && warns(format!("{}.0.1", major + 1)), "{flavor}");
    }
}

#[test]
fn every_setup_that_check_names_has_a_section() {
    let page = read("docs/reference/setups.md");
    for setup in LimitedSetup::ALL {
        assert!(page.contains(&format!("\n## {}\n", setup.heading())), "{setup:?}");
    }
}

#[test]
fn the_api_page_lists_every_service() {
    let page = read("docs/reference/api.md");
    for text in files("proto", ".proto").iter().filter(|file| file.contains("quorate/v1")).map(read) {
        for name in text.lines().filter_map(|line| line.strip_prefix("service ")?.strip_suffix(" {")) {
            assert!(page.contains(&format!("| [`{name}`](")), "{name}");
        }
    }
}

#[test]
fn the_manual_and_each_release_in_the_changelog_stay_short() {
    let count = |text: &str| text.split_whitespace().count();
    let manual =
        ["docs/learn", "docs/deploy", "docs/operate"].into_iter().flat_map(|folder| files(folder, ".md"));
    let words: usize = manual.map(|page| count(&read(&page))).sum();
    assert!(words <= 18_000, "the manual has {words} words; move details to docs/reference");
    for release in read("CHANGELOG.md").split("\n## ") {
        assert!(count(release) <= 600, "{} has {} words", release.lines().next().unwrap(), count(release));
    }
}
