"""The situations in which a short fault comes again and again. It does no I/O.

A member that remembers one fault may mistake the next for something else, which no single fault shows.
"""

import itertools
import random

from e2e.lab.faults.environment import Environment
from e2e.outages.situations import LEADER, REPEATED, Action, Event, Situation, Step

FIRST_SEED = 69
REPETITIONS, FAULT_SECONDS, BETWEEN_SECONDS = 5, 5, 6

# By the action that begins a fault: what happens to the victim, and the action that ends the fault.
FAULTS: dict[Action, tuple[str, Action]] = {
    "isolate": ("is cut off", "restore-links"),
    "drop-received": ("receives nothing", "restore-links"),
    "drop-sent": ("sends nothing", "restore-links"),
    "cut-link": ("loses one link", "restore-links"),
    "pause": ("pauses", "resume"),
    "kill": ("is killed", "start"),
    "stall-disk": ("has a stalled disk", "restore-disk"),
}


def strike(how: Action, victims: tuple[int, ...], seconds: float = FAULT_SECONDS, between: float = BETWEEN_SECONDS) -> tuple[Step, ...]:
    """Returns the steps of one fault and of the pause that follows it."""
    return Step(how, victims, seconds), Step(FAULTS[how][1], victims, between)


def victims_of(how: Action, member: int, size: int = 3) -> tuple[int, ...]:
    """Returns the members that a fault of `member` names. A link has two ends."""
    return (member, (member + 1) % size) if how == "cut-link" else (member,)


def repeated(description: str, steps: tuple[Step, ...], *, size: int = 3, has_sites: bool = False) -> Situation:
    return Situation(Environment(size=size, has_sites=has_sites), Event(REPEATED, f"repeatedly, {description}", steps))


def in_turn(how: Action) -> tuple[Step, ...]:
    return tuple(itertools.chain.from_iterable(strike(how, victims_of(how, turn % 3)) for turn in range(REPETITIONS)))


FIXED = [
    repeated("all links are cut", strike("isolate", (0, 1, 2)) * REPETITIONS),
    repeated("the current leader is cut off", strike("isolate", (LEADER,)) * REPETITIONS),
    repeated("the current leader receives nothing", strike("drop-received", (LEADER,)) * REPETITIONS),
    repeated("the link to the third site is cut", strike("cut-link", (0, 2), 8, 16) * 3, has_sites=True),
    repeated("the link between the two sites is cut", strike("cut-link", (0, 1), 8, 16) * 3, has_sites=True),
    *(repeated(f"each member in turn {what}", in_turn(how)) for how, (what, _) in FAULTS.items()),
    *(repeated(f"one member {what}", strike(how, victims_of(how, 0)) * REPETITIONS) for how, (what, _) in FAULTS.items()),
]
MIXTURES = 5
SEEDS = range(FIRST_SEED, FIRST_SEED + len(FIXED) + MIXTURES)
# Every seed from this one on is a further mixture.
FIRST_FURTHER_MIXTURE = 1000


def mixture(seed: int) -> Situation:
    """Returns faults of random kinds, victims and lengths.

    The victims are chosen relative to the current leader. Otherwise one server could lose its leader where the other loses a follower.
    """
    rng = random.Random(seed)
    size, kinds = rng.choice((3, 3, 5)), rng.choices(list(FAULTS), k=REPETITIONS + 1)
    victims = (tuple(LEADER - place for place in victims_of(how, rng.randrange(size), size)) for how in kinds)
    faults = (strike(how, next(victims), rng.randint(2, 8), rng.randint(2, 6)) for how in kinds)
    return repeated(", ".join(kinds), tuple(itertools.chain.from_iterable(faults)), size=size, has_sites=rng.random() < 0.3)


def draw(seed: int) -> Situation | None:
    """Returns the situation of a seed, or `None` if the seed has a single event."""
    if seed in SEEDS[: len(FIXED)]:
        return FIXED[seed - FIRST_SEED]
    return mixture(seed) if seed in SEEDS or seed >= FIRST_FURTHER_MIXTURE else None
