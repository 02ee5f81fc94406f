#!/bin/bash
# Makes this host the one node of a Kubernetes: node.sh ADDRESS KUBECONFIG IMAGE. Run it as root.
# The host's control groups have no controllers, so no limit is enforced.
set -euo pipefail
address=$1 kubeconfig=$2 image=$3
bin=/opt/kubernetes/bin
ln -s $bin/kubectl /usr/bin/
mkdir -p /etc/kubernetes /etc/cni/net.d /var/lib/containerd /var/lib/kubelet
cd /etc/kubernetes

# The kernel is shared with the machine. These files show kubelet the values that it insists on.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p /run)
  echo "${setting#*=}" >"$file"
  mount --bind -o ro "$file" "/proc/sys/${setting%=*}"
done
ln -sf /dev/null /dev/kmsg
# An overlay cannot keep its changes on another overlay.
mount -t tmpfs tmpfs /var/lib/containerd

cat >/etc/cni/net.d/pods.conflist <<EOF
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
  {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
EOF
cat >containerd.toml <<EOF
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_cgroup = true
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
EOF
cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$address]
clusterDomain: cluster.local
# Fail rather than set a sysctl.
protectKernelDefaults: true
oomScoreAdj: 0
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
localStorageCapacityIsolation: false
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
EOF
cat >kube-proxy.yaml <<EOF
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $kubeconfig}
mode: iptables
oomScoreAdj: 0
# Each of these would set a sysctl.
iptables: {localhostNodePorts: false}
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
EOF
# With the times that kubeadm long set: a name can lead to a pod's former address for 30 seconds.
cat >Corefile <<EOF
. {
  bind $address
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $kubeconfig only
    ttl 30
  }
  cache 30
}
EOF

start() { systemd-run --quiet --unit "node-${1##*/}" --property Delegate=yes "$@"; }
start containerd --config "$PWD/containerd.toml"
ctr() { command ctr --namespace k8s.io --connect-timeout 60s "$@"; }
until [ -S /run/containerd/containerd.sock ]; do systemctl is-active --quiet node-containerd; done
ctr images import /opt/image.tar
ctr images tag docker.io/library/pykvd:latest "$image"

# No registry is in reach, so the image that holds a pod's namespaces is made here.
echo 'int pause(void); int main(void) { for (;;) pause(); }' | gcc -static -x c -o pause -
tar -cf layer.tar pause
cat >config.json <<EOF
{"os": "linux", "architecture": "$(dpkg --print-architecture)", "config": {"Entrypoint": ["/pause"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c -64)"]}}
EOF
echo '[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' \
  >manifest.json
tar -c manifest.json config.json layer.tar | ctr images import -

start $bin/kubelet --config "$PWD/kubelet.yaml" --kubeconfig "$kubeconfig" --node-ip "$address"
start $bin/kube-proxy --config "$PWD/kube-proxy.yaml"
start $bin/coredns -conf "$PWD/Corefile"

# Local volumes belong to root, as a new disk does. Each is used once.
export KUBECONFIG=$kubeconfig
{
  cat <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
EOF
  for disk in disk-{1..40}; do
    mkdir "/srv/$disk"
    cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $disk}
spec:
  storageClassName: local
  capacity: {storage: 8Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/$disk}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}
EOF
  done
} | kubectl create -f - >/dev/null
