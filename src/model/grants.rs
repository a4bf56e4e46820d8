//! Parses the output of `SHOW GRANTS`. The lines themselves are not kept, because on MariaDB they contain
//! password hashes.

use std::collections::BTreeSet;

/// An account's effective privileges, including those of active roles. Names are normalized, as in
/// `REPLICATION SLAVE ADMIN`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants {
    global: BTreeSet<String>,
    /// Privileges per schema. The schema name may be a `LIKE` pattern.
    schemas: Vec<(String, BTreeSet<String>)>,
    /// Partial revokes of global privileges (MySQL).
    revoked: Vec<(String, BTreeSet<String>)>,
}

const ALL: &str = "ALL PRIVILEGES";

impl Grants {
    /// Parses the rows of `SHOW GRANTS`. Only global and schema-level grants are kept; grants of columns,
    /// tables, routines, roles and proxies are ignored.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let mut grants = Self::default();
        for line in lines {
            let Some((is_grant, privileges, schema)) = parse_line(line) else { continue };
            match (is_grant, schema.as_deref()) {
                (true, None) => grants.global.extend(privileges),
                (true, Some(schema)) => grants.schemas.push((schema.to_owned(), privileges)),
                (false, Some(schema)) => grants.revoked.push((schema.to_owned(), privileges)),
                (false, None) => {}
            }
        }
        grants
    }

    /// Returns whether the privilege is granted globally.
    pub fn has(&self, privilege: &str) -> bool {
        holds(&self.global, &normalize_privilege(privilege))
    }

    /// Returns whether the privilege is granted on the whole schema.
    pub fn has_on(&self, schema: &str, privilege: &str) -> bool {
        let privilege = normalize_privilege(privilege);
        let listed_in = |list: &[(String, BTreeSet<String>)]| {
            list.iter().any(|(pattern, held)| is_like(schema, pattern) && holds(held, &privilege))
        };
        listed_in(&self.schemas) || holds(&self.global, &privilege) && !listed_in(&self.revoked)
    }

    /// Returns whether the account may run `SET PERSIST_ONLY` on MySQL. `SUPER` replaces neither of the two
    /// privileges. A failover does not need this.
    pub fn may_persist(&self) -> bool {
        self.has("SYSTEM_VARIABLES_ADMIN") && self.has("PERSIST_RO_VARIABLES_ADMIN")
    }
}

fn holds(held: &BTreeSet<String>, privilege: &str) -> bool {
    held.contains(privilege) || held.contains(ALL)
}

/// Normalizes a privilege name. MySQL writes dynamic privileges with underscores, MariaDB uses spaces, and
/// `READ_ONLY ADMIN` has both.
fn normalize_privilege(privilege: &str) -> String {
    let upper = privilege.trim().to_ascii_uppercase().replace('_', " ");
    match upper.as_str() {
        "ALL" => ALL.to_owned(),
        // MariaDB 10.5.2 and later show either spelling, depending on the version.
        "REPLICA MONITOR" => "SLAVE MONITOR".to_owned(),
        "REPLICATION REPLICA ADMIN" => "REPLICATION SLAVE ADMIN".to_owned(),
        "REPLICATION REPLICA" => "REPLICATION SLAVE".to_owned(),
        _ => upper,
    }
}

/// Parses one line into whether it is a `GRANT` (not a `REVOKE`), its privileges, and its schema (`None` for
/// `*.*`).
fn parse_line(line: &str) -> Option<(bool, BTreeSet<String>, Option<String>)> {
    let tokens = tokenize(line);
    let verb = tokens.first()?.bare()?;
    let is_grant = match verb.to_ascii_uppercase().as_str() {
        "GRANT" => true,
        "REVOKE" => false,
        _ => return None,
    };
    let on = tokens.iter().position(|word| word.is("ON"))?;
    let (schema, object) = match &tokens[on + 1..] {
        [schema, Token::Punctuation('.'), object, ..] => (schema, object),
        // For example `PROCEDURE schema.name`, which is not a schema-level grant.
        _ => return None,
    };
    if !object.is("*") {
        return None;
    }
    let mut privileges = BTreeSet::new();
    for privilege in tokens[1..on].split(|word| matches!(word, Token::Punctuation(','))) {
        // Skip column privileges such as `SELECT (a, b)`. Each of their parts contains a parenthesis or a
        // quoted name.
        if privilege.iter().all(|word| word.bare().is_some()) && !privilege.is_empty() {
            let names: Vec<&str> = privilege.iter().filter_map(Token::bare).collect();
            privileges.insert(normalize_privilege(&names.join(" ")));
        }
    }
    let schema = match schema {
        Token::Bare(name) if name == "*" => None,
        Token::Bare(name) | Token::Quoted(name) => Some(name.clone()),
        Token::Punctuation(_) => return None,
    };
    Some((is_grant, privileges, schema))
}

#[derive(Debug, PartialEq)]
enum Token {
    Bare(String),
    Quoted(String),
    Punctuation(char),
}

impl Token {
    fn bare(&self) -> Option<&str> {
        match self {
            Self::Bare(text) => Some(text),
            _ => None,
        }
    }

    fn is(&self, word: &str) -> bool {
        self.bare().is_some_and(|text| text.eq_ignore_ascii_case(word))
    }
}

/// Splits a line into words, quoted names and punctuation. A quoted name may contain anything, including
/// keywords.
fn tokenize(line: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = line.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '`' | '"' | '\'' => {
                let mut name = String::new();
                while let Some(inner) = rest.next() {
                    if inner != c {
                        name.push(inner);
                    } else if rest.next_if_eq(&c).is_some() {
                        name.push(c);
                    } else {
                        break;
                    }
                }
                tokens.push(Token::Quoted(name));
            }
            c if c.is_whitespace() => {}
            ',' | '.' | '(' | ')' | '@' => tokens.push(Token::Punctuation(c)),
            c => {
                let mut word = String::from(c);
                while let Some(next) = rest.next_if(|next| {
                    !next.is_whitespace() && !matches!(next, ',' | '.' | '(' | ')' | '@' | '`')
                }) {
                    word.push(next);
                }
                tokens.push(Token::Bare(word));
            }
        }
    }
    tokens
}

/// Matches a schema name against a grant's `LIKE` pattern, in which `%` and `_` are wildcards unless escaped
/// with a backslash.
fn is_like(name: &str, pattern: &str) -> bool {
    let mut pattern_rest = pattern.chars();
    match pattern_rest.next() {
        None => name.is_empty(),
        Some('%') => {
            let rest = pattern_rest.as_str();
            let mut ends = name.char_indices().map(|(at, _)| at).chain([name.len()]);
            ends.any(|at| is_like(&name[at..], rest))
        }
        Some(c) => {
            let (wild, wanted) = match c {
                '_' => (true, c),
                '\\' => (false, pattern_rest.next().unwrap_or('\\')),
                _ => (false, c),
            };
            let mut name_rest = name.chars();
            let fits = name_rest.next().is_some_and(|first| wild || first.eq_ignore_ascii_case(&wanted));
            fits && is_like(name_rest.as_str(), pattern_rest.as_str())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_of_both_flavours_are_read() {
        let mysql = Grants::parse([
            "GRANT SELECT, INSERT, RELOAD ON *.* TO `t`@`%` WITH GRANT OPTION",
            "GRANT CONNECTION_ADMIN,REPLICATION_SLAVE_ADMIN ON *.* TO `t`@`%`",
            r"GRANT ALL PRIVILEGES ON `quo\_rate`.* TO `t`@`%`",
            "REVOKE SELECT ON `mysql`.* FROM `t`@`%`",
            "GRANT SELECT (`a`), INSERT (`a`), DELETE ON `app`.`t3` TO `t`@`%`",
            "GRANT EXECUTE ON PROCEDURE `sys`.`ps_setup_save` TO `t`@`%`",
            "GRANT `ops`@`%`,`r-2`@`%` TO `t`@`%`",
            "GRANT PROXY ON ``@`` TO `t`@`%` WITH GRANT OPTION",
        ]);
        for privilege in ["RELOAD", "reload", "CONNECTION_ADMIN", "REPLICATION SLAVE ADMIN"] {
            assert!(mysql.has(privilege), "{privilege}");
        }
        for privilege in ["EXECUTE", "DELETE", "PROXY", "SYSTEM_VARIABLES_ADMIN"] {
            assert!(!mysql.has(privilege), "{privilege}");
        }
        assert!(mysql.has_on("performance_schema", "SELECT") && !mysql.has_on("mysql", "SELECT"));
        assert!(mysql.has_on("quo_rate", "CREATE") && !mysql.has_on("quoXrate", "CREATE"));

        let mariadb = Grants::parse([
            "GRANT `ops` TO `t`@`%`",
            "GRANT SLAVE MONITOR, READ_ONLY ADMIN ON *.* TO `t`@`%` IDENTIFIED BY PASSWORD '*2D8EF61A'",
            "GRANT RELOAD ON *.* TO `ops`",
            "GRANT REPLICATION SLAVE ON *.* TO PUBLIC",
            "SET DEFAULT ROLE `ops` FOR `t`@`%`",
            "GRANT ALL PRIVILEGES ON `quorate%`.* TO t@`%`",
        ]);
        for privilege in
            ["SLAVE MONITOR", "READ_ONLY ADMIN", "READ ONLY ADMIN", "RELOAD", "REPLICATION SLAVE"]
        {
            assert!(mariadb.has(privilege), "{privilege}");
        }
        assert!(!mariadb.has("REPLICATION SLAVE ADMIN") && mariadb.has_on("quorate", "INSERT"));
        assert!(!format!("{mariadb:?}").contains("2D8EF61A"), "a password hash was kept");
    }

    #[test]
    fn persisting_needs_both_dynamic_privileges() {
        for (privileges, expected) in [
            ("PERSIST_RO_VARIABLES_ADMIN,SYSTEM_VARIABLES_ADMIN", true),
            ("ALL PRIVILEGES", true),
            ("SYSTEM_VARIABLES_ADMIN", false),
            ("SUPER,PERSIST_RO_VARIABLES_ADMIN", false),
        ] {
            let line = format!("GRANT {privileges} ON *.* TO `t`@`%`");
            assert_eq!(Grants::parse([line.as_str()]).may_persist(), expected, "{privileges}");
        }
    }

    #[test]
    fn quoted_names_may_contain_keywords() {
        let odd = Grants::parse([
            "GRANT SELECT ON ` ON *.* TO ``x``, SUPER `.* TO `a ON *.*`@`%`",
            "GRANT SUPER",
            "GRANT SUPER ON",
            "GRANT SUPER ON *",
            "REVOKE",
            "",
            "GRANT SELECT ON `unended",
        ]);
        assert!(!odd.has("SUPER") && !odd.has("SELECT"));
        assert!(odd.has_on(" ON *.* TO `x`, SUPER ", "SELECT"));
    }

    #[test]
    fn grants_are_parsed_with_random_schema_names() {
        let mut seed = 7_u64;
        let mut next = |limit: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize % limit
        };
        let letters = ['a', 'Z', '`', ' ', ',', '.', '(', ')', '\'', '"', '@', '*', 'ä', '-'];
        let privileges =
            ["SELECT", "REPLICATION SLAVE", "SYSTEM_VARIABLES_ADMIN", "READ_ONLY ADMIN", "PROCESS"];
        for _ in 0..2_000 {
            let schema: String = (0..1 + next(6)).map(|_| letters[next(letters.len())]).collect();
            let (global, own) = (privileges[next(5)], privileges[next(5)]);
            let quoted = schema.replace('`', "``");
            let lines = [
                format!("GRANT USAGE,{global} ON *.* TO `{quoted}`@`%` IDENTIFIED BY PASSWORD '*ON'"),
                format!("GRANT {own}, TRIGGER ON `{quoted}`.* TO `{quoted}`@`{quoted}`"),
            ];
            let grants = Grants::parse(lines.iter().map(String::as_str));
            for privilege in privileges {
                assert_eq!(grants.has(privilege), privilege == global, "{lines:?}");
                let either = privilege == global || privilege == own;
                assert_eq!(grants.has_on(&schema, privilege), either, "{privilege} on {schema:?}: {lines:?}");
            }
        }
    }
}
