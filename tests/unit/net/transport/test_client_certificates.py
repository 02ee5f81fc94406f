"""A client's certificate counts while it is connected, and the last one of a name for a day."""

import time

from pykvd.net.transport.client_certificates import NAMES_MAX, ClientCertificates, expiries


def test_a_client_certificates_expiry_is_tracked_until_a_day_after_it_disconnects():
    seen = ClientCertificates()
    seen.connected("service", 1)
    seen.connected("job", 2)()
    assert expiries([seen], time.time() + 86400) == {"service": 1, "job": 2}
    assert expiries([seen], time.time() + 2 * 86400) == {"service": 1}


def test_certificate_expiry_is_tracked_for_only_a_bounded_number_of_client_names():
    seen = ClientCertificates()
    for number in range(NAMES_MAX + 5):
        seen.connected(str(number), 1)()
    assert len(expiries([seen], time.time())) == NAMES_MAX
