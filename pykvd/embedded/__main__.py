"""`python -m pykvd.embedded`, which is `make cluster`: three members in one process."""

import logging
import signal
import sys
import time
from pathlib import Path

import click

from pykvd.common.corruption import DamagedError
from pykvd.common.etcd.errors import RpcError
from pykvd.common.files.oserrors import opening
from pykvd.common.formats import NewerFormatError
from pykvd.common.logs import LEVELS, ROOT, Event, open_log
from pykvd.config import Config
from pykvd.embedded.background import THREAD
from pykvd.embedded.cluster import BackgroundCluster
from pykvd.net.listening import check_free
from pykvd.server.forming.initial_cluster import BootstrapError
from pykvd.store.wal import WalError

#: The default ports of `make cluster`: for each member, one for clients and one for peers.
PORTS = (2379, 2380, 22379, 22380, 32379, 32380)
PORT_TAKEN = "stop the server that has this port, or pass other --ports and an unused --data-dir"
#: Seconds between two polls for members that have ended by themselves.
INTERVAL = 0.5
SIGNALS = (signal.SIGINT, signal.SIGTERM)


@click.command()
@click.option("--data-dir", default="cluster.etcd", show_default=True, help="Data directory.")
@click.option(
    "--ports",
    nargs=len(PORTS),
    type=click.IntRange(1, 65535),
    default=PORTS,
    show_default=True,
    help="Client and peer ports of n1, n2 and n3, on 127.0.0.1.",
)
@click.option("--log-level", type=click.Choice(list(LEVELS)), default="info", show_default=True)
def main(data_dir: str, ports: tuple[int, ...], log_level: str) -> None:
    """Run three members on this machine, without TLS or users. Ctrl-C stops them."""
    if len(set(ports)) < len(ports) or not data_dir:
        raise click.UsageError("the ports must differ, and --data-dir must not be empty")
    for number in SIGNALS:
        signal.signal(number, _interrupt_once)
    pairs = list(zip(ports[::2], ports[1::2], strict=True))
    cluster = BackgroundCluster(len(pairs), Config(), Path(data_dir), ports=pairs)
    started = False
    try:
        # Check the ports before any member starts. If another program had one, the other members
        # would dial that program, and store it as their peer.
        for member in cluster:
            check_free((*member.config.listen_client_urls, *member.config.listen_peer_urls))
        # Close the log before the members end, because members that are ended together would log
        # complaints about each other.
        with open_log(log_level, "console", background=True):
            for handler in logging.getLogger(ROOT).handlers:
                handler.addFilter(lambda record: started or not _is_early_dial(record, cluster))
                handler.addFilter(_name_member)
            cluster.start()
            started = True
            click.echo(_welcome(cluster, data_dir))
            _wait(cluster)
    except KeyboardInterrupt:
        pass
    except OSError as error:
        hint = f"; hint: {PORT_TAKEN}" if "already in use" in str(error) else ""
        raise click.ClickException(opening(error) + hint) from None
    except (WalError, DamagedError, NewerFormatError, BootstrapError, RpcError) as error:
        raise click.ClickException(str(error)) from None
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        cluster.close()


def _interrupt_once(*_: object) -> None:
    """Raise KeyboardInterrupt for the first signal only, because `make` forwards each one again."""
    for number in SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def _is_early_dial(record: logging.LogRecord, cluster: BackgroundCluster) -> bool:
    """Whether a log record only says that a member dialled a peer which does not listen yet.

    If that peer never listens, `start` raises the reason.
    """
    refusals = [f"{each.config.listen_peer_urls[0]}: connection refused" for each in cluster]
    return isinstance(record.msg, Event) and record.msg.fields.get("error") in refusals


def _name_member(record: logging.LogRecord) -> bool:
    """Prefix a log record's text with the name of the member whose thread writes it."""
    thread, _, name = (record.threadName or "").partition(" ")
    if thread == THREAD and isinstance(record.msg, Event):
        record.msg = Event(f"{name}: {record.msg.text}", record.msg.fields)
    return True


def _welcome(cluster: BackgroundCluster, data_dir: str) -> str:
    pykvctl = Path(sys.executable).with_name("pykvctl")
    if pykvctl.parent.parent.is_relative_to(Path.cwd()):
        pykvctl = pykvctl.relative_to(Path.cwd())
    return f"""
Three members are running, with their data in {data_dir}.
In another terminal:
  {pykvctl} --endpoints {cluster.endpoints[0]} member list -w table
The console is at http://{cluster.endpoints[0]}/ui
Ctrl-C stops them.
"""


def _wait(cluster: BackgroundCluster) -> None:
    """Report members that end by themselves, until none is left."""
    running = list(cluster)
    while running:
        time.sleep(INTERVAL)
        for member in [each for each in running if not each.running]:
            running.remove(member)
            click.echo(f"{member.name} has ended: {member.failure}", err=True)
    raise click.ClickException("no member is left")


if __name__ == "__main__":
    main()
