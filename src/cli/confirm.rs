//! Asks the user to confirm a change.

use std::io::{IsTerminal, Write};

use super::error::CliError;

/// Asks a yes-or-no question on the terminal, and returns whether the user agreed. Without a terminal it returns
/// a usage error that names `--yes`.
pub fn confirm(question: &str) -> Result<bool, CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage(
            "cannot ask for confirmation without a terminal; use --yes to apply the change or \
             --dry-run to preview it",
        ));
    }
    eprint!("{question} [y/N] ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Returns the error for a change that the user has declined.
pub(crate) fn declined() -> CliError {
    CliError::new(super::error::EXIT_FAILED, "NOT_CONFIRMED", "not confirmed; nothing was changed")
}
