//! Reads from the text of a view, trigger, default or routine which session state it mentions.

use std::collections::HashSet;

use super::Reach;
use crate::protocol::{
    builtins,
    dialect::Dialect,
    effects::Results,
    lexer::{Lexer, Token, Word},
};

/// The names, in lower case, that the account sees. Code with its definer's privileges can reach others.
pub struct Visible {
    pub schemas: HashSet<Vec<u8>>,
    pub routines: HashSet<Vec<u8>>,
}

/// Returns what the code may do. The server shows an empty text to an account that may not read it.
pub fn reach(text: &str, dialect: Dialect, visible: &Visible) -> Reach {
    let mut reach = Reach { is_opaque: text.is_empty(), ..Reach::default() };
    // The server shows the code with its strings unescaped, so their ends cannot be found. They are read as code,
    // and so are comments.
    let code = text.replace(['\'', '"', '`', '#', '-', '/'], " ");
    // The last name, and the word before that name or its schema.
    let (mut name, mut keyword, mut symbol) = (Word::default(), Word::default(), None);
    let mut on_token = |token: Token<'_>| {
        let is_table = matches!(
            keyword.as_bytes(),
            b"into" | b"insert" | b"replace" | b"ignore" | b"low_priority" | b"update" | b"from" | b"join"
        );
        let is_called = match token {
            Token::Symbol(b'.') => false,
            _ if keyword.as_bytes() == b"call" => true,
            Token::Symbol(b'(') => keyword.as_bytes() != b"into" && !builtins::contains(name.as_bytes()),
            _ => false,
        };
        if is_called && symbol.is_none() && !name.as_bytes().is_empty() {
            let is_visible = visible.routines.contains(name.as_bytes());
            reach.calls_routines |= is_visible;
            reach.is_opaque |= !is_visible;
        }
        symbol = match token {
            Token::Word(word) => {
                on_word(&mut reach, name.as_bytes(), word.as_bytes());
                keyword = if symbol == Some(b'.') { keyword } else { name };
                name = *word;
                None
            }
            Token::Symbol(next) => {
                reach.is_opaque |= next == b'.' && is_table && !visible.schemas.contains(name.as_bytes());
                Some(next)
            }
            other => {
                reach.leaves |= Results::USER_VARIABLES.when(matches!(other, Token::UserVariable));
                Some(b'@')
            }
        };
    };
    let mut lexer = Lexer::new(false, dialect);
    lexer.feed(code.as_bytes(), &mut on_token);
    lexer.feed(b";", &mut on_token);
    reach
}

fn on_word(reach: &mut Reach, previous: &[u8], word: &[u8]) {
    reach.reads |= Results::of_function(word) | Results::of_variable(word) | Results::of_table(word);
    match (previous, word) {
        (_, b"temporary") => reach.creates_temporary_tables = true,
        (_, b"get_lock") => reach.leaves |= Results::NAMED_LOCKS,
        (_, b"last_insert_id") => reach.leaves |= Results::INSERT_ID,
        (_, b"nextval") | (b"next", b"value") => reach.leaves |= Results::SEQUENCES,
        (_, b"currval") | (b"previous", b"value") => reach.reads |= Results::SEQUENCES,
        (_, b"diagnostics" | b"warnings" | b"errors") => reach.reads |= Results::WARNINGS,
        (b"sql", b"rowcount") => reach.reads |= Results::ROW_COUNT,
        (b"show" | b"session" | b"local", b"variables") => {
            reach.reads |= Results::INSERT_ID | Results::LAST_GTID
        }
        (_, b"execute") => (reach.is_opaque, reach.reads) = (true, reach.reads | Results::DIAGNOSTICS),
        _ => {
            reach.has_private_state |=
                word.starts_with(b"service_get_") || word.starts_with(b"version_tokens_lock")
        }
    }
}
