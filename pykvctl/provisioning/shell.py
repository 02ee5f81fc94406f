"""Objects to a cluster's folder if the shell talks to another cluster.

Neither side can overrule the other. The default folder would hit production from a shell that is
set up for staging. Following the shell would hit production from staging's directory.
"""

import shlex

from pykvctl.connection.named_servers import addresses, endpoints_of
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.global_flags import URL_VARIABLE
from pykvctl.provisioning import environment
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.hosts import url
from pykvctl.session import Session
from pykvd.common.gotext.quoting import visible


def check_against_shell(session: Session, folder: ClusterFolder) -> None:
    """Object if the shell names servers, and none of them belongs to the folder.

    Warns if the user has named the folder with --dir, and otherwise raises BadArgumentsError.
    """
    if not (hosts := folder.hosts):
        return
    named = addresses(_endpoints_of_shell(session))
    own = {url(host, 2379) for host in hosts} | environment.other_endpoints(folder.path, hosts)
    if not named or not named.isdisjoint(addresses(own)):
        return
    text = visible(
        f"{folder.path} has the hosts {', '.join(hosts)}, but this shell's other commands go to "
        f"{', '.join(sorted(named))}"
    )
    if not folder.is_named:
        raise BadArgumentsError(f"{text}: say with --dir which folder you mean")
    session.warn(f"{text}: before the next ones, run `. {shlex.quote(str(folder.admin / 'env'))}`")


def _endpoints_of_shell(session: Session) -> list[str]:
    """Return the endpoints that the flags or variables give `get`; empty for the default."""
    given = session.given
    environ = session.environ
    if "url" in given:
        return endpoints_of(given["url"])
    if given.get("discovery_srv") or environ.get("ETCDCTL_DISCOVERY_SRV"):
        try:
            return [each.text for each in session.endpoints]
        except CommandError:
            # A failing name server must not stop a restore, and leads no command elsewhere.
            return []
    if listed := ",".join(given.get("endpoints", ())) or environ.get("ETCDCTL_ENDPOINTS"):
        return listed.split(",")
    return endpoints_of(environ.get(URL_VARIABLE, ""))
