"""A program that makes every public call of a client, and fails if it has left one out.

Its arguments: `sync` or `async`, and the URL of a new server. The certificates are in the current
directory. It imports only the client and the standard library.
"""

import inspect
import sys
import threading
import time
from contextlib import closing
from datetime import timedelta
from importlib.util import find_spec

from blocked import Making

import pykvd.client
from pykvd.client import TLS, errors, put, version

KIND, URL = sys.argv[1:]
#: Classes whose methods a program does not call.
INTERNAL = {
    "_Bell",
    "_Slots",
    "Acquisition",
    "AwaitableContext",
    "AwaitableWatch",
    "DeferredEndings",
    "Renewer",
    "Runner",
    "_Block",
}
#: Classes that need an extra; the calls that make them must say so.
INTERNAL |= {"Settings"}


def certificate(name):
    return TLS(ca="ca.pem", cert=f"{name}.crt", key=f"{name}.key")


def refused(kind, call, *arguments):
    try:
        call(*arguments)
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


def use_keys(client):
    client.put_many({"a": "1", "b": "2"})
    client.put_json("json", [1])
    assert client.get_json("json") == [1]
    assert client.put_if_absent("c", "3", ttl=600)
    assert client.compare_and_swap("c", "3", "4")
    assert client.touch("c", 900)
    assert client.ttl("c") > 600
    assert client.increment("a") == 2
    assert len(client.get_many(["a", "b"])) == client.count("a", "c") == 2
    assert client.children("nothing") == []
    assert list(client.scan("a", "c")) == client.range("a", "c").kvs
    scan = client.scan("a", "c")
    (scan.aclose if KIND == "async" else scan.close)()
    assert not list(scan)
    assert client.txn().when(version("a") > 0).then(put("a", "3")).commit()
    client.delete("b")
    assert client.history("b")
    client.undo("b")
    assert client.get_text("b") == "2"
    good = client.delete("b").revision - 1
    assert client.revert("b", revision=good).added == 1
    client.stm(move_async if KIND == "async" else move)
    assert client.get_text("moved") == "3"


def move(memory):
    assert memory.revision("a")
    memory.put("moved", memory.get("a"))
    memory.delete("a")


async def move_async(memory):
    assert await memory.revision("a")
    memory.put("moved", await memory.get("a"))
    memory.delete("a")


def follow(client):
    refused(ModuleNotFoundError, client.settings, "settings/", dict)
    refused(ModuleNotFoundError, pykvd.connect, "file:app.pykvd")
    pykvd.connect("pykvd://127.0.0.1").close()
    with client.watch("hosts/a") as watch, client.mirror("hosts/") as mirror:
        with client.register("hosts/a", "starting") as registration:
            registration.update("up")
            mirror.wait()
            assert mirror["a"] == b"up"
        assert watch.get().value == b"starting"
        assert next(watch.batches())[0].value == b"up"
    lease = client.lease(600)
    lease.keep_alive()
    lease.refresh()
    assert client.existing_lease(lease.id).info().ttl > 0
    lease.revoke()
    with client.lease(600) as lease:
        assert lease.alive


async def work_async(term):
    return term.leading


def coordinate(client):
    for lock in (client.lock("locks/a"), client.semaphore("locks/b", 2)):
        assert lock.acquire()
        assert client.txn().when(lock.held()).commit()
        lock.release()
    election = client.election("locks/c")
    assert election.campaign("first")
    assert client.txn().when(election.held()).commit()
    with election.observe() as leaders:
        assert next(leaders) == election.leader()
    election.proclaim("second")
    election.resign()
    assert client.lead("locks/d", work_async if KIND == "async" else lambda term: term.sleep(0.001))
    stop = threading.Event()
    client.schedule("schedules/a", timedelta(hours=1), lambda *_: stop.set(), stop=stop)
    barrier, double = client.barrier("barrier"), client.double_barrier("locks/e", 1)
    barrier.hold()
    barrier.release()
    barrier.wait()
    double.enter()
    double.leave()


def use_queues(make_queue, client, *priority):
    taken, claimed = (make_queue(f"queues/{name}{len(priority)}") for name in "ab")
    taken.put_many(["1", "2"], *priority)
    assert taken.get() == b"1"
    assert taken.cancel(taken.put("3", *priority, delay=600))
    assert taken.clear() == 1
    client.txn().then(claimed.put_operation("job", *priority)).commit()
    with (claim := claimed.claim()):
        assert client.txn().when(claim.held()).commit()
        claim.progress("half")
        claim.give_back()

    def fail():
        with claimed.claim(attempts=1):
            raise KeyError

    refused(KeyError, fail)
    assert claimed.put_back(claimed.failed()[0])
    assert claimed.counts().waiting == 1
    key = taken.put("4", *priority)
    assert taken.status(key) == "waiting"
    refused(TimeoutError, lambda: taken.result(key, timeout=0.1))
    stop = threading.Event()

    def handle(job):
        stop.set()
        assert job.held() is not None
        return job.progress("done")

    claimed.work(handle, stop=stop)
    assert not any(claimed.counts())


def add_users(auth):
    for name in ("root", "app"):
        auth.add_user(name, "old")
        auth.change_password(name, "secret")
        auth.add_role(name)
        auth.grant_role(name, name)
    auth.grant_permission("app", "readwrite", "app/", prefix=True)
    auth.enable()
    assert auth.status().enabled
    assert auth.users() == auth.roles() == ["app", "root"]
    assert auth.permissions(*auth.user_roles("app"))


def remove_users(auth):
    auth.revoke_permission("app", "app/", prefix=True)
    auth.revoke_role("app", "app")
    auth.delete_role("app")
    auth.delete_user("app")
    auth.disable()


def administer(root):
    cluster, maintenance = root.cluster, root.maintenance
    (member,) = cluster.members()
    assert root.sync_endpoints() == [URL]
    assert root.leases()
    root.compact(root.revision_at(time.time()))
    root.quotas.set("app/", max_keys=1000)
    assert root.quotas.list()
    root.quotas.delete("app/")
    assert maintenance.status().leader == member.id
    maintenance.defragment()
    maintenance.hash()
    maintenance.hash_kv()
    maintenance.move_leader(member.id)
    maintenance.arm(member.id, "NOSPACE")
    maintenance.disarm(member.id, "NOSPACE")
    assert not maintenance.alarms()
    maintenance.save_snapshot("snapshot.db")
    with maintenance.snapshot() as pieces:
        assert b"".join(pieces)
        pieces.close()
    refused(errors.EtcdError, cluster.add, member.peer_urls)
    refused(errors.MemberNotLearner, cluster.promote, member.id)
    refused(errors.MemberNotFound, cluster.update, 1, member.peer_urls)
    refused(errors.MemberNotFound, cluster.remove, 1)


def public_methods():
    package = "pykvd.client.aio." if KIND == "async" else "pykvd.client.sync."
    modules = [module for name, module in sys.modules.items() if name.startswith(package)]
    classes = [kind for each in modules for _, kind in inspect.getmembers(each, inspect.isclass)]
    return {
        inspect.unwrap(method).__code__
        for kind in classes
        if kind.__module__.startswith(package) and kind.__name__ not in INTERNAL
        for name, method in inspect.getmembers(kind, inspect.isroutine)
        if name in vars(kind) and not name.startswith("_")
    }


def main():
    assert not any(map(find_spec, ("cryptography", "grpc", "click", "uvloop", "pykvd.server")))
    for name in pykvd.client.__all__:
        getattr(pykvd.client, name)
    called = set()
    for install in (sys.settrace, threading.settrace):
        install(lambda frame, *_: called.add(frame.f_code))
    with closing(Making(KIND)) as make:
        root = make(URL, tls=certificate("root"), timeout=60)
        root.from_env({"ETCDCTL_ENDPOINTS": URL, "ETCDCTL_CACERT": "ca.pem"}).close()
        add_users(root.auth)
        for number, login in enumerate([{}, {"user": "app", "password": "secret"}]):
            client = make(URL, tls=certificate("app"), timeout=60, **login)
            refused(errors.PermissionDenied, client.get, "outside")
            client = client.namespace(f"app/{number}/")
            use_keys(client)
            follow(client)
            coordinate(client)
            use_queues(client.queue, client)
            use_queues(client.priority_queue, client, 1)
        administer(root)
        remove_users(root.auth)
    sys.settrace(None)
    methods = public_methods()
    assert methods <= called, sorted(each.co_qualname for each in methods - called)
    print(len(methods))


main()
