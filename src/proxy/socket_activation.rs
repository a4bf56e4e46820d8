//! systemd socket activation (sd_listen_fds(3)). systemd keeps the socket open, so no client is refused while
//! the proxy restarts.

use std::{
    env, io,
    os::fd::{OwnedFd, RawFd},
};

use rustix::process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};

/// The first file descriptor that systemd passes.
const LISTEN_FDS_START: RawFd = 3;

/// Returns the inherited socket with this name. Sockets without a name are called `unknown`.
pub fn socket(name: &str) -> anyhow::Result<OwnedFd> {
    let read = |variable: &str| env::var(variable).unwrap_or_default();
    let is_for_this_process = read("LISTEN_PID").parse() == Ok(getpid().as_raw_nonzero().get());
    let count = if is_for_this_process { read("LISTEN_FDS").parse().unwrap_or(0) } else { 0 };
    let index = index_of(name, count, &read("LISTEN_FDNAMES"))?;
    duplicate(LISTEN_FDS_START + index)
        .map_err(|error| anyhow::anyhow!("systemd's socket `{name}` cannot be used: {error}"))
}

fn index_of(name: &str, count: i32, names: &str) -> anyhow::Result<i32> {
    let mut names = names.split(':').filter(|name| !name.is_empty());
    let names: Vec<&str> = (0..count).map(|_| names.next().unwrap_or("unknown")).collect();
    let found = names.iter().position(|other| *other == name).and_then(|index| i32::try_from(index).ok());
    found.ok_or_else(|| match names.is_empty() {
        true => anyhow::anyhow!("systemd passed no socket; start the proxy through its .socket unit"),
        false => anyhow::anyhow!("systemd passed no socket named `{name}`, only: {}", names.join(", ")),
    })
}

/// Duplicates an inherited descriptor, which yields an `OwnedFd` without unsafe code.
fn duplicate(number: RawFd) -> io::Result<OwnedFd> {
    let this = pidfd_open(getpid(), PidfdFlags::empty())?;
    Ok(pidfd_getfd(this, number, PidfdGetfdFlags::empty())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_found_by_name() {
        assert_eq!(index_of("reads", 2, "orders:reads").unwrap(), 1);
        assert_eq!(index_of("unknown", 1, "").unwrap(), 0);
        let other = index_of("users", 2, "orders:reads").unwrap_err().to_string();
        assert!(other.contains("no socket named `users`, only: orders, reads"), "{other}");
        assert!(index_of("orders", 0, "orders").unwrap_err().to_string().contains("no socket;"));
    }
}
