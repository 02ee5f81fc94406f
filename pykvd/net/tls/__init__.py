"""TLS of the listeners and of the connections between members.

`configured` turns a server's options into a `TlsServer` and a `TlsClient` (`endpoints`): contexts
that reload changed files, and the rules for certificates (`certificate`, `addresses`,
`revocation`). `loaded` tells which certificates are in use, and `chains` on which CAs they depend.
`layer` is TLS on a socket; `accepting` runs a listener's handshakes.
"""

from pykvd.net.tls.accepting import Acceptor, Handshakes
from pykvd.net.tls.endpoints import Dialler, TlsClient, TlsServer
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.settings import TlsSettings

__all__ = [
    "Acceptor",
    "Dialler",
    "Handshakes",
    "TlsClient",
    "TlsError",
    "TlsServer",
    "TlsSettings",
]
