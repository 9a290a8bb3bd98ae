"""The size, network and disks of a cluster under test."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Environment:
    """What holds throughout the measurement."""

    size: int = 3
    round_trip_ms: int = 0
    loss_percent: int = 0
    fsync_ms: int = 0
    slow: tuple[int, ...] = ()
    has_names: bool = False
    has_tls: bool = False
    has_member_down: bool = False
    has_long_log: bool = False
    # Two sites with equally many members, and the last member at a distant third site. Kelson makes that one a witness.
    has_sites: bool = False

    @property
    def running(self) -> tuple[int, ...]:
        return tuple(range(self.size - self.has_member_down))

    @property
    def sites(self) -> dict[str, tuple[int, ...]]:
        half = self.size // 2
        return {"the first site": tuple(range(half)), "the second site": tuple(range(half, 2 * half)), "the third site": (2 * half,)}

    def features(self) -> dict[str, str]:
        """Maps the name of each feature that is present to its description."""
        slow = ",".join(f"m{member}" for member in self.slow)
        features = [
            (self.size == 3, "three members", "3 members"),
            (self.size == 5, "five members", "5 members"),
            (self.has_member_down, "a member down", "1 down"),
            (self.round_trip_ms > 0, "long round trips", f"RTT {self.round_trip_ms} ms"),
            (self.loss_percent > 0, "packet loss", f"{self.loss_percent}% loss"),
            (0 < len(self.slow) < len(self.running), "some slow disks", f"fsync {self.fsync_ms} ms on {slow}"),
            (self.slow == self.running, "only slow disks", f"fsync {self.fsync_ms} ms on all"),
            (self.has_names, "host names", "names"),
            (self.has_tls, "peer TLS", "TLS"),
            (self.has_long_log, "a long log", "long log"),
            (self.has_sites, "three sites", "3 sites"),
        ]
        return {name: description for is_present, name, description in features if is_present}
