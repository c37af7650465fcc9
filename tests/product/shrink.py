"""Shortens a failing episode."""

import time


def shrink(failure, play, seconds):
    """Leaves out ever smaller runs of turns, and then single steps of races, while `play` fails in the same way and time remains."""
    until = time.monotonic() + seconds

    def attempt(turns):
        nonlocal failure
        if time.monotonic() < until and (found := play(turns)) and found.signature == failure.signature:
            failure = found

    size = len(failure.turns)
    while size := size // 2:
        for end in range(len(failure.turns) - 1, 0, -size):
            if end < len(failure.turns):
                attempt(failure.turns[: max(end - size, 0)] + failure.turns[end:])
    for turn in [turn for turn in failure.turns if len(turn) > 1]:
        for step in turn:
            attempt([[one for one in other if one is not step] or other for other in failure.turns])
    return failure
