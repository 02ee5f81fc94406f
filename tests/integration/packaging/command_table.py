"""Every `pykvctl` command, and a server to try the commands on."""

import shlex
import sys

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, running
from tests.harness.ports import free_port

#: Run in this order. Behind `!` is a part of the error that the whole package gives, too.
WORKING = """
--help
completion bash
help get
version
options
put /a/k 1
put /a/k 2
increment n --ttl 60
get /a/k -w json
get /a/k -w fields
get /a/k -w protobuf
get /a/k --cacert ca.pem --cert me.crt --key me.key
txn
tree /a/
export /a/ a.yaml
export /a/ a.json
import a.yaml /a/
import a.json /a/ --prune
history /a/k
diff 2 0 /a/ --prefix
undo /a/k
revert /a/ --at 0s --dry-run
del /b/ --prefix
compaction 2
lease grant 600
lease list
lease timetolive {lease}
lease keep-alive --once {lease}
lease revoke {lease}
lock l -- {python} -c pass
register r v -- {python} -c pass
put __failed/jobs/a/1 job
queue failed jobs
queue retry jobs --all
queue status jobs
queue put jobs job
queue list
queue metrics jobs
queue show jobs
queue cancel jobs jobs/1
schedule status nightly ! there is no schedule
schedule list
init 127.0.0.1
hosts apply 127.0.0.2 --dir pykvd-cluster ! is not a host
hosts install . --dir pykvd-cluster ! neither a wheel
hosts restore --latest --dir pykvd-cluster ! name an archive
hosts recover --dir lost ! needs a host
hosts remove 127.0.0.1 --dir pykvd-cluster ! the only host
endpoint health
endpoint status -w table
endpoint hashkv
top --interval=1ms
slow
cluster-health
move-leader {member}
member list
member leave ! member
member update {member} --peer-urls={peer}
member promote {member} ! can only promote a learner
member remove 1 ! member not found
downgrade validate 1.0 ! etcdserver:
downgrade enable 1.0 ! etcdserver:
downgrade cancel
alarm list
alarm disarm
defrag
quota set /q/ --keys 1
quota list
quota delete /q/
snapshot save s.db
set os linux
mk new linux
update os bsd
ls /
rm os
mkdir d ! put
setdir d ! put
updatedir d ! lease
rmdir d ! del
exec-watch d ! watch
check datascale
member add n2 --learner --peer-urls={unused}
role add r
role grant-permission r read k
role get r
role list
role revoke-permission r k
user add u:p
user passwd u --interactive=false
user grant-role u r
user get u
user list
user revoke-role u r
user delete u
role delete r
auth status
whoami
user add root:p
auth enable
auth disable --user root:p
user delete root
auth app shop /shop/
auth init
""".strip().splitlines()
#: Commands that go on or draw, and a part of what they show.
ON_A_TERMINAL = {
    "--help": "doctor",
    "doctor": "leader: default",
    "top": "default",
    "watch k --rev=1": "PUT",
    "elect e candidate": "candidate",
    "follow k -- /bin/cat": '"k": "v"',
    "schedule run s 1h -- /bin/echo has run": "has run",
}
#: Commands that print nothing for long, but write keys below /written/.
WRITING = ("check perf --prefix /written/", "make-mirror --prefix k --dest-prefix /written/ {url}")
NEED_THE_SERVER = """
backup list .
backup verify .
backup prune . --keep=7d
backup retire . --timeline=a --successor=b
backup restore . --latest --data-dir new
backup restore . --latest --into {url} --prefix /a/
defrag --data-dir .
get k --discovery-srv localhost
hashkv s.db
migrate --data-dir . --target-version 3.6
migrate-from {url} --data-dir new
snapshot convert s.db new
snapshot get s.db k
snapshot hashkv s.db
snapshot restore s.db
snapshot salvage s.db new
snapshot save new --format etcd
snapshot status s.db
snapshot verify s.db
ui
verify --data-dir .
""".strip().splitlines()


@pytest.fixture
def server():
    with running(PYKVD, ["--bcrypt-cost=4"]) as started:
        yield started


@pytest.fixture
def process(program, server, tmp_path):
    """Gives the arguments of `subprocess` for a command line, with a new server as the endpoint."""
    with Client(server.endpoint) as client:
        client.put("k", "v")
        values = {
            "url": server.url,
            "peer": f"http://127.0.0.1:{server.peer_port}",
            "unused": f"http://127.0.0.1:{free_port()}",
            "member": f"{client.cluster.members()[0].id:x}",
            "lease": f"{client.lease(3600).id:x}",
            "python": sys.executable,
        }
        yield lambda line: {
            "args": [program, *(word.format(**values) for word in shlex.split(line))],
            "env": {
                "ETCDCTL_ENDPOINTS": server.url,
                "ETCDCTL_DIAL_TIMEOUT": "30s",
                "TERM": "xterm",
            },
            "cwd": tmp_path,
            "text": True,
            "errors": "replace",
        }
