"""The file `member/copies`."""

from pykvd.store.datadir.known_cluster import KnownCopies


def test_the_list_of_known_cluster_copies_drops_its_oldest_ids_beyond_the_limit(tmp_path):
    identities = [f"{each:032x}" for each in range(KnownCopies.LIMIT + 3)]
    for each in identities:
        KnownCopies(tmp_path).note({each})
    KnownCopies(tmp_path).note({identities[-2]})
    assert [*KnownCopies(tmp_path).identities] == identities[3:]
