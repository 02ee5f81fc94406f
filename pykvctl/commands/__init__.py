"""The commands, one subject per file, which `ROOT` imports when called. Read `put`, then `get`."""

from pykvctl.options.command import Group
from pykvctl.options.global_flags import GLOBAL_OPTIONS
from pykvd.common.flags.commands import HELP
from pykvd.common.version import API_VERSION as _LEVEL

API_VERSION = ".".join(_LEVEL.split(".")[:2])

_PACKAGE = "pykvctl.commands"

ROOT = Group(
    "pykvctl",
    short_help="A command line client of the etcd v3 API.",
    params=[*GLOBAL_OPTIONS, HELP],
    # Suggestions for a mistyped command are listed in the order of these entries.
    lazy={
        "get": f"{_PACKAGE}.get:get",
        "increment": f"{_PACKAGE}.increment:increment",
        "put": f"{_PACKAGE}.put:put",
        "del": f"{_PACKAGE}.delete:delete",
        "txn": f"{_PACKAGE}.txn:txn",
        "compaction": f"{_PACKAGE}.compaction:compaction",
        "alarm": f"{_PACKAGE}.alarm:alarm",
        "defrag": f"{_PACKAGE}.defrag:defrag",
        "endpoint": f"{_PACKAGE}.endpoint:endpoint",
        "move-leader": f"{_PACKAGE}.move_leader:move_leader",
        "watch": f"{_PACKAGE}.watch:watch",
        "version": f"{_PACKAGE}.version:version",
        "lease": f"{_PACKAGE}.lease:lease",
        "member": f"{_PACKAGE}.member:member",
        "snapshot": f"{_PACKAGE}.snapshot:snapshot",
        "make-mirror": f"{_PACKAGE}.make_mirror:make_mirror",
        "lock": f"{_PACKAGE}.lock:lock",
        "elect": f"{_PACKAGE}.elect:elect",
        "auth": f"{_PACKAGE}.auth:auth",
        "user": f"{_PACKAGE}.user:user",
        "revert": f"{_PACKAGE}.revert:revert",
        "role": f"{_PACKAGE}.role:role",
        "check": f"{_PACKAGE}.check:check",
        "completion": f"{_PACKAGE}.completion:completion",
        "downgrade": f"{_PACKAGE}.downgrade:downgrade",
        "help": f"{_PACKAGE}.help:help_command",
    },
    # The commands that etcdctl 3.6 does not have: pykvctl's own, and etcdutl's.
    extra={
        "history": f"{_PACKAGE}.history:history",
        "diff": f"{_PACKAGE}.diff:diff",
        "undo": f"{_PACKAGE}.undo:undo",
        "export": f"{_PACKAGE}.transfer:export",
        "import": f"{_PACKAGE}.transfer:import_",
        "follow": f"{_PACKAGE}.follow:follow",
        "register": f"{_PACKAGE}.register:register",
        "whoami": f"{_PACKAGE}.whoami:whoami",
        "tree": f"{_PACKAGE}.tree:tree",
        "init": f"{_PACKAGE}.init:init",
        "hosts": f"{_PACKAGE}.hosts:hosts",
        "doctor": f"{_PACKAGE}.doctor:doctor",
        "top": f"{_PACKAGE}.top:top",
        "quota": f"{_PACKAGE}.quota:quota",
        "queue": f"{_PACKAGE}.queue:queue",
        "schedule": f"{_PACKAGE}.schedule:schedule",
        "slow": f"{_PACKAGE}.load:slow",
        "backup": f"{_PACKAGE}.backup:backup",
        "ui": f"{_PACKAGE}.ui:ui",
        "verify": f"{_PACKAGE}.data_dir:verify",
        "hashkv": f"{_PACKAGE}.data_dir:hashkv",
        "migrate": f"{_PACKAGE}.data_dir:migrate",
        "migrate-from": f"{_PACKAGE}.migrate_from:migrate_from",
        "options": f"{_PACKAGE}.help:options",
        "ls": f"{_PACKAGE}.v2:list_keys",
    },
    # The commands of etcd v2.
    outdated={
        "set": f"{_PACKAGE}.v2:set_key",
        "mk": f"{_PACKAGE}.v2:make_key",
        "update": f"{_PACKAGE}.v2:update_key",
        "rm": f"{_PACKAGE}.v2:remove",
        "cluster-health": f"{_PACKAGE}.cluster_health:cluster_health",
        "mkdir": f"{_PACKAGE}.retired:mkdir",
        "setdir": f"{_PACKAGE}.retired:setdir",
        "updatedir": f"{_PACKAGE}.retired:updatedir",
        "rmdir": f"{_PACKAGE}.retired:rmdir",
        "exec-watch": f"{_PACKAGE}.retired:exec_watch",
    },
)
