//! Checks the boundaries between modules: which module may import which (the table is in
//! docs/ARCHITECTURE.md), where external crates are used, and that the core stays pure. The sources are read
//! as text.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Returns each module with the modules or submodules that the table allows it to import.
fn allowed_imports() -> Vec<(String, Vec<String>)> {
    let page = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).expect("the page");
    let table = page.split("| crate | responsibility | depends on |\n").nth(1).expect("the table of parts");
    let rows = table.lines().skip(1).take_while(|line| line.starts_with('|'));
    let names = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    rows.map(|row| {
        let cells: Vec<&str> = row.trim_matches('|').split('|').collect();
        (names(cells[0]).remove(0), names(cells[2]))
    })
    .collect()
}

/// External crates, each with the only modules that may use it.
const CRATES: &[(&str, &[&str])] = &[
    ("sled", &["raft"]),
    ("openraft", &["raft"]),
    ("mysql_async", &["probe", "executor", "session"]),
    ("clap", &["cli", "main"]),
    ("toml", &["config", "cli"]),
];

/// Code that must not appear in `core` and `model`: I/O, clocks, randomness and async.
const NEVER_IN_CORE: &[&str] = &[
    "tokio",
    "tonic",
    "sled",
    "mysql_async",
    "openraft",
    "async fn",
    "async move",
    "std::fs",
    "std::net",
    "std::env",
    "std::thread",
    "Instant::now",
    "SystemTime",
    "rand::",
    "Uuid::new",
    "Uuid::now",
    "println!",
    "tracing::",
];

/// The folders of `daemon`, each of which may import only those before it.
const DAEMON_LAYERS: &[&str] = &["base", "observe", "act", "lead", "exchange", "actors", "serve", "process"];

/// The actors of `daemon`. The simulation runs these same files with its own ports.
const ACTORS: &[&str] = &[
    "actors",
    "base/context",
    "base/group",
    "observe/discovery",
    "observe/observer",
    "act/driver",
    "act/fencer",
    "lead",
    "exchange",
];

/// Files below the actors that the simulation does not run, because they use gRPC.
const DAEMON_ONLY: &[&str] = &["daemon/exchange/peer/service"];

/// Code that actors may reach only through `daemon::ports`, so that a simulation is deterministic: Raft,
/// sessions, connections, clocks, timers, untracked tasks, randomness and hash order.
const NEVER_IN_ACTORS: &[&str] = &[
    "Raft",
    "PeerClient",
    "quorate_proto",
    "tonic",
    "Executor",
    "quorate_probe::spawn",
    "probe::spawn",
    "read_once",
    "Session",
    "Account",
    "ports::host",
    "ports::log",
    "ports::peers",
    "ports::servers",
    "SystemTime",
    "clock_gettime",
    "tokio::spawn",
    "time::sleep",
    "time::timeout",
    "timeout(",
    "spawn(async",
    "std::thread",
    "Uuid",
    "rand",
    "HashMap",
    "HashSet",
    "futures::select",
];

/// A longer file has more than one job and should be split.
const MAX_LINES: usize = 600;

struct Source {
    path: PathBuf,
    part: String,
    /// The text without comments.
    code: String,
    text: String,
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let mut all = Vec::new();
    for path in entries.map(|entry| entry.expect("an entry").path()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if !matches!(name.as_str(), "target" | ".git") {
                all.extend(files(&path, ending));
            }
        } else if name.ends_with(ending) {
            all.push(path);
        }
    }
    all.sort();
    all
}

fn sources() -> Vec<Source> {
    let src = root().join("src");
    let sources: Vec<Source> = files(&src, ".rs")
        .into_iter()
        .map(|path| {
            let inside = path.strip_prefix(&src).expect("found there").to_string_lossy().replace(".rs", "");
            let part = inside.split('/').next().unwrap_or_default().to_owned();
            let text = fs::read_to_string(&path).expect("a source file");
            let code = without_comments(&text);
            Source { code, part, path, text }
        })
        .collect();
    assert!(sources.len() > 40, "the sources were not found");
    sources
}

fn without_comments(text: &str) -> String {
    text.lines()
        .map(|line| line.split_once("//").map_or(line, |(code, _)| code))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Returns the first two segments of every path that starts at the crate, in `use` trees and in code.
fn crate_paths(code: &str, crate_name: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for (at, _) in code.match_indices(&format!("{crate_name}::")) {
        let before = code[..at].chars().next_back();
        if before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':') {
            continue;
        }
        let rest = &code[at + crate_name.len() + 2..];
        for path in expand(rest, 2) {
            paths.insert(path);
        }
    }
    paths
}

/// Expands a `use` tree to the given depth. At depth 2, `a::{b, c::d}` yields `a::b` and `a::c`.
fn expand(tree: &str, depth: usize) -> Vec<String> {
    let tree = tree.trim_start();
    if let Some(group) = tree.strip_prefix('{') {
        return items(group).iter().flat_map(|item| expand(item, depth)).collect();
    }
    let name: String = tree.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    match tree[name.len()..].strip_prefix("::") {
        Some(rest) if depth > 1 => {
            let below = expand(rest, depth - 1);
            match below.is_empty() {
                true => vec![name],
                false => below.into_iter().map(|b| format!("{name}::{b}")).collect(),
            }
        }
        _ if name.is_empty() => vec![],
        _ => vec![name],
    }
}

/// Splits a `use` group at its top-level commas, up to its closing brace.
fn items(group: &str) -> Vec<String> {
    let (mut depth, mut items) = (0, vec![String::new()]);
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                items.push(String::new());
                continue;
            }
            _ => {}
        }
        items.last_mut().expect("one at least").push(c);
    }
    items
}

#[test]
fn use_trees_are_read() {
    let code = "use crate::{a::{b, c::d}, e};\nlet x = crate::f::G::new(); pub(crate) use other_crate::z;";
    let paths: Vec<String> = crate_paths(code, "crate").into_iter().collect();
    assert_eq!(paths, ["a::b", "a::c", "e", "f::G"]);
}

#[test]
fn dependencies_match_the_architecture_table() {
    let table = allowed_imports();
    let is_listed = |name: &str| name == "proto" || table.iter().any(|(part, _)| part == name);
    for source in sources().iter().filter(|source| !["main", "stamp"].contains(&source.part.as_str())) {
        assert!(is_listed(&source.part), "`{}` is not in the table of docs/ARCHITECTURE.md", source.part);
    }
    for (part, allowed) in &table {
        let manifest = fs::read_to_string(root().join(format!("src/{part}/Cargo.toml"))).expect("a crate");
        let section = manifest.split("[dependencies]").nth(1).and_then(|rest| rest.split("\n[").next());
        let names = section
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.strip_prefix("quorate-")?.split(['.', ' ']).next());
        assert_eq!(
            names.filter(|name| is_listed(name)).collect::<Vec<_>>(),
            *allowed,
            "the dependencies of `{part}`"
        );
    }
}

/// Nothing is kept only for programs that were written against an earlier release.
#[test]
fn no_item_is_deprecated_or_hidden() {
    for source in sources() {
        for word in ["#[deprecated", "#[doc(hidden)]"] {
            assert!(!source.code.contains(word), "{} has `{word}`", source.path.display());
        }
    }
}

/// docs/ARCHITECTURE.md lists the layers of `core` from the lowest up.
#[test]
fn core_layers_import_only_lower_layers() {
    let page = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).expect("the page");
    let listing = page
        .split("Each layer of `core` may import only the layers listed before it: ")
        .nth(1)
        .expect("the layers");
    let listing = listing.split("\n\n").next().unwrap_or_default();
    let layers: Vec<&str> = listing.split('`').skip(1).step_by(2).collect();
    let (mut broken, mut seen) = (Vec::new(), BTreeSet::new());
    for source in sources().iter().filter(|s| s.part == "core") {
        let inside =
            source.path.strip_prefix(root().join("src/core")).unwrap_or(Path::new("")).with_extension("");
        let Some(layer_name) = inside.iter().next().map(|name| name.to_string_lossy().into_owned()) else {
            continue;
        };
        if ["samples", "lib", "mutant", "migrate"].contains(&layer_name.as_str())
            || inside.iter().any(|name| name == "tests")
        {
            continue;
        }
        let Some(own) = layers.iter().position(|layer| *layer == layer_name) else {
            broken.push(format!("{}: `{layer_name}` is not a listed layer", source.path.display()));
            continue;
        };
        seen.insert(own);
        let code = source.code.split("#[cfg(test)]").next().unwrap_or_default();
        for path in crate_paths(code, "crate") {
            let to = path.split("::").next().unwrap_or_default();
            if layers.iter().position(|layer| *layer == to).is_some_and(|at| at > own) {
                broken.push(format!("{} imports {path}", source.path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert_eq!(seen.len(), layers.len(), "a layer without a source");
}

#[test]
fn daemon_folders_import_only_earlier_folders() {
    let layer = |name: &str| DAEMON_LAYERS.iter().position(|layer| *layer == name);
    let mut broken = Vec::new();
    for source in sources() {
        let Ok(inside) =
            source.path.strip_prefix(root().join("src/daemon")).map(|path| path.with_extension(""))
        else {
            continue;
        };
        let folder = inside.iter().next().unwrap_or_default().to_string_lossy();
        if ["lib", "tests"].contains(&&*folder) {
            continue;
        }
        let own = layer(&folder).unwrap_or_else(|| panic!("`daemon::{folder}` is not a listed folder"));
        let paths = crate_paths(&source.code, "crate");
        let imported = paths.iter().filter_map(|path| path.split("::").next());
        let wrong = imported.filter(|to| layer(to).is_none_or(|at| at > own));
        broken.extend(wrong.map(|to| format!("{} imports daemon::{to}", source.path.display())));
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Messages may be reworded at any time, and may come from a node of another version.
#[test]
fn only_the_migration_searches_sentences() {
    let fields = ["note", "text", "why", "outcome", "reason", "message", "how", "what"];
    let methods = ["contains", "starts_with", "ends_with", "strip_prefix", "split_once", "find"];
    let mut broken = Vec::new();
    for source in sources().iter().filter(|source| ["core", "daemon", "api"].contains(&source.part.as_str()))
    {
        if source.path.to_string_lossy().contains("migrate")
            || source.path.to_string_lossy().contains("tests")
        {
            continue;
        }
        let code: String =
            source.code.split("#[cfg(test)]").next().unwrap_or_default().split_whitespace().collect();
        let searches = fields.iter().flat_map(|field| methods.map(|method| format!(".{field}.{method}(")));
        broken.extend(
            searches
                .filter(|search| code.contains(search))
                .map(|search| format!("{} has `{search}`", source.path.display())),
        );
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Elsewhere a level is compared only with that of the build, of a command, or of the previous release.
#[test]
fn only_the_migration_knows_old_feature_levels() {
    let old =
        regex::Regex::new(r"feature_level *(<|<=|>|>=|==) *([1-9]|1[0-2])\b|_LEVEL: u32 = ([1-9]|1[0-2]);")
            .unwrap();
    for source in sources().iter().filter(|source| !source.path.to_string_lossy().contains("migrate")) {
        assert!(!old.is_match(&source.code), "{} asks about an old level", source.path.display());
    }
}

#[test]
fn external_crates_stay_in_their_modules() {
    let mut broken = Vec::new();
    for source in sources() {
        for (name, parts) in CRATES {
            if uses(&source.code, name) && !parts.contains(&source.part.as_str()) {
                broken.push(format!("{} uses {name}", source.path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Returns whether the code has a path or `use` that starts with this crate.
fn uses(code: &str, name: &str) -> bool {
    code.match_indices(name).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let whole =
            !before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':' || c == '"' || c == '.');
        let after = &code[at + name.len()..];
        whole && (after.starts_with("::") || (after.starts_with(';') && code[..at].ends_with("use ")))
    })
}

#[test]
fn the_core_is_pure() {
    let mut broken = Vec::new();
    for source in sources().iter().filter(|s| s.part == "core" || s.part == "model") {
        // A mutant is chosen by the environment, and one reads the clock.
        if source.path.ends_with("core/mutant.rs") {
            continue;
        }
        for word in NEVER_IN_CORE.iter().filter(|word| source.code.contains(*word)) {
            broken.push(format!("{} has `{word}`", source.path.display()));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn actors_do_io_only_through_ports() {
    let (mut broken, mut actors, mut elsewhere) = (Vec::new(), 0, BTreeSet::new());
    for source in sources() {
        let path = source.path.strip_prefix(root().join("src")).expect("a source").with_extension("");
        let actor = ACTORS.iter().any(|actor| path.starts_with(Path::new("daemon").join(actor)));
        // A test's fakes implement the ports.
        let actor = actor && !path.ends_with("tests/fakes");
        let mut found: Vec<&str> =
            NEVER_IN_ACTORS.iter().copied().filter(|word| contains_identifier(&source.code, word)).collect();
        // Actors must use `tokio::time::Instant`, which the simulation can control.
        found.extend(crate_paths(&source.code, "std").contains("time::Instant").then_some("std Instant"));
        if !actor || DAEMON_ONLY.iter().any(|file| path == Path::new(file)) {
            elsewhere.extend(found);
            continue;
        }
        actors += 1;
        broken.extend(found.into_iter().map(|word| format!("{} has `{word}`", source.path.display())));
        // Without `biased`, `select!` polls its branches in random order.
        if source.code.matches("select!").count() != source.code.matches("biased;").count() {
            broken.push(format!("{} has a `select!` in no fixed order", source.path.display()));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    // Guard against a vacuous pass: the actors were found, and the forbidden names do occur elsewhere.
    assert!(actors >= ACTORS.len(), "{actors} files of actors");
    for word in ["Raft", "PeerClient", "Executor", "Session", "tokio::spawn", "std Instant", "Uuid"] {
        assert!(elsewhere.contains(word), "`{word}` was not seen anywhere");
    }
}

/// The traits that the simulation or a test implements in place of the outside world, by file.
const PORTS: &[(&str, &[&str])] = &[
    ("api/backend.rs", &["Backend"]),
    ("daemon/base/ports.rs", &["Log", "Peers", "Probe", "Servers", "Host"]),
    ("daemon/base/ports/sinks.rs", &["SinkTransport"]),
    ("executor/environment.rs", &["Environment"]),
    ("orchestrator/group.rs", &["Group"]),
    ("raft/ports.rs", &["Disk", "Net", "PeerTransport", "Process"]),
    ("raft/store/backend.rs", &["StorageBackend", "MarkFile"]),
    ("raft/store/sync.rs", &["DurableSync", "Queue"]),
    ("session/link.rs", &["Link"]),
];

/// Returns the name of each public trait in formatted code, with its methods that have a body.
fn default_methods(code: &str) -> Vec<(&str, Vec<&str>)> {
    fn name(text: &str) -> &str {
        text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
    }
    let traits = code.split("\npub trait ").skip(1).filter_map(|rest| rest.split("\n}").next());
    traits
        .map(|item| {
            (name(item), item.split(" fn ").skip(1).filter(|it| it.contains('{')).map(name).collect())
        })
        .collect()
}

#[test]
fn default_bodies_are_found() {
    let code = "\npub trait A: Send {\n    fn b(&self) -> [u8; 2];\n    async fn c(\n    ) {}\n}\nimpl A { fn d() {} }";
    assert_eq!(default_methods(code), [("A", vec!["c"])]);
}

/// With a default body, the simulation would skip a new method without anyone having decided that.
#[test]
fn no_method_of_a_port_has_a_default_body() {
    for (file, ports) in PORTS {
        let code = without_comments(&fs::read_to_string(root().join("src").join(file)).expect(file));
        let mut traits = default_methods(&code);
        // A file of ports has no other traits, so a new one must be listed.
        traits.retain(|(name, _)| file.contains("ports") || ports.contains(name));
        assert_eq!(traits, ports.iter().map(|port| (*port, vec![])).collect::<Vec<_>>(), "src/{file}");
    }
}

/// Returns whether the code contains `name` as a whole identifier.
fn contains_identifier(code: &str, name: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(name).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let after = code[at + name.len()..].chars().next();
        !before.is_some_and(part) && !after.is_some_and(part)
    })
}

#[test]
fn files_have_a_module_comment_and_stay_short() {
    let mut broken = Vec::new();
    for source in sources() {
        if !source.text.starts_with("//!") {
            broken.push(format!("{} does not begin with `//!`", source.path.display()));
        }
        let lines = source.text.lines().count();
        if lines > MAX_LINES {
            broken.push(format!("{} has {lines} lines", source.path.display()));
        }
        if source.path.ends_with("mod.rs") {
            broken.push(format!("{}: use `name.rs` beside `name/`", source.path.display()));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn the_repository_stands_alone() {
    let outside = concat!("../", "shared");
    let mut broken = Vec::new();
    for ending in [".rs", ".toml", ".md", ".proto", ".sh", ".py", ".json", ".txt", ".service", ".lock", "run"]
    {
        for path in files(&root(), ending) {
            let text = fs::read_to_string(&path).unwrap_or_default();
            if text.contains(outside) {
                broken.push(path.display().to_string());
            }
        }
    }
    assert!(broken.is_empty(), "these refer to {outside}:\n{}", broken.join("\n"));
}

#[test]
fn ring_is_the_only_provider_of_cryptography() {
    let lock = fs::read_to_string(root().join("Cargo.lock")).expect("a committed lock file");
    for unwanted in ["aws-lc-rs", "aws-lc-sys", "openssl", "openssl-sys", "native-tls"] {
        assert!(!lock.contains(&format!("name = \"{unwanted}\"")), "{unwanted} is in Cargo.lock");
    }
    assert!(lock.contains("name = \"ring\""));
}

#[test]
fn the_product_does_not_depend_on_the_chaos_harness() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let dependencies = manifest
        .split("[dependencies]")
        .nth(1)
        .and_then(|rest| rest.split("\n[").next())
        .expect("it has dependencies");
    assert!(!dependencies.lines().any(|line| line.starts_with("chaos")), "the product depends on its rig");
}
