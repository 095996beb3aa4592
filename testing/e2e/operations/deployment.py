"""Tools for the tests of deploy/: packages, a machine in namespaces, and Kubernetes on Folkmoot."""

import base64
import contextlib
import functools
import itertools
import json
import os
import shlex
import signal
import subprocess

from harness import FOLKMOOT, HOST, ROOT, until

CHART = ROOT / "deploy/chart"
NODE = "10.77.0.1"


def run(*words, stdin="", **options):
    """Returns standard output. A failure raises OSError, after which `until` tries again."""
    done = subprocess.run(list(map(str, words)), input=stdin, capture_output=True, text=True, timeout=900, **options)
    if done.returncode:
        raise OSError(f"{' '.join(map(str, words))}\n{done.stdout}{done.stderr}")
    return done.stdout


@functools.cache
def tool(name):
    folder = run(ROOT / "scripts/setup", "which-deploy-tools").strip()
    return f"{folder}/{name}"


def release(folder, *kinds):
    run(ROOT / "scripts/release", "--binary", FOLKMOOT, "--out", folder, *kinds)
    return folder


def suggested_import(log):
    """Returns the words of the command with which a refused start ends its log."""
    error = json.loads(log.splitlines()[-1])["error"]
    return shlex.split(error[error.index("folkmoot import ") :])


class Machine:
    """Runs programs on this machine, or behind a command that enters other namespaces."""

    def __init__(self, site, *enter):
        self.site, self.enter = site, enter
        site.env["HOME"] = str(site.folder)

    def run(self, *words, stdin=""):
        return run(*self.enter, *words, stdin=stdin, env=self.site.env, cwd=self.site.folder)

    def spawn(self, program, *words):
        log = self.site.folder / f"{os.path.basename(program)}.log"
        return self.site.spawn(*self.enter, program, *words, log=log)

    def kill(self, process):
        """Kills a program that `spawn` has started, and waits for its end."""
        if not self.enter:
            process.kill()
        elif process.poll() is None:
            # The program is a child of nsenter, and would outlive it.
            os.kill(int(run("ps", "--format=pid=", f"--ppid={process.pid}")), signal.SIGKILL)
        process.wait()

    def write(self, path, content):
        text = content if isinstance(content, str) else json.dumps(content)
        self.run("install", "-D", "--mode=644", "/dev/stdin", path, stdin=text)
        return path


@contextlib.contextmanager
def isolated(site):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([ROOT / "testing/e2e/operations/machine"], **pipes) as process:
        namespaces = ["--all", f"--target={int(process.stdout.readline())}", f"--wdns={site.folder}"]
        yield Machine(site, "nsenter", *namespaces, "bash", "/run/enter")


class Kubernetes:
    """An API server whose default namespace admits only pods of the standard "restricted"."""

    def __init__(self, machine):
        self.machine = machine
        self.volume_numbers = itertools.count()
        # The store may run in another network namespace, so only the API server can wait for it.
        store = machine.site.member([*machine.enter, FOLKMOOT]).launch("--unsafe-no-fsync")
        port = machine.site.port()
        machine.run(*"openssl ecparam -genkey -noout -name prime256v1 -out accounts.key".split())
        machine.write("tokens.csv", "token,admin,1,system:masters")
        # Pods reach the API server only on a machine with a network of its own.
        bind = "0.0.0.0" if machine.enter else HOST
        self.url = f"https://{HOST}:{port}"
        self.flags = f"""--etcd-servers={store.url} --bind-address={bind} --secure-port={port}
            --advertise-address={NODE} --cert-dir=. --token-auth-file=tokens.csv --service-cluster-ip-range=10.78.0.0/24
            --service-account-jwks-uri={self.url}/openid/v1/jwks
            --kubelet-preferred-address-types=InternalIP --authorization-mode=RBAC""".split()
        self.api_server = None
        self.start_api_server("https://kubernetes.default.svc.cluster.local", ["accounts.key"])

        cluster = {"server": self.url, "insecure-skip-tls-verify": True}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "token"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        machine.write(".kube/config", config)
        labels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        until(lambda: self.kubectl("label", "namespace", "default", *labels))

    def start_api_server(self, issuer, keys):
        """Starts or restarts the API server. It signs tokens with the first of the key files, and publishes all."""
        if self.api_server:
            self.machine.kill(self.api_server)

        accounts = [f"--service-account-issuer={issuer}", f"--service-account-signing-key-file={keys[0]}"]
        accounts += [f"--service-account-key-file={key}" for key in keys]
        self.api_server = self.machine.spawn(tool("kube-apiserver"), *self.flags, *accounts)
        retry = "--retry 300 --retry-delay 1 --retry-all-errors --oauth2-bearer token".split()
        self.machine.run("curl", "-fsSk", *retry, f"{self.url}/readyz")

    def kubectl(self, *words, stdin=""):
        return self.machine.run(tool("kubectl"), *words, stdin=stdin)

    def get(self, *words):
        return json.loads(self.kubectl("get", "--output=json", *words))

    def create(self, kind, name, **fields):
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}} | fields
        self.kubectl("create", "--filename=-", stdin=json.dumps(manifest))

    def helm(self, verb, *words):
        required = ["--set=image.repository=localhost/folkmoot", *(["--set=backup.to=none"] * (verb == "install"))]
        return self.machine.run(tool("helm"), verb, "folkmoot", CHART, *required, *words)

    def secret(self, name, entry):
        return base64.b64decode(self.get("secret", name)["data"][entry]).decode()

    def start_node(self, image, dns_seconds=30):
        """Starts the controllers, and a node that has this image.

        The old address of a replaced pod stays in DNS for up to `dns_seconds`. The default is that of kubeadm.
        """
        machine, config = self.machine, "--kubeconfig=.kube/config"
        addresses = {"type": "host-local", "subnet": "10.77.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
        bridge = {"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "pods", "isGateway": True}
        machine.write("/run/networks/pods.conf", bridge | {"ipam": addresses})
        runtime = """version = 2
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "localhost/pause:1"
            restrict_oom_score_adj = true
            cni = { bin_dir = "/usr/lib/cni", conf_dir = "/run/networks" }"""
        machine.spawn("containerd", "--config", machine.write("containerd.toml", runtime))
        self.add_program("pause", "int pause(void); int main() { pause(); }")
        self.add_image(image)
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "cgroupsPerQOS": False,
            "clusterDNS": [NODE],
            "clusterDomain": "cluster.local",
            "enforceNodeAllocatable": [],
            "failSwapOn": False,
            "oomScoreAdj": 0,
            # Changed secrets reach pods after this time.
            "syncFrequency": "10s",
            "protectKernelDefaults": True,
        }
        machine.spawn(tool("kubelet"), config, f"--node-ip={NODE}", "--config", machine.write("kubelet.json", kubelet))
        machine.spawn(tool("kube-proxy"), config, "--conntrack-max-per-core=0", "--masquerade-all", "--oom-score-adj=0")
        alone = [config, "--leader-elect=false", "--secure-port=0"]
        machine.spawn(tool("kube-controller-manager"), *alone, "--root-ca-file=apiserver.crt")
        machine.spawn(tool("kube-scheduler"), *alone)
        zone = "cluster.local {\nkubernetes {\nkubeconfig .kube/config test\nttl TTL\n}\ncache TTL\n}\n"
        zone = zone.replace("TTL", str(dns_seconds))
        machine.spawn(tool("coredns"), "-conf", machine.write("Corefile", zone))

    def add_image(self, file):
        until(lambda: self.machine.run("ctr", "--namespace=k8s.io", "images", "import", file))

    def add_program(self, name, source):
        """Compiles a C program to NAME/NAME, and gives it to the node as the image localhost/NAME:1."""
        machine = self.machine
        machine.write(f"{name}/Dockerfile", f'FROM scratch\nCOPY {name} /\nCMD ["/{name}"]')
        machine.run("cc", "-static", "-xc", "-", "-o", f"{name}/{name}", stdin=source)
        machine.run("buildah", "bud", "--isolation=chroot", f"--tag=oci-archive:{name}.tar:localhost/{name}:1", name)
        self.add_image(f"{name}.tar")

    def add_volume(self, claim):
        """Provides the volume for a claim, and returns its folder."""
        folder = self.machine.site.folder / f"volume-{next(self.volume_numbers)}"
        folder.mkdir()
        # The kubelet leaves a local volume to root, and gives access by fsGroup, as with the disk of a cloud.
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
            "capacity": {"storage": "8Gi"},
            "claimRef": {"namespace": "default", "name": claim},
            "local": {"path": str(folder)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        self.create("PersistentVolume", folder.name, spec=spec)
        return folder
