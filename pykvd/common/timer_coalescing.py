"""Lets the periodic timers of a process fire together.

On an idle machine a wake-up costs more than the work of most timers, because the caches are cold.
"""

import asyncio

#: Seconds between two beats, the moments at which periodic timers fire together. It is just under
#: 0.25, so that the beats drift against the period of a container's CPU limit; otherwise the event
#: loop's lag would always be measured at the same point of that period.
BEAT_S = 0.249
#: To fire together with other periodic timers, a timer is shortened to no less than this fraction
#: of its requested delay.
LEAST = 0.9


def on_beat(now: float, seconds: float) -> float:
    """Shorten a periodic timer's delay by up to a tenth, so that it fires together with others.

    `now` is the loop's time. A timer of whole quarters of a second reaches a beat within ten
    rounds, and stays on the beats.
    """
    if seconds < BEAT_S:
        return seconds
    return max(seconds - (now + seconds) % BEAT_S, LEAST * seconds)


async def sleep_on_beat(seconds: float) -> None:
    """Sleep for `seconds` or up to a tenth less, to wake together with other periodic timers."""
    await asyncio.sleep(on_beat(asyncio.get_running_loop().time(), seconds))
