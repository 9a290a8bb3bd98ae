"""The sandbox's only name server. It knows the members' peer addresses, and can fail or fall silent."""

import socket
import struct
from pathlib import Path
from typing import Literal

from e2e.lab.faults.network import HUB_ADDRESS, Host
from e2e.lab.processes import command
from e2e.lab.sandbox import background

# RFC 1035, sections 3.2.2 and 4.1.
HEADER_BYTES = 12
TYPE_A, CLASS_IN = 1, 1
RESPONSE_FLAGS = 0x8580
NO_ERROR, SERVER_FAILURE, NAME_ERROR = 0, 2, 3
POINTER_TO_QUESTION = 0xC000 | HEADER_BYTES


class NameServer:
    """Creating it mounts its own resolver configuration over the machine's."""

    def __init__(self, hosts: list[Host]) -> None:
        self.state: Literal["answering", "failing", "silent"] = "answering"
        self._addresses = {host.name: socket.inet_aton(host.peer_address) for host in hosts}
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((HUB_ADDRESS, 53))
        files = {
            "resolv.conf": f"nameserver {HUB_ADDRESS}\n",
            "nsswitch.conf": "hosts: files dns\n",
            "hosts": "127.0.0.1 localhost\n",
        }
        for name, text in files.items():
            Path(name).write_text(text)
            command("mount", "--bind", name, f"/etc/{name}")
        background(self._serve)

    def _serve(self) -> None:
        while True:
            query, sender = self._socket.recvfrom(4096)
            if self.state != "silent":
                self._socket.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        labels, end = [], HEADER_BYTES
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode().lower())
            end += 1 + length
        (record_type,) = struct.unpack_from("!H", query, end + 1)
        address = self._addresses.get(".".join(labels))
        code, record = NO_ERROR, b""
        if self.state == "failing":
            code = SERVER_FAILURE
        elif address is None:
            code = NAME_ERROR
        elif record_type == TYPE_A:
            record = struct.pack("!HHHIH4s", POINTER_TO_QUESTION, TYPE_A, CLASS_IN, 0, len(address), address)
        header = query[:2] + struct.pack("!5H", RESPONSE_FLAGS | code, 1, bool(record), 0, 0)
        return header + query[HEADER_BYTES : end + 5] + record
