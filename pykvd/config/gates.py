"""Feature gates: named switches, `--feature-gates=Name=true,Other=false`."""

from __future__ import annotations

from typing import NamedTuple

from pykvd.common.gotext.numbers import parse_bool
from pykvd.config.options import Kind


class Gate(NamedTuple):
    """One feature gate: its stage (`alpha`, `beta`), its default, and the flag it replaces."""

    stage: str
    default: bool
    was: str = ""


GATES = {
    "StopGRPCServiceOnDefrag": Gate(
        "alpha", default=False, was="experimental-stop-grpc-service-on-defrag"
    ),
    "InitialCorruptCheck": Gate("alpha", default=False, was="experimental-initial-corrupt-check"),
    "CompactHashCheck": Gate("alpha", default=False, was="experimental-compact-hash-check-enabled"),
    "TxnModeWriteWithSharedBuffer": Gate(
        "beta", default=True, was="experimental-txn-mode-write-with-shared-buffer"
    ),
    "LeaseCheckpoint": Gate("alpha", default=False, was="experimental-enable-lease-checkpoint"),
    "LeaseCheckpointPersist": Gate(
        "alpha", default=False, was="experimental-enable-lease-checkpoint-persist"
    ),
    "SetMemberLocalAddr": Gate("alpha", default=False),
    "FastLeaseKeepAlive": Gate("beta", default=True),
    "PriorityRequest": Gate("alpha", default=False),
    "NonBlockingDefrag": Gate("beta", default=True),
}
_STAGES = {"AllAlpha": "alpha", "AllBeta": "beta"}


class FeatureGates(NamedTuple):
    """The feature gates that were set, by name; all other gates have their default."""

    chosen: tuple[tuple[str, bool], ...] = ()
    """The name and state of each switch that was set."""

    def enabled(self, name: str) -> bool:
        """Whether the feature is on: set by its name, by its stage, or by default.

        Raises KeyError for a gate that does not exist.
        """
        gate = GATES[name]
        chosen = dict(self.chosen)
        by_stage = {_STAGES[n]: on for n, on in self.chosen if n in _STAGES}
        return chosen.get(name, by_stage.get(gate.stage, gate.default))

    def with_gates(self, gates: dict[str, bool]) -> FeatureGates:
        """Return a copy with further gates set."""
        return FeatureGates(tuple(sorted({**dict(self.chosen), **gates}.items())))


def parse_gates(text: str) -> FeatureGates:
    """Parse the value of --feature-gates, `Name=bool,Name=bool`. Raises ValueError."""
    chosen: dict[str, bool] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        name, equals, value = (part.strip() for part in item.partition("="))
        if not equals:
            raise ValueError(f"missing bool value for {name}")
        try:
            chosen[name] = parse_bool(value)
        except ValueError as error:
            raise ValueError(f"invalid value of {name}={value}, err: {error}") from None
        if name not in GATES and name not in _STAGES:
            raise ValueError(f"unrecognized feature gate: {name}")
    return FeatureGates().with_gates(chosen)


def format_gates(gates: FeatureGates) -> str:
    """Spell feature gates as a value of --feature-gates, which `parse_gates` reads back."""
    return ",".join(f"{name}={str(on).lower()}" for name, on in gates.chosen)


FEATURE_GATES: Kind[FeatureGates] = Kind("gates", parse_gates, format_gates)
