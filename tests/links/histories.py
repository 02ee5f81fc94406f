"""Random histories: a client with a job, its ways to the members, and the faults of those ways.

A *site* is a grpc-proxy, or else the client itself. A *path* leads from a site to one member; the
path "b2" leads from the second site to the third member.
"""

import random
from itertools import chain
from math import inf
from typing import NamedTuple

#: Seconds of one history. Its faults begin in the first ten.
DURATION = 36
NAMESPACE = "site/"
TOPOLOGY_WEIGHTS = {"three": 8, "one": 3, "balancer": 8, "proxy": 2, "two proxies": 2}
WORK_WEIGHTS = {"lease": 4, "lead": 5, "get": 5, "refresh": 1, "watch": 2}
#: For each endpoint of a site, the members that its connections lead to in turn.
ROUTES = {"three": [[0], [1], [2]], "one": [[0]], "balancer": [[0, 1, 2]]}


class Episode(NamedTuple):
    """A state of a path, in seconds from the moment at which the workload is under way."""

    state: str
    start: float
    end: float = inf
    round_trip: float = 0

    def covers(self, time):
        return self.start <= time < self.end

    def __str__(self):
        text = self.state
        if self.round_trip:
            text += f" {self.round_trip:.1f}s"
        if self.start > 0:
            text += f" @{self.start:.1f}-"
        if self.end < inf:
            text += f"{self.end:.1f}"
        return text


def path_name(site, member):
    return f"{'ab'[site]}{member}"


class History:
    """A topology, a job for `workloads.py`, and the episodes of each path."""

    def __init__(self, seed, number):
        self.number = number
        self._dice = random.Random(f"{seed}/{number}")
        self.topology = self._draw(TOPOLOGY_WEIGHTS)
        self.proxies = {"proxy": 1, "two proxies": 2}.get(self.topology, 0)
        #: The key in `ROUTES` of each site.
        self.sites = self._dice.choices(list(ROUTES), (3, 2, 1), k=self.proxies) or [self.topology]
        self.job = self._draw_job()
        self.paths = {
            path_name(site, member): []
            for site, routes in enumerate(self.sites)
            for member in chain(*ROUTES[routes])
        }
        self._draw_episodes()

    def _draw(self, weights):
        return self._dice.choices(list(weights), weights.values())[0]

    def _draw_job(self):
        dice = self._dice
        client = dice.choice(["blocking", "asyncio"] + ["plain"] * self.proxies)
        work = self._draw(WORK_WEIGHTS)
        job = {"client": client, "work": "lease" if client == "plain" else work}
        if job["work"] in ("lease", "lead"):
            job["ttl"] = dice.choice((5, 10, 15))
        if job["work"] == "lead":
            # The default grace, or a large one.
            job["grace"] = job["ttl"] * dice.choice((0.25, 0.4))
        if job["work"] in ("get", "refresh"):
            job["every"] = dice.choice((0.5, 3))
            job["timeout"] = dice.choice((1, 2, 10))
        if self.proxies and dice.random() < 0.4:
            job["namespace"] = NAMESPACE
        return job

    def _draw_episodes(self):
        dice = self._dice
        is_cluster_far_away = dice.random() < 0.3
        if is_cluster_far_away:
            distance = Episode("slow", -inf, inf, dice.choice((0.2, 0.4, 0.6, 0.7, 0.8)))
            for episodes in self.paths.values():
                episodes.append(distance)
            if dice.random() < 0.4:
                return
        groups = self._draw_victims()
        spares_a_path = sum(map(len, groups)) < len(self.paths)
        for group in groups:
            fault = self._draw_fault(may_last=spares_a_path)
            for path in group:
                self.paths[path] += fault

    def _draw_victims(self):
        """Groups of paths, of which each shares one fault."""
        paths = list(self.paths)
        hits_whole_site = self._dice.random() < (0.6 if self.proxies == 2 else 0.15)
        if hits_whole_site:
            return [[path for path in paths if path.startswith("a")]]
        # Clients begin at the first path, so that path is hit most often.
        weights = [4] + [1] * (len(paths) - 1)
        return [[path] for path in sorted({*self._dice.choices(paths, weights, k=2)})]

    def _draw_fault(self, may_last):
        """The episodes of one fault; only with `may_last` can it end a path for good."""
        dice = self._dice
        start = dice.uniform(1, 10)
        end = inf if may_last and dice.random() < 0.8 else start + dice.uniform(1, 6)
        kinds = ["slow", "stall", "stalls", "stalls", "draining", "reset", "refusing", "congested"]
        if may_last:
            kinds += ["congested", "black hole", "black hole"] * 2
        match kind := dice.choice(kinds):
            case "slow":
                return [Episode(kind, start, inf, dice.uniform(0.3, 0.8))]
            case "congested":
                timeout = self.job.get("timeout") or self.job.get("ttl", 10) / 2
                return [Episode(kind, start, end, timeout * dice.uniform(1.2, 1.8))]
            case "black hole":
                return [Episode(kind, start)]
            case "reset":
                return [Episode(kind, start, start)]
            case "refusing":
                return [Episode(kind, start, end)]
            case "draining":
                # The path accepts no new connections. That matters once the old ones stall.
                return [Episode(kind, start), *self._draw_stalls(start, repeats=True)]
            case _:
                return self._draw_stalls(start, repeats=kind == "stalls")

    def _draw_stalls(self, start, repeats):
        dice = self._dice
        longest = dice.uniform(0.7, 4)
        stalls = []
        while start < DURATION - 8:
            stalls.append(Episode("stall", start, start + longest * dice.uniform(0.7, 1)))
            if not repeats:
                break
            start = stalls[-1].end + dice.uniform(1, 4)
        return stalls

    def __str__(self):
        alike = {}
        for name, episodes in self.paths.items():
            alike.setdefault(_in_brief(episodes), []).append(name)
        paths = "; ".join(f"{' '.join(names)}: {text}" for text, names in alike.items())
        job = " ".join(
            value if isinstance(value, str) else f"{name}={value:g}"
            for name, value in self.job.items()
        )
        sites = f" to {'+'.join(self.sites)}" if self.proxies else ""
        return f"{self.topology}{sites} | {job} | {paths}"


def _in_brief(episodes):
    stalls = [each for each in episodes if each.state == "stall"]
    text = ", ".join(str(each) for each in episodes if each not in stalls[1:])
    if len(stalls) > 1:
        text += f" x{len(stalls)}"
    return text or "healthy"
