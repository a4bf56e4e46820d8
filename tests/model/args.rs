//! The model checker's command line.

pub const USAGE: &str = "usage: model [--depth N] [--faults N] [--only TEXT]\nWithout arguments, explores every scenario \
     with its default limits.";

/// Command-line options, which override the scenarios' defaults.
#[derive(Debug, Default)]
pub struct Options {
    /// The maximum number of events on one path.
    pub depth: Option<usize>,
    /// The maximum number of faults on one path.
    pub faults: Option<u32>,
    /// Selects the scenarios whose name contains this text.
    pub only: Option<String>,
}

/// Parses the arguments. Returns `None` for `--list`, with which test runners ask for the list of tests.
pub fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Options>, String> {
    let mut options = Options::default();
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{arg} needs a value"));
        match arg.as_str() {
            "--depth" => options.depth = Some(value()?.parse().map_err(|_| "--depth needs a number")?),
            "--faults" => options.faults = Some(value()?.parse().map_err(|_| "--faults needs a number")?),
            "--only" => options.only = Some(value()?),
            "--list" => return Ok(None),
            // Ignore the flags that `cargo test` passes to every test target.
            "--quiet" | "-q" | "--nocapture" | "--include-ignored" => {}
            other if other.starts_with("--test-threads") || other.starts_with("--format") => {}
            other => return Err(format!("unknown argument `{other}`")),
        }
    }
    Ok(Some(options))
}
