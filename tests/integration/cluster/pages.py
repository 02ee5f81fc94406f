"""Reading an HTTP page of a member."""

from urllib.request import urlopen


def page(member, path):
    with urlopen(member.url + path, timeout=60) as answer:
        return answer.read().decode()
