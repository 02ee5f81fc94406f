"""Writes the links of the leader's history, and reports what those of others mean for it."""

import os
from functools import partial

from pykvd.cluster.archiver.parts import Parts
from pykvd.common.files.directories import path_meant
from pykvd.common.logs import get_logger
from pykvd.store.archive import StoreError, notices
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link
from pykvd.store.archive.names import History

_log = get_logger("backup")


async def write_links(
    parts: Parts, own: History, links: dict[Link, History | None], *, is_new: bool = False
) -> None:
    """Put each link into the directories of `own` and of its other history.

    Raises StoreError if a new history would begin without its links. Other failures are logged:
    the other directory may be another user's, and a leader must go on to prune a full archive.
    """
    for link, other in links.items():
        for history in filter(None, (own, other)):
            try:
                await parts.run(partial(parts.archive.write_link, link, history))
            except StoreError as error:
                if is_new and history == own:
                    raise
                _log.warn("failed to link two timelines", timeline=history.short, error=str(error))


async def answer_links(parts: Parts, catalog: Catalog, own: History) -> None:
    """Record that this store still runs, wherever a link says that it was replaced or lost."""
    if history := catalog.history(own):
        ids = {each.id.number: each.id for each in catalog.histories}
        answers = catalog.succession.answers(history)
        await write_links(parts, own, {each: ids.get(each.later) for each in answers})


def report(parts: Parts, catalog: Catalog, own: History, place: str) -> None:
    """Tell the log, the doctor and the metrics of lost and unpruned histories."""
    history = catalog.history(own)
    if history is None:
        return
    state, succession = parts.state, catalog.succession
    # The advice is typed in another working directory.
    place = place if "://" in place else os.path.abspath(path_meant(place))
    lost = succession.lost(history)
    behind = notices.of_loss(catalog, history, lost, place, has_keys=parts.archive.has_keys)
    kept = notices.of_kept(catalog, history, place)
    for old, new in ((state.behind, behind), (state.kept, kept)):
        if new and not (old and old.advice == new.advice):
            _log.warn(new.text, advice=new.advice)
    state.behind, state.kept = behind, kept
