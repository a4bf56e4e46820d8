//! The flags that select one page of a list.

use clap::{Args, value_parser};

/// The flags that select one page of a list.
#[derive(Debug, Clone, Default, Args)]
pub struct PageArgs {
    /// List N entries, and print the token of the next page.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub page_size: Option<u32>,
    /// Continue after the page that printed this token.
    #[arg(long, value_name = "TOKEN")]
    pub page_token: Option<String>,
}

impl PageArgs {
    /// Returns the value of a request's `page_token`.
    pub(crate) fn token(&self) -> String {
        self.page_token.clone().unwrap_or_default()
    }
}
