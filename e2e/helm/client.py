"""A client that writes through the chart's Service during a procedure, and checks that no acknowledged write is lost."""

import base64
import http.client
import json
import secrets
import ssl
import threading
import time
from contextlib import closing

from e2e.lab.kubeadm_api import Connection
from e2e.lab.waiting import eventually

PASSWORD = secrets.token_hex(8)
TIMEOUT_SECONDS = 3


def post(connection, path, body, token=""):
    """Returns the response, or None if the call fails."""
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
        response = connection.getresponse()
        contents = response.read()
        if response.status == 200:
            return json.loads(contents)
    except (OSError, http.client.HTTPException):
        pass
    # The next call connects again, so the Service can choose another member.
    connection.close()
    return None


def log_in(connection):
    """Returns a token, or nothing if auth is off."""
    return (post(connection, "auth/authenticate", {"name": "root", "password": PASSWORD}) or {}).get("token", "")


class Client:
    """Writes distinct keys, and remembers those that were acknowledged."""

    def __init__(self, namespace):
        self.namespace, self.acknowledged, self.longest_pause = namespace, set(), 0
        self.stopping, self.thread = threading.Event(), None
        files = namespace.secret("kelson-client-tls")
        identity = namespace.directory / "client.pem"
        identity.write_bytes(files["tls.crt"] + files["tls.key"])
        self.context = ssl.create_default_context(cadata=files["ca.crt"].decode())
        self.context.load_cert_chain(identity)

    def ready(self):
        """Returns the ready pods that the Service selects."""
        selector = self.namespace.get("services/kelson")["spec"]["selector"]
        return [pod for pod in self.namespace.pods(",".join(map("=".join, selector.items()))) if pod.is_ready]

    def connect(self, pod=None, server_name=None):
        """Returns a connection to `pod`, or else to the Service."""
        address = pod.address if pod else self.namespace.get("services/kelson")["spec"]["clusterIP"]
        # The wildcard in the members' certificate covers this name.
        name = server_name or f"any.kelson-members.{self.namespace.name}.svc.cluster.local"
        return closing(Connection(self.namespace.cluster.workstation, address, 2379, self.context, TIMEOUT_SECONDS, name))

    def call(self, path, body, pod=None):
        with self.connect(pod) as connection:
            return post(connection, path, body, log_in(connection))

    def refuses_anonymous_reads(self):
        with self.connect() as connection:
            return post(connection, "kv/range", {"key": "AA=="}) is None

    def write(self):
        last, token = time.monotonic(), ""
        with self.connect() as connection:
            while not self.stopping.wait(0.1):
                key = base64.b64encode(secrets.token_bytes(12)).decode()
                if post(connection, "kv/put", {"key": key, "value": key}, token):
                    self.acknowledged.add(key)
                    self.longest_pause, last = max(self.longest_pause, time.monotonic() - last), time.monotonic()
                elif not self.stopping.wait(0.2):
                    token = log_in(connection)

    def start(self):
        self.stopping.clear()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def stop(self):
        self.stopping.set()
        self.thread.join()

    def serving(self, size):
        """Returns the pods and the members, if `size` pods are ready and exactly those are the cluster's members."""
        pods = self.ready()
        if len(pods) != size:
            return None
        members = (self.call("cluster/member/list", {"linearizable": True}) or {}).get("members", [])
        return sorted(member.get("name", "") for member in members) == sorted(pod.name for pod in pods) and (pods, members)

    def read_all(self, name):
        pod = self.namespace.pod(name)
        return pod and pod.address and self.call("kv/range", {"key": "AA==", "range_end": "AA=="}, pod)

    def check(self, step, size):
        """Waits for `size` members, and checks that each has every acknowledged write. Returns their ids."""
        pods, members = eventually(f"{size} ready members ({step})", lambda: self.serving(size), 180, interval=1)
        before = len(self.acknowledged)
        eventually(f"a write ({step})", lambda: self.stopping.is_set() or len(self.acknowledged) > before, 180)
        expected = set(self.acknowledged)
        for pod in pods:
            found = eventually(f"a read from {pod.name} ({step})", lambda pod=pod: self.read_all(pod.name), 180, interval=1)
            lost = expected - {pair["key"] for pair in found.get("kvs", []) if pair.get("value") == pair["key"]}
            assert not lost, f"{step}: {pod.name} lacks {len(lost)} writes"
        print(f"{step}: {size} members have all {len(expected)} acknowledged writes; longest pause {self.longest_pause:.1f} s")
        self.longest_pause = 0
        return {member["ID"] for member in members}
