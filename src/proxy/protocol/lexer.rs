//! Splits SQL text into tokens. The text may arrive in pieces, and the lexer keeps at most one short word.

use super::dialect::Dialect;

/// The longest word that is kept. Names of variables and functions are shorter.
const WORD_MAX: usize = 64;

/// A word in lower case, cut off after [`WORD_MAX`] bytes.
#[derive(Debug, Clone, Copy)]
pub struct Word {
    bytes: [u8; WORD_MAX],
    length: usize,
}

impl Default for Word {
    fn default() -> Self {
        Self { bytes: [0; WORD_MAX], length: 0 }
    }
}

impl Word {
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// Appends the bytes as they are.
    fn extend(&mut self, bytes: &[u8]) {
        let bytes = &bytes[..bytes.len().min(WORD_MAX - self.length)];
        self.bytes[self.length..][..bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    fn push(&mut self, byte: u8) {
        if self.length < WORD_MAX {
            self.bytes[self.length] = byte.to_ascii_lowercase();
            self.length += 1;
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Token<'a> {
    /// A keyword, a name or a number.
    Word(&'a Word),
    /// A name in backticks.
    Quoted(&'a Word),
    /// The start of a string, or of a name in double quotes.
    Text(&'a [u8]),
    /// The `@` that starts a user variable.
    UserVariable,
    /// The `@@` that starts a system variable.
    SystemVariable,
    Symbol(u8),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Code,
    Word,
    Quoted,
    Text(u8),
    Escape(u8),
    At,
    Dash,
    DashDash,
    LineComment,
    Slash,
    CommentStart,
    /// After `/*M`, which starts MariaDB's executable comments.
    CommentStartM,
    /// The version number of an executable comment. The rest is code if the server is new enough.
    Version {
        number: u32,
        is_for_mariadb: bool,
    },
    /// After a star in an executable comment.
    CodeStar,
    Comment,
    CommentStar,
}

#[derive(Debug, Default)]
pub struct Lexer {
    mode: Mode,
    word: Word,
    backslash_escapes: bool,
    dialect: Dialect,
    is_in_executable_comment: bool,
    previous_byte: u8,
    /// A backslash escaped a double quote. Under `ANSI_QUOTES`, that quote ends a name.
    pub depends_on_quotes: bool,
    /// A backslash or a backtick followed a non-ASCII byte. In character sets such as GBK, the two bytes may be
    /// one character.
    pub depends_on_charset: bool,
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

impl Lexer {
    pub fn new(backslash_escapes: bool, dialect: Dialect) -> Self {
        Self { backslash_escapes, dialect, ..Self::default() }
    }

    /// Reads the next piece of the text.
    pub fn feed(&mut self, text: &[u8], emit: &mut impl FnMut(Token<'_>)) {
        let mut at = 0;
        while at < text.len() {
            // Most bytes are inside strings and words, so those are read in runs.
            match self.mode {
                Mode::Text(quote) => {
                    let length =
                        text[at..].iter().take_while(|byte| **byte != quote && **byte != b'\\').count();
                    self.word.extend(&text[at..at + length]);
                    at += length;
                }
                Mode::Word => {
                    while let Some(byte) = text.get(at).filter(|byte| is_word_byte(**byte)) {
                        self.word.push(*byte);
                        at += 1;
                    }
                }
                _ => {}
            }
            let Some(&byte) = text.get(at) else { break };
            if matches!(byte, b'\\' | b'`') {
                let previous = at.checked_sub(1).map_or(self.previous_byte, |before| text[before]);
                self.depends_on_charset |= !previous.is_ascii();
            }
            self.mode = self.next_mode(byte, emit);
            at += 1;
        }
        self.previous_byte = text.last().copied().unwrap_or(self.previous_byte);
    }

    /// Ends the text. Returns whether every string and comment was closed.
    pub fn finish(&mut self, emit: &mut impl FnMut(Token<'_>)) -> bool {
        self.feed(b"\n", emit);
        self.mode == Mode::Code
    }

    fn next_mode(&mut self, byte: u8, emit: &mut impl FnMut(Token<'_>)) -> Mode {
        let mut finish = |token| {
            emit(token);
            Mode::Code
        };
        // The first group of arms consumes the byte. After the second group, the byte starts the next token.
        match (self.mode, byte) {
            (Mode::Quoted, b'`') => return finish(Token::Quoted(&self.word)),
            (Mode::Quoted, _) => {
                self.word.push(byte);
                return Mode::Quoted;
            }
            (Mode::Text(quote), b'\\') if self.backslash_escapes => return Mode::Escape(quote),
            (Mode::Text(quote), _) if byte == quote => return finish(Token::Text(self.word.as_bytes())),
            (Mode::Text(quote) | Mode::Escape(quote), _) => {
                self.depends_on_quotes |= quote == b'"' && byte == quote;
                self.word.push(byte);
                return Mode::Text(quote);
            }
            (Mode::At, b'@') => return finish(Token::SystemVariable),
            (Mode::Dash, b'-') | (Mode::DashDash, b'-') => return Mode::DashDash,
            (Mode::DashDash | Mode::LineComment, b'\n') | (Mode::CommentStar, b'/') => return Mode::Code,
            (Mode::DashDash, ..=b' ') | (Mode::LineComment, _) => return Mode::LineComment,
            (Mode::Slash, b'*') => return Mode::CommentStart,
            (Mode::CommentStart, b'M') => return Mode::CommentStartM,
            (Mode::CommentStart | Mode::CommentStartM, b'!') => {
                return Mode::Version { number: 0, is_for_mariadb: self.mode == Mode::CommentStartM };
            }
            (Mode::Version { number, is_for_mariadb }, b'0'..=b'9') if number < 100_000 => {
                return Mode::Version { number: number * 10 + u32::from(byte - b'0'), is_for_mariadb };
            }
            (Mode::Version { number, is_for_mariadb }, _)
                if !self.dialect.runs_comment(number, is_for_mariadb) =>
            {
                return if byte == b'*' { Mode::CommentStar } else { Mode::Comment };
            }
            (Mode::CodeStar, b'/') => {
                self.is_in_executable_comment = false;
                return Mode::Code;
            }
            (Mode::CommentStart | Mode::CommentStartM | Mode::Comment | Mode::CommentStar, _) => {
                return if byte == b'*' { Mode::CommentStar } else { Mode::Comment };
            }

            (Mode::Word, _) => emit(Token::Word(&self.word)),
            (Mode::At, _) => emit(Token::UserVariable),
            (Mode::Dash | Mode::DashDash, _) => emit(Token::Symbol(b'-')),
            (Mode::Slash, _) => emit(Token::Symbol(b'/')),
            (Mode::CodeStar, _) => emit(Token::Symbol(b'*')),
            (Mode::Version { .. }, _) => self.is_in_executable_comment = true,
            (Mode::Code, _) => {}
        }
        self.word.length = 0;
        match byte {
            b'\'' | b'"' => Mode::Text(byte),
            b'`' => Mode::Quoted,
            b'@' => Mode::At,
            b'-' => Mode::Dash,
            b'#' => Mode::LineComment,
            b'/' => Mode::Slash,
            b'*' if self.is_in_executable_comment => Mode::CodeStar,
            ..=b' ' => Mode::Code,
            _ if is_word_byte(byte) => {
                self.word.push(byte);
                Mode::Word
            }
            _ => {
                emit(Token::Symbol(byte));
                Mode::Code
            }
        }
    }
}
