"""Runs programs as containers would: each with its own network namespace, address and root directory.

scripts/check-deploy starts every check in private network, mount and PID namespaces. Nothing here is
visible to the machine, and every process and mount disappears when the check exits.
"""

import itertools
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

HERE = Path(__file__).resolve().parent
DEPLOY = HERE.parent.parent / "deploy"
PACKAGES = Path(os.environ["PACKAGES"])
IMAGE_ROOT = PACKAGES / "image/root"
QUORATE = IMAGE_ROOT / "usr/bin/quorate"
MARIADB = Path(os.environ["SERVERS"]) / "mariadb"
LOGS = Path(os.environ["LOGS"])
WORK = Path("/run/work")
HOSTS = WORK / "hosts"
GATEWAY = "10.88.0.1"
QUORATE_UID = 65532
STARTED = time.monotonic()


class CheckFailed(Exception):
    """A command failed, or a condition did not hold."""


def run(*argv: object, stdin: str = "", env: Mapping[str, str] | None = None) -> str:
    """Runs a command and returns its output. `env` is added to this process's environment."""
    words = [str(word) for word in argv]
    environment = {**os.environ, **(env or {})}
    done = subprocess.run(words, input=stdin, env=environment, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CheckFailed(f"{' '.join(words)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def failure_of(action: Callable[[], object]) -> str:
    """Returns the error of an action that must fail."""
    try:
        result = action()
    except CheckFailed as error:
        return str(error)
    raise CheckFailed(f"expected a failure, but got: {result}")


def expect(condition: object, description: str) -> None:
    if not condition:
        raise CheckFailed(f"not true: {description}")
    print(f"{time.monotonic() - STARTED:5.1f} s  {description}", flush=True)


def wait_for(description: str, condition: Callable[[], T | None], seconds: float = 60) -> T:
    """Polls until the condition returns a true value, and returns that value."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            result = condition()
            if result:
                expect(result, description)
                return result
            last = repr(result)
        except (CheckFailed, OSError) as error:
            last = str(error)
        if time.monotonic() > deadline:
            raise CheckFailed(f"not true after {seconds} s: {description}\nlast result: {last}")
        time.sleep(0.25)


def spawn(name: str, *argv: object, env: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Starts a process that appends its output to the log `name`."""
    with (LOGS / f"{name}.log").open("ab") as log:
        words = [str(word) for word in argv]
        return subprocess.Popen(words, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def bind(source: Path, target: Path, *, writable: bool = False) -> None:
    if source.is_dir():
        target.mkdir(parents=True, exist_ok=True)
    elif not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    run("mount", "--bind", "-o", "rw" if writable else "ro", source, target)


class Network:
    """A bridge with name resolution. As in Docker and Kubernetes, a name resolves only while it is in use."""

    def __init__(self) -> None:
        WORK.mkdir()
        self.numbers = itertools.count(2)
        self.names: dict[str, dict[str, str]] = {}
        HOSTS.touch()
        self.publish("loopback", {"localhost": "127.0.0.1"})
        bind(HOSTS, Path("/etc/hosts"))
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "bridge0")
        run("ip", "link", "set", "bridge0", "up")

    def publish(self, owner: str, addresses: dict[str, str]) -> None:
        """Replaces the names that `owner` has published."""
        self.names[owner] = addresses
        lines = [f"{ip} {name}\n" for names in list(self.names.values()) for name, ip in names.items()]
        # The file is bind-mounted, so it cannot be renamed. One write of a fixed size replaces its content.
        with HOSTS.open("r+b", buffering=0) as file:
            file.write("".join(lines).ljust(4000, "\n").encode())


class Sandbox:
    """A network namespace with a new address, and a root directory that has only /dev, /proc and names."""

    def __init__(self, network: Network, name: str) -> None:
        number = next(network.numbers)
        self.name = name
        self.ip = f"10.88.0.{number}"
        self.link = f"veth{number}"
        self.root = WORK / f"root-{number}"
        run("ip", "netns", "add", self.link)
        peer = ["peer", "eth0", "netns", self.link]
        run("ip", "link", "add", self.link, "up", "master", "bridge0", "type", "veth", *peer)
        setup = f"link set lo up\naddress add {self.ip}/24 dev eth0\nlink set eth0 up\n"
        run("ip", "-netns", self.link, "-batch", "-", stdin=setup)
        self.mount(HOSTS, "/etc/hosts")
        self.mount(Path("/proc"), "/proc", writable=True)
        for device in ("null", "urandom"):
            self.mount(Path("/dev") / device, f"/dev/{device}", writable=True)
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def mount(self, source: Path, inside: str, *, writable: bool = False) -> None:
        bind(source, self.path(inside), writable=writable)

    def mount_system(self, *directories: str) -> None:
        """Makes these directories of the machine visible, read-only."""
        for directory in map(Path, directories):
            if directory.is_symlink():
                self.path(str(directory)).symlink_to(directory.readlink())
            elif directory.exists():
                self.mount(directory, str(directory))

    def enter(self, uid: int = 0) -> list[str]:
        """Returns the prefix that runs a command in this sandbox."""
        chroot = ["/usr/sbin/chroot", f"--userspec={uid}:{uid}", str(self.root)]
        return ["/usr/bin/nsenter", f"--net=/run/netns/{self.link}", *chroot]


@dataclass(frozen=True)
class Image:
    """The metadata of a container image, and a function that provides its files."""

    entrypoint: Sequence[str]
    arguments: Sequence[str]
    uid: int
    path: str
    unpack: Callable[[Sandbox], None]


def unpack_quorate(sandbox: Sandbox) -> None:
    for directory in IMAGE_ROOT.iterdir():
        if directory.name in ("etc", "var"):
            # These need mount points, so they are copied.
            run("cp", "--archive", directory, sandbox.root)
        else:
            sandbox.mount(directory, directory.name)


def unpack_mariadb(sandbox: Sandbox) -> None:
    sandbox.mount_system("/usr", "/bin", "/lib", "/lib64", "/etc/alternatives", "/etc/passwd")
    sandbox.mount(MARIADB, "/opt/mariadb")
    sandbox.mount(HERE / "stand-ins/mariadb-entrypoint", "/entrypoint")
    sandbox.mount(HERE / "stand-ins/my.cnf", "/etc/mysql/my.cnf")
    sandbox.path("/etc/mysql/conf.d").mkdir()
    sandbox.path("/tmp").mkdir()


# The root directory belongs to root, so the user of the Quorate image can write only to its volumes.
SERVE = ["serve", "--config", "/etc/quorate/quorate.toml"]
IMAGES = {
    "quorate": Image(["/usr/bin/quorate"], SERVE, QUORATE_UID, "/usr/bin", unpack_quorate),
    "mariadb": Image(["/entrypoint"], [], 0, "/opt/mariadb/bin:/usr/bin:/bin", unpack_mariadb),
}


class Container(Sandbox):
    """One run of an image. Mount its volumes, and then call `start`."""

    process: subprocess.Popen[bytes]

    def __init__(self, network: Network, name: str, image: str, environment: Mapping[str, str]) -> None:
        super().__init__(network, name)
        self.image = IMAGES[image.split(":")[0]]
        self.environment = {"PATH": self.image.path, **environment}
        self.image.unpack(self)

    def start(self, entrypoint: Sequence[str] | None, arguments: Sequence[str] | None) -> None:
        default_arguments = [] if entrypoint else self.image.arguments
        command = [*(entrypoint or self.image.entrypoint), *(arguments or default_arguments)]
        self.process = spawn(self.name, *self.enter(self.image.uid), *command, env=self.environment)

    def execute(self, *command: str) -> str:
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return run("env", "-i", *variables, *self.enter(self.image.uid), *command)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        """Signals the process, waits for it, and releases the address. Returns the exit code."""
        self.process.send_signal(how)
        code = self.process.wait(timeout=30)
        run("ip", "link", "delete", self.link)
        return code
