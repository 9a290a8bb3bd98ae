"""A client that writes throughout a procedure, and checks that no acknowledged write is lost."""

import base64
import http.client
import json
import secrets
import ssl
import threading
import time
from pathlib import Path
from typing import Any

from cluster import PASSWORD, wait
from kubelet import Kubelet, Pod


class Client:
    """Writes distinct keys through the pods that the Service selects, and remembers those that were acknowledged."""

    def __init__(self, kubelet: Kubelet) -> None:
        self.kubelet, self.acknowledged, self.longest_pause = kubelet, set(), 0
        for name, contents in kubelet.secret("kelson-client-tls").items():
            Path(name).write_bytes(contents)
        self.context = ssl.create_default_context(cafile="ca.crt")
        self.context.load_cert_chain("tls.crt", "tls.key")
        self.token, self.selector, self.stopping, self.thread = "", {}, threading.Event(), None

    def ready(self) -> list[Pod]:
        self.selector = self.kubelet.api.call("services/kelson")["spec"]["selector"]
        return self.selected()

    def selected(self) -> list[Pod]:
        return [pod for pod in self.kubelet.running() if pod.is_ready and self.selector.items() <= pod.metadata["labels"].items()]

    def post(self, pod: Pod, path: str, body: dict[str, Any], token: str = "") -> Any:
        connection = http.client.HTTPSConnection(pod.host, 2379, context=self.context, timeout=10)
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def call(self, path: str, body: dict[str, Any]) -> Any:
        for pod in self.selected():
            if response := self.post(pod, path, body, self.token):
                return response
            self.token = self.log_in(pod)
        return None

    def log_in(self, pod: Pod) -> str:
        session = self.post(pod, "auth/authenticate", {"name": "root", "password": PASSWORD})
        return (session or {}).get("token", "")

    def read_all(self, pod: Pod) -> Any:
        """Logs in again, because the writes extend their token only on the member that serves them."""
        return self.post(pod, "kv/range", {"key": "AA==", "range_end": "AA=="}, self.log_in(pod))

    def write(self) -> None:
        last = time.monotonic()
        while not self.stopping.wait(0.02):
            key = base64.b64encode(secrets.token_bytes(12)).decode()
            if self.call("kv/put", {"key": key, "value": key}):
                self.acknowledged.add(key)
                self.longest_pause, last = max(self.longest_pause, time.monotonic() - last), time.monotonic()

    def start(self) -> None:
        self.stopping.clear()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()

    def check(self, step: str, size: int) -> set[str]:
        """Waits for `size` members, and checks that each has every acknowledged write. Returns their ids."""
        wait(f"{size} ready pods", lambda: len(self.ready()) == size)
        before = len(self.acknowledged)
        wait("a write", lambda: self.stopping.is_set() or len(self.acknowledged) > before)
        expected = set(self.acknowledged)
        for pod in self.ready():
            found = wait(f"a read from {pod.name}", lambda pod=pod: self.read_all(pod))
            lost = expected - {pair["key"] for pair in found.get("kvs", []) if pair.get("value") == pair["key"]}
            assert not lost, f"{pod.name} lacks {len(lost)} writes"
        members = wait("the members", lambda: self.call("cluster/member/list", {"linearizable": True}))["members"]
        assert sorted(member.get("name", "") for member in members) == sorted(pod.name for pod in self.ready()), members
        print(f"ok: {step}: {size} members have all {len(expected)} acknowledged writes; longest pause {self.longest_pause:.1f} s")
        self.longest_pause = 0
        return {member["ID"] for member in members}
