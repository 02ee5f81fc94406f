"""The file `member/copies`."""

from pykvd.store.datadir.known_cluster import KnownCopies


def test_the_file_of_known_clone_cluster_ids_drops_the_oldest_ids_beyond_its_limit(tmp_path):
    identities = [f"{each:032x}" for each in range(KnownCopies.LIMIT + 3)]
    for each in identities:
        KnownCopies(tmp_path).note({each})
    KnownCopies(tmp_path).note({identities[-2]})
    assert [*KnownCopies(tmp_path).identities] == identities[3:]
