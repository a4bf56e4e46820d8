//! Tests of how shell commands are recognised. tests/hook_quoting.rs runs bound scripts in real shells.

use super::*;

#[test]
fn the_script_of_a_shell_is_found() {
    for (line, index) in [
        ("/bin/bash -c script", Some(2)),
        ("/bin/sh -ec script name argument", Some(2)),
        ("/bin/bash -o pipefail -c -- script", Some(5)),
        ("/bin/bash -c -o pipefail script", Some(4)),
        ("/usr/bin/sudo -n bash -c script", Some(4)),
        ("/bin/bash /etc/hook.sh argument", None),
        ("/bin/bash /etc/hook.sh -c cluster", None),
        ("/usr/bin/notify -c channel", None),
    ] {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(script_index(&words), index, "{line}");
    }
}

#[test]
fn a_second_evaluation_is_recognised() {
    for (script, expected) in [
        ("ssh db1 'echo {a}'", true),
        ("echo {a} | sh", true),
        ("sudo /bin/bash -c \"echo {a}\"", true),
        ("true;eval echo {a}", true),
        ("bash /etc/hook.sh {a}", false),
        ("/etc/hook.sh '{a}' >> /tmp/log", false),
    ] {
        assert_eq!(evaluates_again(script), expected, "{script}");
    }
}

#[test]
fn a_command_that_forwards_its_arguments_to_a_shell_is_recognised() {
    for (line, expected) in [
        ("/usr/bin/ssh lb1 repoint", true),
        ("/usr/bin/sudo su -c repoint", true),
        ("/usr/bin/ssh lb1 sh -c repoint", true),
        ("/usr/bin/sudo bash -c ssh", false),
        ("/etc/hook.sh argument", false),
    ] {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(forwards_to_shell(&words), expected, "{line}");
    }
}
