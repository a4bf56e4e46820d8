//! Tests the systemd notifications for readiness and the watchdog, and reloading on SIGHUP.

use std::{
    collections::BTreeSet,
    os::unix::net::UnixDatagram,
    path::Path,
    time::{Duration, Instant},
};

use crate::node::{Group, Node, until};

struct NotifySocket(UnixDatagram);

impl NotifySocket {
    fn attach(node: &mut Node) -> Self {
        let path = node.folder.join("manager");
        let _ = std::fs::remove_file(&path);
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let variable = |name: &str, value: &Path| (name.to_owned(), value.to_str().unwrap().to_owned());
        node.environment =
            vec![variable("NOTIFY_SOCKET", &path), variable("WATCHDOG_USEC", Path::new("2000000"))];
        Self(socket)
    }

    fn receive(&self) -> Option<String> {
        let mut buffer = [0; 512];
        let length = self.0.recv(&mut buffer).ok()?;
        Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
    }

    /// Receives notifications until one contains `last`, and returns all of them.
    fn until(&self, last: &str) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        until(last, || {
            let received = self.receive();
            let found = received.as_ref().is_some_and(|message| message.contains(last));
            all.extend(received);
            found
        });
        all
    }
}

#[test]
fn a_node_is_ready_when_it_has_caught_up_and_lives_while_its_loops_answer() {
    let mut group = Group::start(3, None);
    group.nodes[2].kill();
    let socket = NotifySocket::attach(&mut group.nodes[2]);
    group.nodes[2].start();
    socket.until("READY=1\nSTATUS=belongs to no group yet");
    socket.until("WATCHDOG=1");

    group.init();
    group.wait_for_leader();
    for node in &mut group.nodes {
        node.kill();
    }
    group.nodes[2].start();
    let alone = socket.until("WATCHDOG=1");
    assert!(!alone.iter().any(|message| message.contains("READY")), "there is no majority: {alone:?}");
    socket.until("STATUS=not ready: ");
    socket.until("\nEXTEND_TIMEOUT_USEC=");
    group.nodes[0].start();
    socket.until("READY=1\nSTATUS=caught up with its group");

    // A stopped process sends no watchdog notifications, so systemd would kill it.
    group.nodes[2].signal("STOP");
    while socket.receive().is_some() {}
    let began = Instant::now();
    assert_eq!(socket.receive(), None);
    assert!(began.elapsed() >= Duration::from_millis(900));
    group.nodes[2].signal("CONT");
    socket.until("WATCHDOG=1");
}

#[test]
fn a_wiped_node_is_not_ready() {
    let mut group = Group::start(3, None);
    group.init();
    let leader = group.wait_for_leader();
    let node = &mut group.nodes[leader % 3];
    node.kill();
    std::fs::remove_dir_all(node.folder.join("data")).unwrap();
    let socket = NotifySocket::attach(node);
    node.start();
    let told = socket.until("STATUS=");
    assert!(told.iter().all(|message| !message.contains("READY")), "{told:?}");
}

#[test]
fn sighup_reloads_commands_and_roles_and_a_broken_file_changes_nothing() {
    let group = Group::start(1, None);
    group.init();
    group.wait_for_leader();
    let node = &group.nodes[0];
    let original = std::fs::read_to_string(node.config()).unwrap();
    let reload = |text: String, logged: &str| {
        let before = node.log().matches(logged).count();
        std::fs::write(node.config(), text).unwrap();
        node.signal("HUP");
        until(logged, || node.log().matches(logged).count() > before);
    };
    let set_sink = || {
        group.at(1, &["policy", "set", r#"sinks={"a": {"to": {"command": "note"}, "events": ["policy"]}}"#])
    };
    let warned = set_sink();
    assert!(
        warned.code == 0 && warned.err.contains("node 1: sink `a` names command `note`"),
        "{}",
        warned.err
    );

    let marker = node.folder.join("noted");
    let with_command = format!("commands.note = ['/bin/sh', '-c', ': > $0', {marker:?}]\n{original}");
    reload(with_command.clone(), "was reloaded");
    reload(format!("commands.note = ['relative']\n{original}"), "was not reloaded");
    let quiet = set_sink();
    assert_eq!((quiet.code, quiet.err.as_str()), (0, ""));
    assert_eq!(group.at(1, &["policy", "set", "lag_s=11"]).code, 0);
    until("the command has run", || marker.exists());

    reload(format!("{with_command}\n[rights]\nadmins = ['someone']\nviewers = ['*']\n"), "was reloaded");
    assert_ne!(group.at(1, &["policy", "set", "lag_s=12"]).code, 0);
    assert_eq!(group.at(1, &["policy", "get"]).code, 0);
}
