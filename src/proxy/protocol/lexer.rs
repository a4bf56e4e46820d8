//! Splits SQL text into tokens. The text may arrive in pieces, and the lexer keeps at most one short word.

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
    /// A string, or a name in double quotes.
    Text,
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
    /// The version number of an executable comment. The rest of such a comment is read as code.
    Version,
    Comment,
    CommentStar,
}

#[derive(Debug, Default)]
pub struct Lexer {
    mode: Mode,
    word: Word,
    backslash_escapes: bool,
    previous_byte: u8,
    /// A backslash or a backtick followed a non-ASCII byte. In character sets such as GBK, the two bytes may be
    /// one character.
    pub depends_on_charset: bool,
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

impl Lexer {
    pub fn new(backslash_escapes: bool) -> Self {
        Self { backslash_escapes, ..Self::default() }
    }

    /// Reads the next piece of the text.
    pub fn feed(&mut self, text: &[u8], emit: &mut impl FnMut(Token<'_>)) {
        let mut at = 0;
        while at < text.len() {
            // Most bytes are inside strings and words, so those are read in runs.
            match self.mode {
                Mode::Text(quote) => {
                    at += text[at..].iter().take_while(|byte| **byte != quote && **byte != b'\\').count();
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
            (Mode::Text(quote), _) if byte == quote => return finish(Token::Text),
            (Mode::Text(quote) | Mode::Escape(quote), _) => return Mode::Text(quote),
            (Mode::At, b'@') => return finish(Token::SystemVariable),
            (Mode::Dash, b'-') | (Mode::DashDash, b'-') => return Mode::DashDash,
            (Mode::DashDash | Mode::LineComment, b'\n') | (Mode::CommentStar, b'/') => return Mode::Code,
            (Mode::DashDash, ..=b' ') | (Mode::LineComment, _) => return Mode::LineComment,
            (Mode::Slash, b'*') => return Mode::CommentStart,
            (Mode::CommentStart, b'M') => return Mode::CommentStartM,
            (Mode::CommentStart | Mode::CommentStartM, b'!') | (Mode::Version, b'0'..=b'9') => {
                return Mode::Version;
            }
            (Mode::CommentStart | Mode::CommentStartM | Mode::Comment | Mode::CommentStar, _) => {
                return if byte == b'*' { Mode::CommentStar } else { Mode::Comment };
            }

            (Mode::Word, _) => emit(Token::Word(&self.word)),
            (Mode::At, _) => emit(Token::UserVariable),
            (Mode::Dash | Mode::DashDash, _) => emit(Token::Symbol(b'-')),
            (Mode::Slash, _) => emit(Token::Symbol(b'/')),
            (Mode::Code | Mode::Version, _) => {}
        }
        self.word.length = 0;
        match byte {
            b'\'' | b'"' => Mode::Text(byte),
            b'`' => Mode::Quoted,
            b'@' => Mode::At,
            b'-' => Mode::Dash,
            b'#' => Mode::LineComment,
            b'/' => Mode::Slash,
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
