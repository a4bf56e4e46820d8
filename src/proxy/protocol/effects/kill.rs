//! Finds the target of a `KILL` statement.

use super::{
    Kill,
    parser::{Parser, Verb},
};
use crate::protocol::lexer::Token;

impl Parser {
    pub fn on_kill_token(&mut self, token: Token<'_>, query: bool, soft: bool) {
        let has_target = self.effects.kill.is_some() || self.statement.kills_itself;
        let word = match token {
            Token::Symbol(b'(') if self.effects.kill.is_none() => return,
            Token::Symbol(b')') if has_target && self.statement.depth > 0 => return,
            Token::Word(word) if !has_target => word.as_bytes(),
            Token::Text(text) if !has_target && text.iter().all(u8::is_ascii_digit) => text,
            _ => &[],
        };
        match word {
            b"connection" | b"hard" => {}
            b"connection_id" => self.statement.kills_itself = true,
            b"query" => self.statement.verb = Verb::Kill { query: true, soft },
            b"soft" => self.statement.verb = Verb::Kill { query, soft: true },
            // MariaDB also kills by user and by query id.
            b"user" | b"id" => self.statement.verb = Verb::Definition,
            _ => {
                let id = str::from_utf8(word).ok().and_then(|text| match text.strip_prefix("0x") {
                    Some(digits) => u64::from_str_radix(digits, 16).ok(),
                    None => text.parse().ok(),
                });
                self.effects.kill = Some(id.map_or(Kill::Computed, |id| Kill::Id { id, query, soft }));
            }
        }
    }
}
