//! `cargo chaos shops`: clusters, applications and faults that are drawn from a seed, and judged by checks that know
//! nothing about the draw.
//!
//! `shop` is the value and its file, `rows` and `draw` make one, `run` runs it and `check` judges it. `batch` runs
//! many, and `reduce` shrinks those that fail.

mod applications;
mod batch;
mod blueprint;
mod check;
mod draw;
mod inheritance;
mod proxy_clients;
mod reduce;
mod result;
mod rows;
mod run;
mod shop;
mod snapshot;
mod story;
mod summary;

use crate::{
    cli::{self, play},
    flavor::Flavor,
    net::reexec,
    paths, preload,
    product::{Build, Product},
    reseed,
    run_dir::RunDir,
};
use anyhow::Result;
use batch::Batch;
use clap::{Args, ValueEnum};
use rows::Scope;
use shop::Shop;
use std::ops::Range;
use std::path::PathBuf;
use story::{Fault, Moment, Target};

const BATCH_MAX: u64 = 100_000;

/// Arguments of `cargo chaos shops`.
#[derive(Args)]
pub struct ShopsArgs {
    /// Saved shops to run again, instead of drawing new ones
    #[arg(value_name = "FILE", conflicts_with_all = ["seeds", "flavor", "no_reduce"])]
    files: Vec<PathBuf>,
    /// Seeds of the shops to draw, as A..B (B excluded) or one number
    #[arg(long, value_parser = seeds, required_unless_present_any = ["files", "list"])]
    seeds: Option<Range<u64>>,
    /// Use only this flavor [default: the seed chooses]
    #[arg(long)]
    flavor: Option<Flavor>,
    /// Number of shops to run at once [default: twice the number of cores]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: Option<u8>,
    /// Directory of the results, from which a batch continues [default: target/chaos/shops]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Do not reduce the drawn shops that fail
    #[arg(long)]
    no_reduce: bool,
    /// Reduce the saved shops that fail
    #[arg(long, conflicts_with = "seeds")]
    reduce: bool,
    /// Print the shops, and run nothing
    #[arg(long)]
    print: bool,
    /// List the settings, actions and targets that a shop may have
    #[arg(long, exclusive = true)]
    list: bool,
    #[command(flatten)]
    build: Build,
}

/// Arguments of the hidden subcommand with which a batch runs one shop.
#[derive(Args)]
pub struct RunShopArgs {
    file: PathBuf,
    /// Directory for the result and the logs
    dir: PathBuf,
    /// The `quorate` binary
    program: PathBuf,
    /// End at the first violation of this kind
    until: Option<String>,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.trim().parse::<u64>().map_err(|_| format!("`{text}` is not a number"));
    let range = match text.split_once("..") {
        Some((first, end)) => number(first)?..number(end)?,
        None => number(text)?..number(text)?.saturating_add(1),
    };
    match range.end.saturating_sub(range.start) {
        1..=BATCH_MAX => Ok(range),
        _ => Err(format!("a batch has 1 to {BATCH_MAX} seeds")),
    }
}

pub fn command(args: &ShopsArgs) -> Result<u8> {
    if args.list {
        print!("{}", vocabulary());
        return Ok(0);
    }
    let drawn = args.seeds.clone().into_iter().flatten();
    let mut shops: Vec<(String, Shop)> =
        drawn.map(|it| (format!("seed-{it}"), draw::shop(it, args.flavor))).collect();
    for file in &args.files {
        shops.push((file.file_stem().unwrap_or_default().to_string_lossy().into_owned(), Shop::read(file)?));
    }
    if args.print {
        shops.iter().for_each(|(name, shop)| println!("# {name}\n{shop}"));
        return Ok(0);
    }
    let product = args.build.make()?;
    preload::make()?;
    for flavor in
        Flavor::ALL.into_iter().filter(|flavor| shops.iter().any(|(_, shop)| shop.flavor == *flavor))
    {
        play::prepare(&[flavor], true)?;
        reseed::install_tools(flavor)?;
    }
    let run_dir = RunDir::create(false)?;
    let dir = std::path::absolute(args.dir.clone().unwrap_or_else(|| paths::runs().join("shops")))?;
    let jobs = args
        .jobs
        .map_or_else(|| 2 * std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    let batch = Batch::new(&run_dir, dir, jobs, product)?;
    std::thread::scope(|scope| {
        let (done, result) = tokio::sync::oneshot::channel();
        scope.spawn(|| done.send(run_batch(&batch, shops, args)));
        cli::run_interruptible(&run_dir, async { result.await? })
    })
}

fn run_batch(batch: &Batch<'_>, shops: Vec<(String, Shop)>, args: &ShopsArgs) -> Result<u8> {
    let is_replay = !args.files.is_empty();
    let ran = batch.run(shops, is_replay && !args.reduce)?;
    if !is_replay {
        let (figures, file) = (summary::figures(&ran), batch.dir.join("summary.txt"));
        std::fs::write(
            &file,
            format!("{figures}\nShops with each pair of settings:\n{}", summary::pairs(&ran)),
        )?;
        println!("\n{figures}The pairs are listed in {}", file.display());
    }
    if args.reduce || !(is_replay || args.no_reduce) {
        for reduction in batch.reduce(&ran)?.iter().filter(|reduction| reduction.is_reproduced) {
            println!("\n# {}\n{}", reduction.file.display(), reduction.shop);
        }
    }
    let codes = || ran.iter().map(|it| it.result.exit_code());
    Ok(codes().find(|code| *code == 1).or(codes().max()).unwrap_or(0))
}

/// Runs one shop in a network namespace of its own, and saves its result.
pub fn run_shop(args: &RunShopArgs) -> Result<u8> {
    if !reexec::is_inside() {
        return Err(play::enter_namespace()?.into());
    }
    let (shop, run_dir) = (Shop::read(&args.file)?, RunDir::create(false)?);
    let product = Product { program: args.program.clone(), commit: String::new(), profile: "given" };
    let work = async { Ok(run::run(&run_dir, &product, &shop, args.until.as_deref(), &args.dir).await) };
    let result = cli::run_interruptible(&run_dir, work)?;
    std::fs::write(args.dir.join(batch::RESULT_FILE), serde_json::to_string_pretty(&result)?)?;
    Ok(result.exit_code())
}

/// Returns the text of `--list`.
fn vocabulary() -> String {
    fn words<T: ValueEnum>(heading: &str) -> String {
        let values = T::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let line = |value: clap::builder::PossibleValue| {
            let help = value.get_help().map(ToString::to_string).unwrap_or_default();
            format!("  {:<11} {help}", value.get_name()).trim_end().to_owned() + "\n"
        };
        format!("{heading}\n{}", values.map(line).collect::<String>())
    }
    let mut text = String::from("A setting marked * may also be given as `NAME on N` or `NAME except N`.\n");
    for (dimension, rows) in rows::DIMENSIONS {
        text += &format!("{dimension}\n");
        for row in rows {
            let suffix = match row.scope {
                Scope::Cluster => "",
                Scope::Servers => " *",
                Scope::Replica => " on N",
            };
            let only = row.flavor.map(|flavor| format!(" ({flavor})")).unwrap_or_default();
            text += &format!("  {:<23} {}{only}\n", format!("{}{suffix}", row.name), row.about);
        }
    }
    text + "\nA step is `ACTION; ACTION; at MOMENT: FAULT`. An action is\n\
            `FAULT TARGET+TARGET`, `power-cut TARGET+TARGET` (they lose power together, and\n\
            start in that order), `quorate ARGUMENTS`, `revive` (start what is down) or\n\
            `release` (end downtimes and other holds). The cluster's name is `shop`.\n"
        + &words::<Fault>("Faults")
        + &words::<Target>("Targets")
        + &words::<Moment>("Moments of a recovery")
}
