"""Stands in for systemctl on the hosts of `hosts.py`: runs pykvd.service as its unit says."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

UNITS = Path("/etc/systemd/system")
PID, NOTICES, LOG = Path("/run/pykvd.pid"), Path("/run/pykvd.notices"), Path("/run/pykvd.log")
#: ProtectSystem=strict, for the one place that a member is told to write to outside its own.
PROTECT = """
[ "$0" != strict ] || mount -o remount,ro,bind /mnt/backups && exec "$@"
"""


def variables(*files: Path) -> dict[str, str]:
    lines = [line for file in files for line in file.read_text().splitlines()]
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


def is_running() -> bool:
    return PID.exists() and Path("/proc", PID.read_text(), "fd", "0").exists()


def start(*, wait: bool) -> None:
    unit = variables(UNITS / "pykvd.service", *UNITS.glob("pykvd.service.d/*.conf"))
    user, group = unit["User"], unit["Group"]
    state = ("-m", unit["StateDirectoryMode"], f"/var/lib/{unit['StateDirectory']}")
    subprocess.run(["install", "-d", "-o", user, "-g", group, *state], check=True)
    settings = {"PATH": os.environ["PATH"]} | variables(Path(unit["EnvironmentFile"]))
    confined = [
        *("unshare", "--mount", "sh", "-c", PROTECT, unit["ProtectSystem"]),
        *("setpriv", "--reuid", user, "--regid", group, "--clear-groups"),
        *("--inh-caps=-all", "--no-new-privs"),
    ]
    if before := unit.get("ExecStartPre"):
        # The shell expands ${NAME} as systemd does; a "-" before the command ignores its failure.
        command = [*confined, "sh", "-c", before.removeprefix("-").replace("$$", "$")]
        home, must_pass = unit["WorkingDirectory"], before[0] != "-"
        subprocess.run(command, cwd=home, env=settings, stdout=sys.stderr, check=must_pass)
    NOTICES.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, LOG.open("ab") as log:
        manager.bind(str(NOTICES))
        NOTICES.chmod(0o666)
        process = subprocess.Popen(
            [*confined, unit["ExecStart"]],
            cwd=unit["WorkingDirectory"],
            env=settings | {"NOTIFY_SOCKET": str(NOTICES)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        PID.write_text(str(process.pid))
        manager.settimeout(0.2)
        while wait:
            if process.poll() is not None:
                sys.exit("systemctl: pykvd.service has failed")
            with contextlib.suppress(TimeoutError):
                wait = manager.recv(100) != b"READY=1"


def stop() -> None:
    if is_running():
        os.kill(int(PID.read_text()), signal.SIGTERM)
    while is_running():
        time.sleep(0.05)


def main(words: str) -> None:
    if os.geteuid():
        sys.exit("systemctl: access denied")
    if words in ("enable --now --no-block pykvd", "start --no-block pykvd"):
        if not is_running():
            start(wait=False)
    elif words in ("enable --now pykvd", "start pykvd"):
        if not is_running():
            start(wait=True)
    elif words == "show --property SubState --value pykvd":
        print("running" if is_running() else "dead")
    elif words == "show --property MainPID --value pykvd":
        print(PID.read_text())
    elif words in ("stop pykvd", "disable --now pykvd"):
        stop()
    elif words == "restart pykvd":
        stop()
        start(wait=True)
    elif words != "daemon-reload":
        sys.exit(f"systemctl {words}: not known to the stand-in")


if __name__ == "__main__":
    main(" ".join(sys.argv[1:]))
