"""A watch stream cannot get a new token: it goes on creating watches until its user changes."""

from dataclasses import dataclass

import pytest

from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, Failure, WatchStream, methods, running, wait_until
from tests.integration.auth import accounts

KEY = rpc.WatchCreateRequest(key=b"key")


@dataclass
class Site:
    client: Client
    pause: float

    def root(self):
        return accounts.as_root(self.client)

    def user(self, name):
        """The token of a new user who may read `key`."""
        self.client.call(methods.ROLE_ADD, rpc.AuthRoleAddRequest(name=name), self.root())
        accounts.grant(self.client, name, auth_pb2.Permission.READ, b"key", who=self.root())
        accounts.add_user(self.client, name, "pw", self.root())
        accounts.grant_role(self.client, name, name, self.root())
        return accounts.log_in(self.client, name, "pw")

    def expire(self, token):
        def refused():
            answer = self.client.attempt(methods.LEASES, None, token)
            return isinstance(answer, Failure) and "invalid auth token" in answer.text

        # A use renews a simple token.
        wait_until(refused, "the token to expire", pause=self.pause)


@pytest.fixture(scope="module", params=["simple", pytest.param("jwt", marks=pytest.mark.long)])
def site(request, tmp_path_factory):
    secret = tmp_path_factory.mktemp("jwt") / "secret"
    secret.write_text("s" * 64)
    jwt = f"--auth-token=jwt,priv-key={secret},sign-method=HS256,ttl=3s"
    flag = jwt if request.param == "jwt" else "--auth-token-ttl=3"
    with running(PYKVD, (*accounts.FLAGS, flag)) as server, Client(server.endpoint) as client:
        accounts.enable_auth(client)
        yield Site(client, 3.2)


CHANGES = {
    "password": (methods.USER_CHANGE_PASSWORD, {"name": "password", "password": "pw"}),
    "deleted": (methods.USER_DELETE, {"name": "deleted"}),
    "role": (methods.USER_REVOKE_ROLE, {"name": "role", "role": "role"}),
    "permission": (methods.ROLE_REVOKE, {"role": "permission", "key": b"key"}),
}


def test_watch_stream_with_an_expired_token_accepts_new_watches_until_its_user_is_modified(site):
    streams = {}
    try:
        for name in (*CHANGES, "untouched"):
            token = site.user(name)
            streams[name] = WatchStream(site.client, token)
            assert not streams[name].create(KEY).canceled
        site.expire(token)
        assert not any(stream.create(KEY).canceled for stream in streams.values())
        # A stream with watches would end with the password.
        for watch_id in (0, 1):
            streams["password"].cancel(watch_id)
        streams["password"].wait(lambda: streams["password"].canceled(1), "its watches to end")
        for name, (method, fields) in CHANGES.items():
            site.client.call(method, method.request(**fields), site.root())
            assert "invalid auth token" in streams[name].create(KEY).cancel_reason, name
        assert not streams["untouched"].create(KEY).canceled
        assert streams["untouched"].create(rpc.WatchCreateRequest(key=b"other")).canceled
        with WatchStream(site.client, token) as new:
            assert "invalid auth token" in new.create(KEY).cancel_reason
    finally:
        for stream in streams.values():
            stream.close()
