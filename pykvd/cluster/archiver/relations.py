"""Writes the links of the leader's timeline, and warns of lost or unpruned timelines."""

import os
from functools import partial

from pykvd.cluster.archiver.parts import Parts
from pykvd.common.files.directories import path_meant
from pykvd.common.logs import get_logger
from pykvd.store.archive import StoreError, notices
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link
from pykvd.store.archive.names import Timeline

_log = get_logger("backup")


async def write_links(
    parts: Parts, own: Timeline, links: dict[Link, Timeline | None], *, is_new: bool = False
) -> None:
    """Write each record of how two archived timelines relate into the directories of both.

    Raises StoreError if a new timeline would begin without its links. Other failures are logged:
    the other directory may be another user's, and a leader must go on to prune a full archive.
    """
    for link, other in links.items():
        for timeline in filter(None, (own, other)):
            try:
                await parts.run(partial(parts.archive.write_link, link, timeline))
            except StoreError as error:
                if is_new and timeline == own:
                    raise
                _log.warn("failed to link two timelines", timeline=timeline.short, error=str(error))


async def respond_to_links(parts: Parts, catalog: Catalog, own: Timeline) -> None:
    """Record in the archive that this store still runs, if it is listed as replaced or lost."""
    if timeline := catalog.timeline(own):
        ids = {each.id.number: each.id for each in catalog.timelines}
        responses = catalog.succession.responses(timeline)
        await write_links(parts, own, {each: ids.get(each.later) for each in responses})


def report(parts: Parts, catalog: Catalog, own: Timeline, place: str) -> None:
    """Tell the log, the doctor and the metrics of lost and unpruned timelines."""
    timeline = catalog.timeline(own)
    if timeline is None:
        return
    state = parts.state
    succession = catalog.succession
    # Make the archive's path absolute, because the user will run the advised command in another
    # working directory.
    place = place if "://" in place else os.path.abspath(path_meant(place))
    lost = succession.lost(timeline)
    behind = notices.of_loss(catalog, timeline, lost, place, has_keys=parts.archive.has_keys)
    kept = notices.of_kept(catalog, timeline, place)
    for old, new in ((state.behind, behind), (state.kept, kept)):
        if new and not (old and old.advice == new.advice):
            _log.warn(new.text, advice=new.advice)
    state.behind = behind
    state.kept = kept
