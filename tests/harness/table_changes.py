"""Changes to the small tables of a stopped member, which leave its keys and checksums right."""

from contextlib import closing

import bcrypt

from pykvd.pb.auth_pb2 import User
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import AUTH_TABLE, LEASE_ID, LEASE_TABLE, USER_TABLE, LeaseRow


def _change_rows(data_dir, table, change):
    """Replace each row of a table by `change(key, value)`."""
    with closing(Environment.open_latest(data_dir / "member" / "db", sync=False)) as store:
        rows = store.table(table)
        assert rows, f"the table {table} is empty"
        changed = {key: None for key, _ in rows} | dict(change(*row) for row in rows)
        store.write([], [], {(table, key): value for key, value in changed.items()})


def _change_users(data_dir, change):
    def change_row(key, value):
        user = User.FromString(value)
        change(user)
        return key, user.SerializeToString(deterministic=True)

    _change_rows(data_dir, USER_TABLE, change_row)


# Healthy members can differ in these.


def lengthen_leases(data_dir):
    def lengthen(key, value):
        row = LeaseRow.decode(value)
        return key, row._replace(ttl=row.ttl + 13).encode()

    _change_rows(data_dir, LEASE_TABLE, lengthen)


def salt_passwords(data_dir):
    """Hash "password" anew for each user."""

    def salt(user):
        user.password = bcrypt.hashpw(b"password", bcrypt.gensalt(4))

    _change_users(data_dir, salt)


# These are true differences.


def renumber_leases(data_dir):
    def renumber(key, value):
        return LEASE_ID.pack(LEASE_ID.unpack(key)[0] + 1), value

    _change_rows(data_dir, LEASE_TABLE, renumber)


def grant_root(data_dir):
    _change_users(data_dir, lambda user: user.roles.append("root"))


def raise_auth_revision(data_dir):
    _change_rows(data_dir, AUTH_TABLE, lambda key, value: (key, b"%d" % (int(value) + 1)))
