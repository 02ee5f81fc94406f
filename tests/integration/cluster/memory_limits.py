"""The sizes and the HTTP requests of the tests that limit a member's memory."""

from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

TEXT = "etcdserver: the member is out of memory"
MIB = 1 << 20


def page(member, path, body=None):
    try:
        answer = build_opener(ProxyHandler({})).open(f"http://{member.endpoint}{path}", body, 60)
    except HTTPError as error:
        answer = error
    with answer:
        return answer.status, answer.read().decode()
