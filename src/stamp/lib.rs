//! Finds the commit that `quorate --version` prints.
//!
//! This is a macro and not a build script, because Cargo recompiles a whole package after its build script has
//! run. With the macro, a new commit recompiles only `main.rs`.

use std::{env, path::Path, process::Command};

use proc_macro::TokenStream;

/// Expands to the abbreviated commit of the source. The variable `QUORATE_COMMIT` overrides it, for builds from
/// a source archive.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let root = env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
    let named = env::var("QUORATE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = match named.or_else(|| git(&root, &["rev-parse", "HEAD"])) {
        Some(commit) => commit.chars().take(7).collect(),
        None => "unknown commit".to_owned(),
    };
    // Cargo recompiles the caller when a variable or a file that it names changes.
    let mut code = r#"const _: Option<&str> = option_env!("QUORATE_COMMIT");"#.to_owned();
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&root, &["rev-parse", "--git-path", file]).map(|path| Path::new(&root).join(path));
        if let Some(path) = path.filter(|path| path.exists()) {
            code += &format!("const _: &[u8] = include_bytes!({path:?});");
        }
    }
    format!("{{ {code} {commit:?} }}").parse().expect("the code is well formed")
}

fn git(root: &str, args: &[&str]) -> Option<String> {
    // Without this test, git would report the commit of an unrelated repository in a parent directory.
    if !Path::new(root).join(".git").exists() {
        return None;
    }
    let output = Command::new("git").args(args).current_dir(root).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
