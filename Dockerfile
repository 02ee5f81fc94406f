# These images are built with profile-guided optimization.
ARG BASE=python:3.14-slim-bookworm

FROM ${BASE} AS build
# With `--build-arg PYKVD_COMPILE=0` the image is pure Python, and built without a compiler.
ARG PYKVD_COMPILE=1
RUN [ "$PYKVD_COMPILE" != 1 ] \
 || { apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev; }
WORKDIR /src
COPY . .
# The environment leaves out pip, which the final image does not need.
RUN python -m venv --without-pip /opt/pykvd \
 && pip --python /opt/pykvd install --no-cache-dir --only-binary :all: --constraint constraints.txt '.[backup]'

FROM ${BASE}
# A number, as only of a number is it known before the start that it is not root.
RUN groupadd --gid 2379 pykvd \
 && useradd --uid 2379 --gid 2379 --no-create-home --home-dir /var/lib/pykvd --shell /usr/sbin/nologin pykvd \
 && install --directory --owner 2379 --group 2379 --mode 700 /var/lib/pykvd /etcd-data
COPY --from=build /opt/pykvd /opt/pykvd
# Command lines written for etcd's image start as they are.
RUN ln -s /opt/pykvd/bin/pykvd /usr/local/bin/etcd \
 && ln -s /opt/pykvd/bin/pykvctl /usr/local/bin/etcdctl \
 && ln -s /opt/pykvd/bin/pykvctl /usr/local/bin/etcdutl
ENV PATH=/opt/pykvd/bin:$PATH PYTHONUNBUFFERED=1
USER 2379:2379
WORKDIR /var/lib/pykvd
VOLUME /var/lib/pykvd
EXPOSE 2379 2380
# Other endpoints, and certificates, are given in ETCDCTL_ENDPOINTS and its like.
# With auth on `endpoint health` needs a login, and /health does not.
HEALTHCHECK --interval=10s --timeout=10s --start-period=10s CMD pykvctl endpoint health \
 || python -c "import http.client as http, sys; \
member = http.HTTPConnection('127.0.0.1:2379'); member.request('GET', '/health'); \
sys.exit(member.getresponse().status != 200)" 2>/dev/null
# An option given as both flag and variable is refused. These defaults yield to `docker run --env`,
# and unlike ENV they are gone when a command with flags replaces this one.
CMD ["sh", "-c", "exec env \
 ETCD_DATA_DIR=\"${ETCD_DATA_DIR:-/var/lib/pykvd/default.etcd}\" \
 ETCD_LISTEN_CLIENT_URLS=\"${ETCD_LISTEN_CLIENT_URLS:-http://0.0.0.0:2379}\" \
 ETCD_ADVERTISE_CLIENT_URLS=\"${ETCD_ADVERTISE_CLIENT_URLS:-http://127.0.0.1:2379}\" pykvd"]
