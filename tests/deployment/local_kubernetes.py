"""A real single-node Kubernetes: API server, controllers, scheduler, kubelet, containerd, CoreDNS.

It must run as root in its own network, mount and PID namespaces (`ISOLATED`). It then has no route
out, and all its processes and mounts end with the namespaces. Its etcd is a replog node.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import yaml

from tests.containers.images import run

ISOLATED = ("unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc")
HOST = "10.244.0.1"
PAUSE_IMAGE = "localhost/replog-pause:test"


def until(what, holds, seconds=300):
    deadline = time.monotonic() + seconds
    while True:
        try:
            if found := holds():
                return found
            reason = ""
        except AssertionError as error:
            reason = str(error)
        assert time.monotonic() < deadline, f"timed out waiting for {what}: {reason}"
        time.sleep(0.5)


def kubectl(*arguments):
    return run("kubectl", *arguments, seconds=400)


def get(*arguments):
    return json.loads(kubectl("get", "-o", "json", *arguments))


class LocalKubernetes:
    def __init__(self, directory, images):
        """`images`: an archive from `docker save`."""
        assert os.getpid() == 1, "this changes mounts and addresses, so it needs its own namespaces"
        self.directory = Path(directory)
        self._isolate()
        self._start_control_plane()
        self._start_node(images)

    def add_volumes(self, count):
        first = len(list(self.directory.glob("volume[0-9]*")))
        for number in range(first, first + count):
            (path := self.directory / f"volume{number}").mkdir()
            node = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["node"]}
            spec = {
                "capacity": {"storage": "8Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
            }
            volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}
            kubectl("apply", "-f", self._write("volume.yaml", volume))

    def _write(self, name, content):
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else yaml.safe_dump(content))
        return str(path)

    def _start(self, name, *command, **options):
        flags = [f"--{option.replace('_', '-')}={value}" for option, value in options.items()]
        with open(self.directory / f"{name}.log", "wb") as log:
            subprocess.Popen([*(command or [name]), *flags], stdout=log, stderr=log)

    def _isolate(self):
        resolver = self._write("resolv.conf", f"nameserver {HOST}\n")
        script = f"""
            hostname node
            ip link set lo up
            ip link add cni0 type bridge && ip address add {HOST}/24 dev cni0 && ip link set cni0 up
            mount --bind {resolver} /etc/resolv.conf
            for each in /run /var/lib /var/log /usr/libexec; do mount -t tmpfs none $each; done
            # The kubelet sets these for the whole machine. It gets copies instead.
            for each in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \\
                    kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
                copy=$(mktemp -p /run) && cat /proc/sys/$each > $copy && mount --bind $copy /proc/sys/$each
            done
            mount --make-rshared /
        """
        run("sh", "-euc", script)

    def _start_control_plane(self):
        etcd = {
            "cluster": 'initial_members = "n1=127.0.0.1:2379"',
            "node": f'node_id = "n1"\ndata_dir = "{self.directory}/etcd"',
            "process": "insecure = true",
        }
        config = self._write("etcd.toml", "".join(f"[{name}]\n{text}\n" for name, text in etcd.items()))
        self._start("etcd", sys.executable, "-m", "replog_program", "serve", config=config)
        key = str(self.directory / "accounts.key")
        run("openssl", "genrsa", "-out", key, "2048")
        self._start(
            "kube-apiserver",
            etcd_servers="http://127.0.0.1:2379",
            token_auth_file=self._write("tokens.csv", 'secret,admin,1,"system:masters"\n'),
            service_account_issuer="https://node",
            service_account_key_file=key,
            service_account_signing_key_file=key,
            service_cluster_ip_range="10.96.0.0/24",
            advertise_address=HOST,
            kubelet_preferred_address_types="InternalIP",
            cert_dir=self.directory,
        )
        server = {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}
        self._kubeconfig = os.environ["KUBECONFIG"] = self._write(
            "kubeconfig",
            {
                "clusters": [{"name": "local", "cluster": server}],
                "users": [{"name": "admin", "user": {"token": "secret"}}],
                "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
                "current-context": "local",
            },
        )
        os.chmod(self._kubeconfig, 0o600)
        os.environ["HOME"] = str(self.directory)
        until("the API server", lambda: kubectl("get", "--raw", "/readyz"))
        for name in ("kube-controller-manager", "kube-scheduler"):
            self._start(name, kubeconfig=self._kubeconfig, leader_elect="false", secure_port=0)
        zone = f".:53 {{\n kubernetes cluster.local {{\n kubeconfig {self._kubeconfig} local\n }}\n}}\n"
        self._start("coredns", conf=self._write("Corefile", zone))

    def _start_node(self, images):
        addresses = {"type": "host-local", "subnet": "10.244.0.0/24", "gateway": HOST}
        bridge = {"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "cni0", "ipam": addresses}
        self._write("cni/pods.conf", json.dumps(bridge))
        runtime = f"""
            version = 2
            root = "{self.directory}/containerd"
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            restrict_oom_score_adj = true
            cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{self.directory}/cni"}}
        """
        self._start("containerd", config=self._write("containerd.toml", runtime))
        until("containerd", lambda: run("ctr", "version"))
        run("ctr", "--namespace", "k8s.io", "images", "import", images, seconds=600)
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [HOST],
            "clusterDomain": "cluster.local",
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "failSwapOn": False,
            "failCgroupV1": False,
            "makeIPTablesUtilChains": False,
            "evictionHard": {"nodefs.available": "0%"},
            "imageGCHighThresholdPercent": 100,
        }
        config = self._write("kubelet.yaml", kubelet)
        root = self.directory / "kubelet"
        self._start("kubelet", config=config, kubeconfig=self._kubeconfig, node_ip=HOST, root_dir=root)
        until("the node", lambda: kubectl("wait", "--for=condition=Ready", "--timeout=5s", "node/node"), 120)
        until("the service account", lambda: get("serviceaccount", "default"))
