#!/bin/bash
# `make hosts`: run.sh image|manual [pytest's arguments]. It keeps a Debian root, the image
# and the programs of Kubernetes in .hosts.
set -euo pipefail
skip() {
  echo "Skipped: $*"
  # In CI a skip fails.
  [ -z "${PYKVD_TEST_SKIPS:-}" ] && exit 0 || exit 1
}
isolated() { unshare --mount --pid --fork --kill-child --mount-proc "$@"; }

[ "$(id -u)" = 0 ] || skip "containers need root"
for program in debootstrap systemd-nspawn buildah ip; do
  command -v $program >/dev/null ||
    skip "$program is missing: apt-get install debootstrap systemd-container buildah iproute2"
done
isolated --net true || skip "this machine allows no namespaces"
grep -qw overlay /proc/filesystems || skip "the kernel has no overlay file system"

export PYKVD_TEST_HOSTS=$PWD/.hosts
install -d -m 700 "$PYKVD_TEST_HOSTS"
isolated bash tests/hosts/root.sh "$PYKVD_TEST_HOSTS"
if [ "$1" = image ]; then
  isolated bash tests/hosts/image.sh "$PYKVD_TEST_HOSTS"
  exit
fi

kubernetes=$PYKVD_TEST_HOSTS/kubernetes
if [ ! -x "$kubernetes/bin/kubelet" ] && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$kubernetes" --channel conda-forge \
    kubernetes-{server,node,client}=1.34.3 coredns=1.8.4
fi
PATH=$kubernetes/bin:$PATH

# systemd tracks processes in control groups: new ones below our own, without controllers.
groups=()
trap 'for group in "${groups[@]}"; do find "$group" -depth -type d -delete; done' EXIT
add_group() {
  local group
  group=$1$(sed -n "s/^[0-9]*:$2://p" /proc/self/cgroup)/pykvd-hosts-$$
  mkdir "$group" || skip "control groups cannot be made here"
  groups+=("$group")
}
unified=$(findmnt -fno TARGET -t cgroup2) || skip "cgroup2 is not mounted"
add_group "$unified" ""
if named=$(findmnt -fno TARGET -t cgroup -O name=systemd); then add_group "$named" name=systemd; fi

PYKVD_TEST_GROUPS=${groups[*]} isolated --net bash -ec '
  mount -t tmpfs tmpfs /run
  ip link set lo up
  python -m pytest tests/hosts "$@"; exit' - "${@:2}"
