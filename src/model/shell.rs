//! Placeholders in shell scripts. A placeholder becomes a reference to an environment variable that is quoted
//! for its place in the script, so the shell never parses a value.

#[cfg(test)]
mod tests;

/// Shells with POSIX quoting.
const SHELLS: [&str; 7] = ["sh", "bash", "dash", "ash", "ksh", "mksh", "zsh"];
/// Programs that have a shell parse their arguments a second time.
const EVALUATORS: [&str; 9] = ["eval", "ssh", "su", "runuser", "xargs", "flock", "trap", "pssh", "pdsh"];
/// The characters, besides letters and digits, that a value keeps when another shell will parse it.
const INERT: &str = " ._-:,/@=+";

/// A script whose placeholders were replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BoundScript {
    /// The script to run.
    pub script: String,
    /// The environment variables that the script refers to, with their values.
    pub variables: Vec<(String, String)>,
}

/// Returns the index of the script in a command line such as `/bin/bash -ec SCRIPT` or `/usr/bin/sudo sh -c
/// SCRIPT`.
pub fn script_index(arguments: &[String]) -> Option<usize> {
    (0..arguments.len()).filter(|at| is_shell(&arguments[*at])).find_map(|shell| {
        let is_option = |at: &usize| {
            arguments[*at].starts_with(['-', '+'])
                || arguments[at - 1].starts_with(['-', '+']) && arguments[at - 1].ends_with(['o', 'O'])
        };
        // Without `-c` the first operand is a file, and the flags after it are that file's own.
        let operand = (shell + 1..arguments.len()).find(|at| !is_option(at))?;
        arguments[shell + 1..operand].iter().any(|word| is_command_flag(word)).then_some(operand)
    })
}

/// Returns whether a command line has another shell parse its arguments, as `ssh HOST COMMAND` and `su -c
/// COMMAND` do.
pub fn forwards_to_shell(arguments: &[String]) -> bool {
    let before_script = &arguments[..script_index(arguments).unwrap_or(arguments.len())];
    before_script.iter().any(|word| EVALUATORS.contains(&base_name(word)))
}

/// Replaces the characters that mean something to a shell by `_`.
pub fn sanitize(value: &str) -> String {
    value.chars().map(|c| if c.is_alphanumeric() || INERT.contains(c) { c } else { '_' }).collect()
}

impl BoundScript {
    /// Returns a script that sets its variables itself, for a shell behind a program that clears the
    /// environment, such as `sudo`.
    pub fn self_contained(&self) -> String {
        let assign =
            |(name, value): &(String, String)| format!("{name}='{}'; ", value.replace('\'', "'\\''"));
        self.variables.iter().map(assign).collect::<String>() + &self.script
    }
}

/// Returns whether a program, with or without its directory, is a shell whose quoting is known here.
pub fn is_shell(program: &str) -> bool {
    SHELLS.contains(&base_name(program))
}

fn base_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or_default()
}

fn is_command_flag(word: &str) -> bool {
    word.strip_prefix('-')
        .is_some_and(|flags| flags.contains('c') && flags.chars().all(|c| c.is_ascii_alphabetic()))
}

/// Returns whether the script passes text to another shell, as `ssh`, `eval` and `sh -c` do. No quoting
/// protects a value there.
pub fn evaluates_again(script: &str) -> bool {
    let commands = script.split([';', '&', '|', '(', ')', '`', '\n']);
    commands.into_iter().any(|command| {
        let words: Vec<&str> =
            command.split_whitespace().map(|word| word.trim_matches(['"', '\'', '\\'])).collect();
        words.iter().enumerate().any(|(at, word)| {
            let runs_a_file = words.get(at + 1).is_some_and(|next| !next.starts_with(['-', '<']));
            EVALUATORS.contains(&base_name(word)) || is_shell(word) && !runs_a_file
        })
    })
}

/// Replaces each `{name}` for which `value_of` has a value. The shell's own `${name}` is left alone.
///
/// If the script [passes text to another shell](evaluates_again), characters of a value that mean something
/// to a shell become `_`.
pub fn bind(script: &str, value_of: impl Fn(&str) -> Option<String>) -> BoundScript {
    let mut binder = Binder {
        rest: script,
        value_of: &value_of,
        sanitize: evaluates_again(script),
        contexts: Vec::new(),
        here_documents: Vec::new(),
        bound: BoundScript::default(),
    };
    while !binder.rest.is_empty() {
        binder.step();
    }
    binder.bound
}

/// How the shell reads the text at one place in a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Context {
    /// Commands: at the top level, or inside parentheses.
    Commands,
    Backticks,
    SingleQuotes,
    /// `$'...'`.
    EscapeQuotes,
    DoubleQuotes,
    /// `$((...))`, `((...))` and `$[...]`, where the shell evaluates even the value of a variable.
    Arithmetic(&'static str),
    /// The body of a here-document that expands variables.
    HereDocument,
}

struct HereDocument {
    delimiter: String,
    /// The delimiter was quoted, so the body is literal text.
    is_literal: bool,
}

/// A scanner that copies a script and replaces its placeholders. Methods that return `bool` return whether
/// they consumed input.
struct Binder<'a> {
    /// The part of the script that has not been copied yet.
    rest: &'a str,
    value_of: &'a dyn Fn(&str) -> Option<String>,
    sanitize: bool,
    /// The open quotes and parentheses, innermost last.
    contexts: Vec<Context>,
    /// The here-documents whose bodies start on the next line.
    here_documents: Vec<HereDocument>,
    bound: BoundScript,
}

impl Binder<'_> {
    fn context(&self) -> Context {
        self.contexts.last().copied().unwrap_or(Context::Commands)
    }

    /// Copies `bytes` bytes of the script unchanged.
    fn copy(&mut self, bytes: usize) {
        let (text, rest) = self.rest.split_at(bytes);
        self.bound.script.push_str(text);
        self.rest = rest;
    }

    fn copy_character(&mut self) {
        self.copy(self.rest.chars().next().map_or(0, char::len_utf8));
    }

    /// Copies `token` if the script continues with it.
    fn accept(&mut self, token: &str) -> bool {
        let found = self.rest.starts_with(token);
        if found {
            self.copy(token.len());
        }
        found
    }

    fn open(&mut self, token: &str, context: Context) -> bool {
        let found = self.accept(token);
        if found {
            self.contexts.push(context);
        }
        found
    }

    fn close(&mut self, token: &str) -> bool {
        let found = self.accept(token);
        if found {
            self.contexts.pop();
        }
        found
    }

    /// Consumes one placeholder, token or character.
    fn step(&mut self) {
        let context = self.context();
        if self.placeholder(context) {
            return;
        }
        if context != Context::SingleQuotes && self.accept("\\") {
            return self.copy_character();
        }
        let consumed = match context {
            Context::SingleQuotes | Context::EscapeQuotes => self.close("'"),
            Context::DoubleQuotes => self.close("\"") || self.expansion(),
            Context::HereDocument => self.expansion(),
            Context::Arithmetic(end) => {
                self.close(end)
                    || self.expansion()
                    || self.open("(", Context::Arithmetic(")"))
                    || self.open("[", Context::Arithmetic("]"))
            }
            Context::Backticks => self.close("`") || self.command_token(),
            Context::Commands => self.close(")") || self.command_token(),
        };
        if !consumed {
            self.copy_character();
        }
    }

    fn expansion(&mut self) -> bool {
        self.open("$((", Context::Arithmetic("))"))
            || self.open("$[", Context::Arithmetic("]"))
            || self.open("$(", Context::Commands)
            || self.open("`", Context::Backticks)
            || self.accept("$$")
            || self.accept("${")
    }

    fn command_token(&mut self) -> bool {
        self.expansion()
            || self.open("$'", Context::EscapeQuotes)
            || self.open("'", Context::SingleQuotes)
            || self.open("\"", Context::DoubleQuotes)
            || self.open("((", Context::Arithmetic("))"))
            || self.open("(", Context::Commands)
            || self.comment()
            || self.accept("<<<")
            || self.here_document_start()
            || self.line_end()
    }

    fn comment(&mut self) -> bool {
        let starts_word = self.bound.script.chars().next_back().is_none_or(|c| " \t\n;&|(".contains(c));
        let found = starts_word && self.rest.starts_with('#');
        if found {
            self.copy(self.rest.find('\n').unwrap_or(self.rest.len()));
        }
        found
    }

    /// Consumes `<<WORD`. A quoted delimiter loses its quotes, because a literal body could not refer to a
    /// variable.
    fn here_document_start(&mut self) -> bool {
        if !(self.accept("<<-") || self.accept("<<")) {
            return false;
        }
        self.copy(self.rest.len() - self.rest.trim_start_matches([' ', '\t']).len());
        let end = self.rest.find(|c: char| c.is_whitespace() || ";&|<>()".contains(c));
        let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        let delimiter = word.replace(['\'', '"', '\\'], "");
        self.bound.script.push_str(&delimiter);
        self.here_documents.push(HereDocument { is_literal: delimiter != word, delimiter });
        self.rest = rest;
        true
    }

    /// Consumes a newline and the bodies of the here-documents that follow it.
    fn line_end(&mut self) -> bool {
        if !self.accept("\n") {
            return false;
        }
        for document in std::mem::take(&mut self.here_documents) {
            let lines = self.rest.split_inclusive('\n');
            let length = lines
                .take_while(|line| line.trim_matches(['\t', '\n']) != document.delimiter)
                .map(str::len)
                .sum();
            let (body, rest) = self.rest.split_at(length);
            let depth = self.contexts.len();
            self.contexts.push(Context::HereDocument);
            self.rest = body;
            while !self.rest.is_empty() {
                if document.is_literal { self.literal_step() } else { self.step() }
            }
            self.contexts.truncate(depth);
            self.rest = rest;
            self.copy(rest.find('\n').map_or(rest.len(), |end| end + 1));
        }
        true
    }

    /// Consumes one placeholder or character of a literal here-document, and escapes what the shell would now
    /// expand.
    fn literal_step(&mut self) {
        if self.placeholder(Context::HereDocument) {
            return;
        }
        if self.rest.starts_with(['\\', '$', '`']) {
            self.bound.script.push('\\');
        }
        if !self.accept("${") {
            self.copy_character();
        }
    }

    fn placeholder(&mut self, context: Context) -> bool {
        let Some((name, rest)) = self.rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) else {
            return false;
        };
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let Some(value) = is_name.then(|| (self.value_of)(name)).flatten() else { return false };
        self.rest = rest;
        if self.contexts.iter().any(|context| matches!(context, Context::Arithmetic(_))) {
            self.bound.script.push_str(&value.parse::<u64>().unwrap_or_default().to_string());
            return true;
        }
        let variable = format!("QUORATE_VALUE_{name}");
        self.bound.script.push_str(&match context {
            // An empty value outside quotes yields no argument, as in orchestrator, which substitutes the
            // text directly.
            Context::Commands | Context::Backticks => format!("${{{variable}:+\"${variable}\"}}"),
            Context::SingleQuotes => format!("'\"${{{variable}}}\"'"),
            Context::EscapeQuotes => format!("'\"${{{variable}}}\"$'"),
            Context::DoubleQuotes | Context::HereDocument | Context::Arithmetic(_) => {
                format!("${{{variable}}}")
            }
        });
        if self.bound.variables.iter().all(|(known, _)| *known != variable) {
            let value = if self.sanitize { sanitize(&value) } else { value.replace('\0', "_") };
            self.bound.variables.push((variable, value));
        }
        true
    }
}
