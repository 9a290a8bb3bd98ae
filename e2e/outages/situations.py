"""Turns a seed into a situation: an environment, and the steps of one event. It does no I/O.

Members are numbered by role. Member 0 leads when the measurement starts, and the member that is already down is the last.
Steps name members by number, so both servers lose the same disks and links even if one has changed its leader by then.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal

from e2e.lab.faults.environment import Environment
from e2e.lab.faults.load import LEASE_TTL_SECONDS

# In a step, this stands for the member that leads when the fault begins. `LEADER - n` is the nth member after it.
LEADER = -1
# The kind of the events in which a fault comes several times.
REPEATED = "repeated faults"

Action = Literal[
    "kill",
    "terminate",
    "start",
    "pause",
    "resume",
    "move-leader",
    "isolate",
    "split",
    "drop-sent",
    "drop-received",
    "cut-link",
    "wrong-mtu",
    "narrow-link",
    "write-large",
    "restore-links",
    "stall-disk",
    "restore-disk",
    "block-dials",
    "dns-times-out",
    "dns-fails",
    "await-expiry",
]


@dataclass(frozen=True)
class Step:
    """An action on some members, and the wait that follows it."""

    action: Action
    members: tuple[int, ...] = ()
    wait_seconds: float = 0


@dataclass(frozen=True)
class Event:
    """`victims` are the members whose clients cannot expect service. Gaps are measured through all others."""

    kind: str
    description: str
    steps: tuple[Step, ...] = ()
    victims: tuple[int, ...] = ()


@dataclass(frozen=True)
class Situation:
    environment: Environment
    event: Event

    @property
    def is_repeated(self) -> bool:
        return self.event.kind == REPEATED

    @property
    def observers(self) -> list[int]:
        """The members through which gaps are measured and the lease is renewed."""
        return [member for member in self.environment.running if member not in self.event.victims]

    def __str__(self) -> str:
        return f"{self.event.description} [{', '.join(self.environment.features().values())}]"


def role(member: int) -> str:
    return "the leader" if member == 0 else "a follower"


def signal_name(how: Action) -> str:
    return "SIGKILL" if how == "kill" else "SIGTERM"


def nothing() -> Event:
    return Event("no event", "no event")


def stop(how: Action, member: int) -> Event:
    name = signal_name(how)
    return Event(name, f"{name} to {role(member)}", (Step(how, (member,)),), (member,))


def pause(member: int, seconds: float) -> Event:
    steps = (Step("pause", (member,), seconds), Step("resume", (member,)))
    return Event("pause", f"{role(member)} pauses for {seconds} s", steps, (member,))


def restart(how: Action, member: int) -> Event:
    steps = (Step(how, (member,), 1), Step("start", (member,)))
    return Event("restart", f"{role(member)} restarts after {signal_name(how)}", steps, (member,))


def pause_and_restart() -> Event:
    """The follower finds connections of an earlier term in its backlog, and is compared with them after its restart."""
    steps = (
        Step("pause", (2,)),
        Step("move-leader", (1,), 1.5),
        Step("resume", (2,), 2),
        Step("terminate", (2,)),
        Step("start", (2,), 4),
        Step("move-leader", (0,)),
    )
    return Event("pause, then restart", "a follower sleeps through a leader change and restarts", steps, (2,))


def move_leader() -> Event:
    return Event("move-leader", "move-leader", (Step("move-leader", (1,)),))


def cut(how: Action, members: tuple[int, ...], description: str) -> Event:
    return Event("cut links", description, (Step(how, members, 7), Step("restore-links")), members)


def hinder_large_write(how: Action, member: int, description: str) -> Event:
    """Heartbeats pass the faulty link, and one large entry passes it slowly or not at all."""
    steps = (Step(how, (member,)), Step("write-large", (0,), 14), Step("restore-links"))
    return Event("hindered entries", description, steps, (member,))


def block_dials(members: tuple[int, ...], then: Step, description: str) -> Event:
    victims = then.members if then.action == "kill" else ()
    return Event("blocked dials", description, (Step("block-dials", members, 2), then), victims)


def move_to_undialable() -> Event:
    return block_dials((1,), Step("move-leader", (1,)), "move-leader to a member that cannot be dialed")


def no_dns(failure: Action, how: Action) -> Event:
    description = f"DNS {'fails' if failure == 'dns-fails' else 'times out'}, then {signal_name(how)} to the leader"
    return Event("no DNS, leader stops", description, (Step(failure, (), 3), Step(how, (0,))), (0,))


def expire_certificates(how: Action) -> Event:
    description = f"peer certificates expire, then {signal_name(how)} to the leader"
    steps = (Step("await-expiry", (), 2), Step(how, (0,)))
    return Event("expired certificates, leader stops", description, steps, (0,))


def lose_quorum(how: Action, environment: Environment) -> Event:
    """Leaves the leader one member short of a quorum, for longer than the lease's TTL."""
    lost, seconds = environment.running[environment.size // 2 :], LEASE_TTL_SECONDS + 3
    back = Step("start", lost) if how == "kill" else Step("restore-links")
    description = f"the quorum is {'killed' if how == 'kill' else 'cut off'} for {seconds} s"
    return Event("lost quorum", description, (Step(how, lost, seconds), back), lost)


# Seeds 1 to 9: situations in which release 0.3.0 is less available than etcd.
FIXED = (
    Situation(Environment(fsync_ms=1200, slow=(0, 1, 2)), nothing()),
    Situation(Environment(fsync_ms=600, slow=(0, 1, 2)), nothing()),
    Situation(Environment(fsync_ms=1200, slow=(0,), has_member_down=True), nothing()),
    Situation(Environment(has_names=True), no_dns("dns-fails", "kill")),
    Situation(Environment(has_tls=True), expire_certificates("kill")),
    Situation(Environment(), move_to_undialable()),
    Situation(Environment(), lose_quorum("kill", Environment())),
    Situation(Environment(round_trip_ms=200, has_long_log=True), move_leader()),
    Situation(Environment(), pause_and_restart()),
)


# Further fixed situations, by seed.
HINDERED = {
    61: Situation(Environment(), hinder_large_write("wrong-mtu", 0, "the leader's large packets are dropped")),
    62: Situation(Environment(), hinder_large_write("narrow-link", 1, "a follower's link is narrow")),
}

# Seeds 63 to 68: each site falls silent, with 3 and with 5 voters.
LOST_SITES = [
    Situation(environment, cut("isolate", members, f"{name} is lost"))
    for environment in (Environment(size=3, has_sites=True), Environment(size=5, has_sites=True))
    for name, members in environment.sites.items()
]
FURTHER = HINDERED | dict(enumerate(LOST_SITES, start=63))


def draw_environment(rng: random.Random) -> Environment:
    environment = Environment(
        size=rng.choice((3, 3, 5)),
        round_trip_ms=rng.choice((0, 0, 20, 100, 200, 300)),
        loss_percent=rng.choice((0, 0, 0, 1, 3)),
        has_names=rng.random() < 0.3,
        has_tls=rng.random() < 0.3,
        has_member_down=rng.random() < 0.25,
        has_long_log=rng.random() < 0.15,
    )
    if rng.random() < 0.55:
        return environment
    slow = rng.sample(environment.running, rng.randint(1, len(environment.running)))
    return replace(environment, fsync_ms=rng.choice((100, 300, 600, 1200, 2000)), slow=tuple(sorted(slow)))


def draw_event(seed: int, rng: random.Random, environment: Environment) -> Event:
    """Consecutive seeds take the kinds in turn, and each round takes the next variant of a kind."""
    stops: tuple[Action, ...] = ("kill", "terminate")
    how = rng.choice(stops)
    everyone = environment.running
    kinds: list[list[Callable[[], Event]]] = [
        [lambda: stop("kill", 0), lambda: stop("kill", 0), lambda: stop("kill", 1)],
        [lambda: stop("terminate", 0), lambda: stop("terminate", 0), lambda: stop("terminate", 1)],
        [lambda: pause(0, 7), lambda: pause(0, 1.5), lambda: pause(1, 7)],
        [lambda: restart("kill", 0), lambda: restart("terminate", 0), lambda: restart(how, 1)],
        [
            lambda: cut("isolate", (0,), "the leader is isolated"),
            lambda: cut("cut-link", (0, 1), "the link from the leader to a follower is cut"),
            lambda: cut("drop-sent", (0,), "the leader's packets are dropped"),
            lambda: cut("isolate", (1,), "a follower is isolated"),
        ],
        [move_leader],
        [
            lambda: block_dials(everyone, Step("kill", (0,)), "nobody can be dialed, then SIGKILL to the leader"),
            lambda: block_dials(everyone, Step("move-leader", (1,)), "nobody can be dialed, then move-leader"),
            move_to_undialable,
        ],
        [lambda: no_dns("dns-times-out", how), lambda: no_dns("dns-fails", how)],
        [lambda: expire_certificates("terminate"), lambda: expire_certificates("kill")],
        [lambda: lose_quorum("isolate", environment), lambda: lose_quorum("kill", environment)],
        [pause_and_restart],
        [nothing],
    ]
    turn, kind = divmod(seed - len(FIXED) - 1, len(kinds))
    return kinds[kind][turn % len(kinds[kind])]()


def is_meaningful(situation: Situation) -> bool:
    """Whether the environment has what the event needs, and a quorum remains unless the event is to lose it."""
    environment, event = situation.environment, situation.event
    actions = {step.action for step in event.steps}
    if actions & {"dns-fails", "dns-times-out"} and not environment.has_names:
        return False
    # Writing a long log could outlast the certificates.
    if "await-expiry" in actions and (not environment.has_tls or environment.has_long_log):
        return False
    if not actions and not (environment.slow or environment.loss_percent):
        return False
    # The two ends of a cut link still vote, but only one of them can follow the other members' leader.
    unavailable = 1 if "cut-link" in actions else len(event.victims)
    return event.kind == "lost quorum" or len(environment.running) - unavailable > environment.size // 2


def draw(seed: int) -> Situation:
    """Returns the situation of a seed, which is 1 or more."""
    if seed <= len(FIXED):
        return FIXED[seed - 1]
    if seed in FURTHER:
        return FURTHER[seed]
    rng = random.Random(seed)
    while True:
        environment = draw_environment(rng)
        situation = Situation(environment, draw_event(seed, rng, environment))
        if is_meaningful(situation):
            return situation
