//! Runs scripts with placeholders in real shells: a value must arrive as text, whatever quoting surrounds its
//! placeholder.

use std::process::Command;

use quorate_model::shell::bind;

const VALUE: &str = "a  'b' \"c\" $((6*7)) $(echo 42) `echo 42`; * \\ $HOME\nEND\nx[$(echo 42)]";

fn run(shell: &str, script: &str) -> String {
    let value_of = |name: &str| match name {
        "v" => Some(VALUE.to_owned()),
        "port" => Some("3306".to_owned()),
        "empty" => Some(String::new()),
        _ => None,
    };
    let bound = bind(script, value_of);
    let output = Command::new(shell).args(["-c", &bound.script]).envs(bound.variables).output().unwrap();
    assert!(output.status.success(), "{}: {}", bound.script, String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn values_arrive_as_text() {
    for shell in ["bash", "sh"] {
        for (script, expected) in [
            ("printf %s {v}", "VALUE"),
            ("printf %s '<{v}>'", "<VALUE>"),
            ("printf %s \"it's {v}\"", "it's VALUE"),
            ("printf %s \\'{v}", "'VALUE"),
            ("printf %s '{\"text\": \"{v}\"}'", "{\"text\": \"VALUE\"}"),
            ("printf %s \"$(printf %s '{v}') {v}\"", "VALUE VALUE"),
            ("printf %s \"`printf %s {v}`\"", "VALUE"),
            ("# it's a comment\n(printf %s {v})", "VALUE"),
            ("cat <<END\n'{v}' $((1+1))\nEND\nprintf %s '{v}'", "'VALUE' 2\nVALUE"),
            ("cat <<'END'\n{v} $HOME `x` ${v}\nEND", "VALUE $HOME `x` ${v}\n"),
            ("printf %s $(( ({port} + 1) + {v} ))", "3307"),
            ("v=own; printf %s ${v} \"${v}\" ${unset:-{port}} {other}", "ownown3306{other}"),
            ("set -- {empty} '{empty}'; printf %s $#", "1"),
        ] {
            assert_eq!(run(shell, script), expected.replace("VALUE", VALUE), "{shell}: {script}");
        }
    }
    assert_eq!(run("bash", "printf %s $'\\'{v}\\t'"), format!("'{VALUE}\t"));
}

#[test]
fn a_second_shell_gets_nothing_to_evaluate() {
    for script in ["eval echo {v}", "sh -c 'echo {v}'", "echo \"echo {v}\" | sh"] {
        let output = run("bash", script);
        assert!(output.starts_with("a _b_ _c_ ___6_7__ __echo 42_"), "{script}: {output}");
    }
}

#[test]
fn values_reach_a_shell_whose_environment_was_cleared() {
    let script = bind("printf %s {v}", |_| Some(VALUE.to_owned())).self_contained();
    let output = Command::new("/bin/sh").env_clear().args(["-c", &script]).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), VALUE);
}
