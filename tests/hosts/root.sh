#!/bin/bash
# Makes $1/root, the Debian of all hosts, or brings it up to date. Run it in a mount namespace.
set -euo pipefail
root=$1/root
if [ ! -d "$root" ]; then
  rm -rf --one-file-system "$root.new"
  debootstrap --variant=minbase bookworm "$root.new" >/dev/null
  mv "$root.new" "$root"
fi
inputs=$(cat "$0" pyproject.toml constraints.txt | sha256sum)
[ "$(cat "$root/inputs" 2>/dev/null)" != "$inputs" ] || exit 0

mount -t proc proc "$root/proc"
cp /etc/resolv.conf /etc/hosts "$root/etc/"
apt-config dump Acquire >"$root/etc/apt/apt.conf.d/99outside"
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive chroot "$root" sh -ec '
  apt-get update
  apt-get install --yes --no-install-recommends systemd systemd-sysv dbus openssh-server sudo curl \
    python3-venv python3-pip python-is-python3 python3-dev gcc libc6-dev \
    containerd containernetworking-plugins iptables
  apt-get clean
  systemctl enable systemd-networkd
  systemctl disable containerd
  systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer fstrim.timer
  : >/etc/machine-id
  printf "[global]\nno-index = true\nfind-links = /wheels\n" >/etc/pip.conf
  echo "op ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/op
  echo "StrictHostKeyChecking accept-new" >/etc/ssh/ssh_config.d/new.conf
  [ -d /home/op ] || {
    useradd --create-home op
    su - op -c "ssh-keygen -t ed25519 -N \"\" -f ~/.ssh/id_ed25519 && cp .ssh/*.pub .ssh/authorized_keys"
  }' >/dev/null

# The hosts reach no index, so they get all that pykvd and its compiled build need.
PYKVD_COMPILE=1 PYTHONPATH=packaging python -c '
import build_backend
print("setuptools", *build_backend.get_requires_for_build_wheel(), sep="\n")' >"$1/requirements"
python -m pip download --quiet --python-version 3.11 --only-binary :all: --dest "$root/wheels" \
  --constraint constraints.txt --requirement "$1/requirements"
echo "$inputs" >"$root/inputs"
