"""What clients call. Read `v3` (gRPC), `gateway` (the same as JSON), `http` (pages), `v2`."""

from pykvd.common.platforms import require_unix

require_unix("this part of pykvd's server")
