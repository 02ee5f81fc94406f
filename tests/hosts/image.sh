#!/bin/bash
# Builds the Dockerfile on $1/root, and uses the image. Run it in mount and PID namespaces.
set -euo pipefail
# All that buildah writes ends with the namespace.
for folder in /run /var/cache /var/lib /var/tmp; do mount -t tmpfs tmpfs $folder; done
export CONTAINERS_CONF=/run/containers.conf
printf '[network]\nnetwork_config_dir = "/run/networks"\n' >$CONTAINERS_CONF
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker STORAGE_DRIVER=vfs
# Its defaults are above what a container may ask for.
limits=(--ulimit "nofile=$(ulimit -Hn):$(ulimit -Hn)" --ulimit nproc=4096:4096)

base=$(buildah from scratch)
buildah add --quiet "$base" "$1/root" /
buildah config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin "$base"
buildah commit --quiet --rm "$base" localhost/base
buildah build --quiet --pull-never "${limits[@]}" --build-arg BASE=localhost/base --tag pykvd .

command=$(buildah inspect --type image --format '{{index .Docker.Config.Cmd 2}}' pykvd)
# shellcheck disable=SC2016 # the shell in the image expands them
unshare --net sh -ec 'ip link set lo up; exec "$@"' - \
  buildah run "$(buildah from --pull-never "${limits[@]}" pykvd)" sh -ec '
    [ "$(id -u)" = 2379 ]
    etcd --version | grep -x "Build: compiled"
    sh -c "$0" 2>/dev/null &
    etcdctl put greeting hello --command-timeout 60s
    pykvctl get greeting | grep -x hello
    kill $! && wait $!' "$command"
echo "The image works."
# For test_kubernetes.py.
rm -f "$1/image.tar"
buildah push --quiet pykvd "docker-archive:$1/image.tar:docker.io/library/pykvd:latest"
