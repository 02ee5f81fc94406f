"""A simple token that is in use at one member is valid at the others, and no other token is."""

import time

from tests.harness import Client, wait_until
from tests.integration.auth.accounts import (
    ANN,
    FLAGS,
    as_ann,
    as_root,
    change_password,
    enable_auth,
)
from tests.integration.auth.tokens import INVALID_TOKEN, attempt_put
from tests.integration.cluster.cluster import QUICK, clustered

TTL = 4


def test_a_token_in_use_survives_a_failover_and_an_idle_token_expires():
    with clustered(flags=(*QUICK, *FLAGS, f"--auth-token-ttl={TTL}")) as cluster:
        first, second, last = cluster
        cluster.start()
        with Client(last.endpoint) as client:
            enable_auth(client)
            used, idle = as_ann(client), as_ann(client)
        assert [attempt_put(member, idle) for member in cluster] == [None] * 3
        over = time.monotonic() + TTL

        def use():
            assert attempt_put(first, used) is None
            return time.monotonic() > over

        wait_until(use, "the idle token to expire", pause=0.2)
        assert [attempt_put(member, idle) for member in cluster] == [INVALID_TOKEN] * 3
        first.kill()
        assert attempt_put(second, used) is None
        assert used[0][1] not in "".join(member.log_text() for member in cluster)


def test_a_rolling_restart_keeps_valid_tokens_and_revives_no_revoked_token():
    with clustered(flags=(*QUICK, *FLAGS)) as cluster:
        cluster.start()
        with Client(cluster["n3"].endpoint) as client:
            enable_auth(client)
            root, revoked = as_root(client), as_ann(client)
            assert attempt_put(cluster["n3"], revoked) is None
            change_password(client, ANN, "another", root)
        for member in cluster:
            member.stop()
            member.start()
        for member in cluster:
            assert attempt_put(member, root) is None
            assert attempt_put(member, revoked) == INVALID_TOKEN
