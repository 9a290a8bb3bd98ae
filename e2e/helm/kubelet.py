"""Runs the pods of one namespace in place of a scheduler, a kubelet, a volume provisioner and cluster DNS.

Each pod gets a network namespace on a bridge. Each container runs as its user in a root that holds only the binary, the
system's libraries and its volumes. The caller must be root, in network and mount namespaces of its own.
"""

import base64
import http.client
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request

HOSTS_BYTES = 8192
TIME = "%Y-%m-%dT%H:%M:%SZ"


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


class Api:
    """The kube-apiserver, whose certificate is its own."""

    def __init__(self, url, token, namespace):
        self.url, self.token = f"{url}/api/v1/namespaces/{namespace}/", token
        self.context = ssl.create_default_context()
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE

    def call(self, path, method="GET", body=None):
        """Returns the response, or None if the object is gone."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers, method=method)
        try:
            with urllib.request.urlopen(request, context=self.context, timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code not in (404, 409):
                raise
            return None


class Kubelet:
    def __init__(self, api, binary, scratch):
        self.api, self.binary, self.scratch = api, binary, scratch
        self.pods, self.lock = {}, threading.Lock()
        # With one node, a pod that requires a node of its own stays Pending, unless it is the first.
        self.has_one_node = False
        # The pods whose names match stay Pending.
        self.pending = None
        # The binaries of other images than the chart's own, by tag.
        self.images = {}
        # Has a script for each pod's name, which runs its arguments in that pod.
        self.enter = scratch / "enter"
        self.enter.mkdir()
        self.hosts = scratch / "hosts"
        self.hosts.write_text("")
        self.publish()
        (scratch / "nsswitch.conf").write_text("hosts: files\n")
        shell(f"""ip link add pods type bridge; ip address add 10.77.0.1/16 dev pods; ip link set pods up
                  mount -t tmpfs tmpfs /run; mount --bind {self.hosts} /etc/hosts""")
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self):
        while True:
            listed = {pod["metadata"]["uid"]: pod for pod in self.api.call("pods")["items"]}
            for uid, pod in listed.items():
                if uid not in self.pods:
                    self.pods[uid] = Pod(self, pod, len(self.pods) + 2)
                    threading.Thread(target=self.pods[uid].live, daemon=True).start()
            for uid, pod in self.pods.items():
                if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                    pod.deleted.set()
            time.sleep(0.3)

    def running(self):
        return [pod for pod in list(self.pods.values()) if pod.has_address]

    def named(self, name):
        return next(pod for pod in self.running() if pod.name == name)

    def publish(self):
        """Rewrites the hosts file in place and at one size, because it is mounted and is read meanwhile."""
        with self.lock, self.hosts.open("r+") as file:
            lines = [f"{pod.address} {pod.host}\n" for pod in self.running() if pod.host]
            file.write("".join(["127.0.0.1 localhost\n", *lines]).ljust(HOSTS_BYTES, "\n"))

    def volume(self, claim):
        """Binds a PersistentVolumeClaim, and returns its directory. A `dataSource` names a directory in `snapshots`."""
        path = f"persistentvolumeclaims/{claim}"
        with self.lock:
            found = self.api.call(path)
            spec, directory = found["spec"], self.scratch / "volumes" / found["metadata"]["uid"]
            if not directory.exists():
                directory.mkdir(parents=True)
                if source := spec.get("dataSource"):
                    shell(f"cp --archive {self.scratch}/snapshots/{source['name']}/. {directory}")
                self.api.call(path, "PATCH", {"spec": {"volumeName": directory.name}})
                self.api.call(f"{path}/status", "PATCH", {"status": {"phase": "Bound", "capacity": spec["resources"]["requests"]}})
        return directory

    def snapshot(self, pod, name):
        """Copies the volume of a running pod as of one moment."""
        (self.scratch / "snapshots").mkdir(exist_ok=True)
        shell(f"""kill -STOP {pod.process.pid}; sleep 0.2
                  cp --archive {pod.volumes["data"]} {self.scratch}/snapshots/{name}; kill -CONT {pod.process.pid}""")

    def sync_secrets(self):
        """Updates the mounted Secrets, which a kubelet does within a minute or two."""
        for pod in self.running():
            for volume in pod.spec["volumes"]:
                if "secret" in volume:
                    pod.provide(volume)

    def secret(self, name):
        secret = self.api.call(f"secrets/{name}")
        return secret and {key: base64.b64decode(value) for key, value in secret["data"].items()}


class Pod:
    def __init__(self, kubelet, pod, number):
        self.kubelet, self.api, self.metadata, self.spec = kubelet, kubelet.api, pod["metadata"], pod["spec"]
        self.name, self.net, self.address = self.metadata["name"], f"p{number}", f"10.77.{number // 250}.{number % 250 + 1}"
        domain = f"{self.spec.get('subdomain')}.{self.metadata['namespace']}.svc.cluster.local"
        self.host = "subdomain" in self.spec and f"{self.spec['hostname']}.{domain}"
        self.directory = kubelet.scratch / "pods" / f"{number}-{self.name}"
        self.directory.mkdir(parents=True)
        self.deleted, self.has_address, self.is_ready, self.volumes = threading.Event(), False, False, {}
        self.process = None

    def is_pending(self):
        needs_node = self.kubelet.has_one_node and "required" in str(self.spec.get("affinity")) and not self.name.endswith("-0")
        return needs_node or bool(self.kubelet.pending and re.search(self.kubelet.pending, self.name))

    def live(self):
        while self.is_pending():
            if self.deleted.wait(0.3):
                return
        binding = {"metadata": {"name": self.name}, "target": {"name": "node"}}
        self.api.call(f"pods/{self.name}/binding", "POST", binding)
        self.volumes = {volume["name"]: self.provide(volume) for volume in self.spec.get("volumes", [])}
        net = self.net
        shell(f"""ip netns add {net}; ip link add {net} master pods up type veth peer eth0 netns {net}
                  ip -n {net} address add {self.address}/16 dev eth0; ip -n {net} link set eth0 up; ip -n {net} link set lo up""")
        self.set_address(True)
        if self.spec["restartPolicy"] == "Never":
            succeeded = all(self.run(one) == 0 for one in self.spec.get("initContainers", []) + self.spec["containers"])
        else:
            while succeeded := not self.deleted.is_set():
                self.run(self.spec["containers"][0])
                self.deleted.wait(1)
        self.set_address(False)
        shell(f"ip link delete {net}; ip netns delete {net}")
        self.report("Succeeded" if succeeded else "Failed", False)
        self.deleted.wait()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.api.call(f"pods/{self.name}", "DELETE", options)

    def set_address(self, has_address):
        self.has_address = has_address
        self.kubelet.publish()

    def provide(self, volume):
        group = self.spec["securityContext"]["fsGroup"]
        if "persistentVolumeClaim" in volume:
            directory = self.kubelet.volume(volume["persistentVolumeClaim"]["claimName"])
        else:
            directory = self.directory / volume["name"]
            directory.mkdir(exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if source := volume.get("secret"):
            files = self.kubelet.secret(source["secretName"])
            assert files or source.get("optional"), source
            for key, value in (files or {}).items():
                (directory / "new").write_bytes(value)
                (directory / "new").chmod(source["defaultMode"])
                (directory / "new").rename(directory / key)
        return directory

    def environment(self, container):
        variables = {"PATH": "/usr/local/bin"}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if field := source.get("fieldRef"):
                value = self.metadata[field["fieldPath"].removeprefix("metadata.")]
            elif key := source.get("secretKeyRef"):
                value = self.kubelet.secret(key["name"])[key["key"]].decode()
            elif key := source.get("configMapKeyRef"):
                found = self.api.call(f"configmaps/{key['name']}") or {"data": {}}
                if (value := found["data"].get(key["key"])) is None:
                    assert key["optional"], key
                    continue
            else:
                value = expand(variable.get("value", ""), variables)
            variables[variable["name"]] = value
        return variables

    def command(self, container):
        """Returns the command line that runs, in `container`, the program and the arguments that are appended to it."""
        root, variables = self.directory / f"root-{container['name']}", self.environment(container)
        mounts = [(f"/usr/{name}", f"/usr/{name}", True) for name in ("lib", "lib64")]
        mounts += [(f"/usr/{name}", f"/{name}", True) for name in ("lib", "lib64")]
        mounts += [("/proc", "/proc", False), ("/dev", "/dev", False)]
        binary = self.kubelet.images.get(container["image"].rpartition(":")[2], self.kubelet.binary)
        programs = {"kelson": binary, "etcdctl": shutil.which("etcdctl")}
        mounts += [(path, f"/usr/local/bin/{name}", True) for name, path in programs.items() if path]
        mounts += [(self.kubelet.scratch / name, f"/etc/{name}", True) for name in ("hosts", "nsswitch.conf")]
        mounts += [(self.volumes[one["name"]], one["mountPath"], one.get("readOnly")) for one in container["volumeMounts"]]
        script = []
        for source, target, is_read_only in mounts:
            inside = root / target[1:]
            inside.parent.mkdir(parents=True, exist_ok=True)
            inside.mkdir(exist_ok=True) if os.path.isdir(source) else inside.touch()
            script.append(["mount", "--rbind", *(["-r"] if is_read_only else []), str(source), str(inside)])
        user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        environment = ["env", "-i", *(f"{name}={value}" for name, value in variables.items())]
        script.append(["exec", *environment, "/usr/sbin/chroot", f"--userspec={user}", str(root)])
        script = "\n".join(map(shlex.join, script)) + ' "$@"'
        return ["nsenter", f"--net=/run/netns/{self.net}", "unshare", "-m", "sh", "-ec", script, "sh"]

    def execute(self, *arguments):
        """As `kubectl exec` of `kelson`."""
        command = [*self.command(self.spec["containers"][0]), "kelson", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def run(self, container):
        variables = self.environment(container)
        command = self.command(container)
        (self.kubelet.enter / self.name).write_text(f'exec {shlex.join(command)} "$@"')
        command += ["kelson", *(expand(argument, variables) for argument in container["args"])]
        with (self.directory / "log").open("a") as log:
            process = self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.report("Running", False)
        while process.poll() is None:
            if self.deleted.wait(0.3):
                self.report("Running", False)
                process.terminate()
                process.wait(self.spec["terminationGracePeriodSeconds"])
            elif (is_ready := self.probe(container)) != self.is_ready:
                self.report("Running", is_ready)
        self.report("Running", False)
        return process.returncode

    def probe(self, container):
        if not (probe := container.get("readinessProbe")):
            return False
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == probe["httpGet"]["port"])
        url = f"http://{self.address}:{port}{probe['httpGet']['path']}"
        try:
            with urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]):
                return True
        except (OSError, http.client.HTTPException):
            return False

    def report(self, phase, is_ready):
        self.is_ready = is_ready
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime(TIME, time.gmtime())}
        patch = {"metadata": {"uid": self.metadata["uid"]}, "status": {"phase": phase, "conditions": [ready]}}
        self.api.call(f"pods/{self.name}/status", "PATCH", patch)


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
