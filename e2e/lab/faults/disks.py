"""Slow fsyncs for any program, by seccomp_unotify(2). It needs Linux 5.19 on x86-64.

Unlike under strace, the delay can change while the program runs and other system calls cost nothing, so a member starts on
a fast disk that then becomes slow.
"""

import contextlib
import ctypes
import fcntl
import struct
import threading

from e2e.lab.faults.network import Host
from e2e.lab.sandbox import background

# From <asm/unistd_64.h>, <linux/filter.h> and <linux/seccomp.h>.
SYS_FSYNC, SYS_FDATASYNC, SYS_SECCOMP = 74, 75, 317
BPF_LOAD_WORD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_FILTER_FLAG_NEW_LISTENER, SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV = 1 << 3, 1 << 5
SECCOMP_RET_ALLOW, SECCOMP_RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
SECCOMP_IOCTL_NOTIF_RECV, SECCOMP_IOCTL_NOTIF_SEND = 0xC0502100, 0xC0182101
SECCOMP_USER_NOTIF_FLAG_CONTINUE = 1
NOTIFICATION_BYTES = 80


def intercept_fsyncs() -> int:
    """Makes the fsyncs of this thread and its future children wait for an answer on the descriptor that it returns."""
    instructions = [
        (BPF_LOAD_WORD, 0, 0, 0),
        (BPF_JUMP_IF_EQUAL, 2, 0, SYS_FSYNC),
        (BPF_JUMP_IF_EQUAL, 1, 0, SYS_FDATASYNC),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
        (BPF_RETURN, 0, 0, SECCOMP_RET_USER_NOTIF),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    # As in a real fsync, only SIGKILL interrupts the wait.
    flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
    listener: int = ctypes.CDLL(None, use_errno=True).syscall(SYS_SECCOMP, SECCOMP_SET_MODE_FILTER, flags, program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")
    return listener


class SlowDisk:
    """Delays each fsync and fdatasync of the processes that a host starts from now on by `delay_seconds`."""

    def __init__(self, host: Host) -> None:
        self.delay_seconds = 0.0
        self.delayed_calls = 0
        self._listener = host.call(intercept_fsyncs)
        background(self._receive)

    def _receive(self) -> None:
        while True:
            notification = bytearray(NOTIFICATION_BYTES)
            try:
                fcntl.ioctl(self._listener, SECCOMP_IOCTL_NOTIF_RECV, notification)
            except (FileNotFoundError, InterruptedError):
                continue
            (call,) = struct.unpack_from("Q", notification)
            if self.delay_seconds:
                self.delayed_calls += 1
                threading.Timer(self.delay_seconds, self._release, [call]).start()
            else:
                self._release(call)

    def _release(self, call: int) -> None:
        response = struct.pack("QqiI", call, 0, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE)
        # The caller may have been killed.
        with contextlib.suppress(FileNotFoundError):
            fcntl.ioctl(self._listener, SECCOMP_IOCTL_NOTIF_SEND, response)
