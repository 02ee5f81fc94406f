"""The topic and an example of each command, for the help and docs/reference/commands.md."""

from typing import NamedTuple

#: The topics by which the help groups the commands, in the order in which they are shown.
TOPICS = (
    "Keys",
    "Key history",
    "Leases, locks, elections",
    "Queues and schedules",
    "Cluster",
    "Maintenance",
    "Offline tools",
    "Users and roles",
    "v2 compatibility",
    "This program",
)
(KEYS, HISTORY, LEASES, QUEUES, CLUSTER, MAINTENANCE, FILES, ACCESS, V2, PROGRAM) = TOPICS


class CatalogEntry(NamedTuple):
    """A command's topic, and one command line that shows its use."""

    topic: str
    example: str
    #: Whether `pykvctl --help` leaves the command out.
    hidden: bool = False


CATALOG: dict[str, CatalogEntry] = {
    "get": CatalogEntry(KEYS, "pykvctl get /app/ --prefix --keys-only"),
    "put": CatalogEntry(KEYS, "pykvctl put /app/color blue --prev-kv"),
    "increment": CatalogEntry(KEYS, "pykvctl increment /app/visits --by 5 --ttl 60"),
    "del": CatalogEntry(KEYS, "pykvctl del /app/ --prefix"),
    "txn": CatalogEntry(
        KEYS, 'printf \'mod("k") > "0"\\n\\nput k new\\n\\nget k\\n\\n\' | pykvctl txn'
    ),
    "watch": CatalogEntry(
        KEYS, "pykvctl watch /app/ --prefix -- sh -c 'echo $ETCD_WATCH_KEY changed'"
    ),
    "follow": CatalogEntry(KEYS, "pykvctl follow /app/ -- ./render.sh"),
    "ls": CatalogEntry(KEYS, "pykvctl ls /app -p"),
    "tree": CatalogEntry(KEYS, "pykvctl tree /registry/ --depth 2"),
    "export": CatalogEntry(KEYS, "pykvctl export /app/ app.yaml"),
    "import": CatalogEntry(KEYS, "pykvctl import app.yaml /app/ --prune --dry-run"),
    "make-mirror": CatalogEntry(KEYS, "pykvctl make-mirror --prefix /app/ 10.0.0.9:2379"),
    "migrate-from": CatalogEntry(
        KEYS, "pykvctl migrate-from etcd.example:2379 --data-dir new.etcd"
    ),
    "history": CatalogEntry(HISTORY, "pykvctl history /app/color"),
    "diff": CatalogEntry(HISTORY, "pykvctl diff 120 0 /app/ --prefix"),
    "revert": CatalogEntry(HISTORY, "pykvctl revert /app/ --at 10m --dry-run"),
    "undo": CatalogEntry(HISTORY, "pykvctl undo /app/color"),
    "compaction": CatalogEntry(HISTORY, "pykvctl compaction 120"),
    "lease grant": CatalogEntry(LEASES, "pykvctl lease grant 60"),
    "lease revoke": CatalogEntry(LEASES, "pykvctl lease revoke 694d8bd16d5f6d0b"),
    "lease timetolive": CatalogEntry(LEASES, "pykvctl lease timetolive 694d8bd16d5f6d0b --keys"),
    "lease list": CatalogEntry(LEASES, "pykvctl lease list"),
    "lease keep-alive": CatalogEntry(LEASES, "pykvctl lease keep-alive 694d8bd16d5f6d0b"),
    "lock": CatalogEntry(LEASES, "pykvctl lock locks/backup -- ./backup.sh"),
    "register": CatalogEntry(LEASES, "pykvctl register services/web/a 10.0.0.1:80 -- ./serve"),
    "elect": CatalogEntry(LEASES, "pykvctl elect elections/scheduler $(hostname)"),
    "queue list": CatalogEntry(QUEUES, "pykvctl queue list queues/"),
    "queue show": CatalogEntry(QUEUES, "pykvctl queue show queues/mail"),
    "queue status": CatalogEntry(QUEUES, "pykvctl queue status queues/mail"),
    "queue metrics": CatalogEntry(QUEUES, "pykvctl queue metrics queues/ schedules/"),
    "queue put": CatalogEntry(QUEUES, "pykvctl queue put queues/mail hello --delay 10m"),
    "queue cancel": CatalogEntry(QUEUES, "pykvctl queue cancel queues/mail KEY"),
    "queue failed": CatalogEntry(QUEUES, "pykvctl queue failed queues/mail --namespace /shop/"),
    "queue retry": CatalogEntry(QUEUES, "pykvctl queue retry queues/mail --all"),
    "schedule status": CatalogEntry(QUEUES, "pykvctl schedule status schedules/report"),
    "schedule run": CatalogEntry(QUEUES, "pykvctl schedule run schedules/dump @daily -- ./dump.sh"),
    "schedule list": CatalogEntry(QUEUES, "pykvctl schedule list schedules/ -w table"),
    "init": CatalogEntry(CLUSTER, "pykvctl init n1.example.com n2.example.com n3.example.com"),
    "hosts install": CatalogEntry(CLUSTER, "pykvctl hosts install ./pykvd --compile"),
    "hosts apply": CatalogEntry(CLUSTER, "pykvctl hosts apply --dry-run"),
    "hosts restore": CatalogEntry(CLUSTER, "pykvctl hosts restore --latest"),
    "hosts recover": CatalogEntry(CLUSTER, "pykvctl hosts recover n1.example.com"),
    "hosts remove": CatalogEntry(CLUSTER, "pykvctl hosts remove n4.example.com"),
    "member list": CatalogEntry(CLUSTER, "pykvctl member list -w table"),
    "member add": CatalogEntry(
        CLUSTER, "pykvctl member add n4 --peer-urls=http://10.0.0.4:2380 --learner"
    ),
    "member remove": CatalogEntry(CLUSTER, "pykvctl member remove n3"),
    "member update": CatalogEntry(
        CLUSTER, "pykvctl member update 8e9e05c52164694d --peer-urls=http://10.0.0.5:2380"
    ),
    "member leave": CatalogEntry(CLUSTER, "pykvctl member leave"),
    "member promote": CatalogEntry(CLUSTER, "pykvctl member promote n4"),
    "move-leader": CatalogEntry(CLUSTER, "pykvctl move-leader n2"),
    "endpoint health": CatalogEntry(CLUSTER, "pykvctl endpoint health --cluster"),
    "endpoint status": CatalogEntry(CLUSTER, "pykvctl endpoint status --cluster -w table"),
    "endpoint hashkv": CatalogEntry(CLUSTER, "pykvctl endpoint hashkv --cluster"),
    "doctor": CatalogEntry(CLUSTER, "pykvctl doctor"),
    "top": CatalogEntry(CLUSTER, "pykvctl top"),
    "slow": CatalogEntry(CLUSTER, "pykvctl slow"),
    "ui": CatalogEntry(CLUSTER, "pykvctl --endpoints etcd.example:2379 ui"),
    "downgrade validate": CatalogEntry(CLUSTER, "pykvctl downgrade validate 3.5"),
    "downgrade enable": CatalogEntry(CLUSTER, "pykvctl downgrade enable 3.5"),
    "downgrade cancel": CatalogEntry(CLUSTER, "pykvctl downgrade cancel"),
    "alarm list": CatalogEntry(MAINTENANCE, "pykvctl alarm list"),
    "alarm disarm": CatalogEntry(MAINTENANCE, "pykvctl alarm disarm"),
    "defrag": CatalogEntry(MAINTENANCE, "pykvctl defrag --cluster"),
    "quota set": CatalogEntry(
        MAINTENANCE, "pykvctl quota set /tenants/a/ --bytes 500MB --keys 100000"
    ),
    "quota list": CatalogEntry(MAINTENANCE, "pykvctl quota list -w table"),
    "quota delete": CatalogEntry(MAINTENANCE, "pykvctl quota delete /tenants/a/"),
    "snapshot save": CatalogEntry(MAINTENANCE, "pykvctl snapshot save backup.db"),
    "backup list": CatalogEntry(MAINTENANCE, "pykvctl backup list s3://bucket/cluster"),
    "backup verify": CatalogEntry(MAINTENANCE, "pykvctl backup verify /backups/cluster"),
    "backup retire": CatalogEntry(
        MAINTENANCE, "pykvctl backup retire /backups --timeline 5f3a9c1e --successor 80d2b7a4"
    ),
    "backup prune": CatalogEntry(
        MAINTENANCE, "pykvctl backup prune /backups/cluster --keep=7d --dry-run"
    ),
    "backup restore": CatalogEntry(
        MAINTENANCE,
        "pykvctl backup restore s3://bucket/cluster --at 2026-12-17T14:05 --data-dir new.etcd",
    ),
    "check perf": CatalogEntry(MAINTENANCE, "pykvctl check perf --load=m"),
    "check datascale": CatalogEntry(MAINTENANCE, "pykvctl check datascale --load=s"),
    "snapshot status": CatalogEntry(FILES, "pykvctl snapshot status backup.db -w table"),
    "snapshot restore": CatalogEntry(
        FILES, "pykvctl snapshot restore backup.db --data-dir new.etcd"
    ),
    "snapshot get": CatalogEntry(FILES, "pykvctl snapshot get backup.db /app/ --prefix --rev=120"),
    "snapshot hashkv": CatalogEntry(FILES, "pykvctl snapshot hashkv backup.db"),
    "snapshot verify": CatalogEntry(FILES, "pykvctl snapshot verify backup.db"),
    "snapshot salvage": CatalogEntry(FILES, "pykvctl snapshot salvage data.mdb salvaged.db"),
    "snapshot convert": CatalogEntry(FILES, "pykvctl snapshot convert backup.db for-etcd.db"),
    "hashkv": CatalogEntry(FILES, "pykvctl hashkv backup.db"),
    "verify": CatalogEntry(FILES, "pykvctl verify --data-dir default.etcd"),
    "migrate": CatalogEntry(FILES, "pykvctl migrate --data-dir default.etcd --target-version 3.6"),
    "auth init": CatalogEntry(ACCESS, "pykvctl auth init"),
    "auth app": CatalogEntry(ACCESS, "pykvctl auth app shop /shop/"),
    "auth enable": CatalogEntry(ACCESS, "pykvctl auth enable"),
    "auth disable": CatalogEntry(ACCESS, "pykvctl --user root auth disable"),
    "whoami": CatalogEntry(ACCESS, "pykvctl whoami"),
    "auth status": CatalogEntry(ACCESS, "pykvctl auth status"),
    "user add": CatalogEntry(ACCESS, "pykvctl user add alice"),
    "user delete": CatalogEntry(ACCESS, "pykvctl user delete alice"),
    "user get": CatalogEntry(ACCESS, "pykvctl user get alice --detail"),
    "user list": CatalogEntry(ACCESS, "pykvctl user list"),
    "user passwd": CatalogEntry(ACCESS, "pykvctl user passwd alice"),
    "user grant-role": CatalogEntry(ACCESS, "pykvctl user grant-role alice app"),
    "user revoke-role": CatalogEntry(ACCESS, "pykvctl user revoke-role alice app"),
    "role add": CatalogEntry(ACCESS, "pykvctl role add app"),
    "role delete": CatalogEntry(ACCESS, "pykvctl role delete app"),
    "role get": CatalogEntry(ACCESS, "pykvctl role get app"),
    "role list": CatalogEntry(ACCESS, "pykvctl role list"),
    "role grant-permission": CatalogEntry(
        ACCESS, "pykvctl role grant-permission app readwrite /app/ --prefix"
    ),
    "role revoke-permission": CatalogEntry(
        ACCESS, "pykvctl role revoke-permission app /app/ --prefix"
    ),
    "set": CatalogEntry(V2, "pykvctl set os linux --ttl 60"),
    "mk": CatalogEntry(V2, "pykvctl mk os linux"),
    "update": CatalogEntry(V2, "pykvctl update os bsd"),
    "rm": CatalogEntry(V2, "pykvctl rm os"),
    "cluster-health": CatalogEntry(V2, "pykvctl cluster-health"),
    "mkdir": CatalogEntry(V2, "pykvctl put a/b/c VALUE", hidden=True),
    "setdir": CatalogEntry(V2, "pykvctl put a/b/c VALUE", hidden=True),
    "updatedir": CatalogEntry(V2, "pykvctl put --lease=694d8bd16d5f6d0b a/b/c VALUE", hidden=True),
    "rmdir": CatalogEntry(V2, "pykvctl del a/ --prefix", hidden=True),
    "exec-watch": CatalogEntry(V2, "pykvctl watch KEY -- COMMAND ARGS", hidden=True),
    "completion": CatalogEntry(PROGRAM, "source <(pykvctl completion bash)"),
    "version": CatalogEntry(PROGRAM, "pykvctl version"),
    "options": CatalogEntry(PROGRAM, "pykvctl options"),
    "help": CatalogEntry(PROGRAM, "pykvctl help get"),
}
