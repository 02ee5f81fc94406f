"""Judges a history. Time is real here, so only what each of three runs shows counts."""

from tests.links.contract import breaks_contract, is_worse

RUNS = 3
CONTRACT = "the contract"


class Verdict:
    """The runs of a history. `names` are those of the releases, and last that of the checkout."""

    def __init__(self, history, names):
        self.history = history
        self.names = names
        #: For each run, the outcome of each release by its name.
        self.runs = []

    @property
    def needs_another_run(self):
        if not self.runs:
            return True
        return len(self.runs) < RUNS and any(map(self.shortfalls, self.names))

    def shortfalls(self, name):
        """What a release has fallen short of in every run: the contract, and earlier releases."""
        earlier = self.names[: self.names.index(name)]
        better = [each for each in earlier if self._is_always_worse(name, each)]
        return [CONTRACT, *better] if all(self._breaks(name)) else better

    @property
    def is_regression(self):
        """Whether in every run the checkout breaks the contract, and the last release keeps it."""
        *_, last, checkout = self.names
        return all(self._breaks(checkout)) and not any(self._breaks(last))

    def _breaks(self, name):
        return [breaks_contract(self.history, run[name]) for run in self.runs]

    def _is_always_worse(self, name, earlier):
        return all(is_worse(run[name], run[earlier]) for run in self.runs)
