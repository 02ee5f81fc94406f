"""The types of `Config`'s fields: what each field holds, and which other types it accepts."""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from datetime import timedelta
from os import PathLike
from typing import TYPE_CHECKING, Annotated, Generic, Literal, TypeAlias, TypeVar

from pykvd.config.urls import URL

if TYPE_CHECKING:
    Held = TypeVar("Held")
    Also = TypeVar("Also")

    class Converted(Generic[Held, Also]):
        """Tells type checkers that a field has the type `Held`, but also accepts an `Also`."""

        def __get__(self, instance: object, owner: object) -> Held: ...
        def __set__(self, instance: object, value: Held | Also) -> None: ...

else:
    Converted = Annotated

Bool: TypeAlias = Converted[bool, Literal[0, 1] | str]
AutoBool: TypeAlias = Converted[bool | None, Literal[0, 1] | str]
Int: TypeAlias = Converted[int, float | str]
Seconds: TypeAlias = Converted[float, timedelta | str]
Counted: TypeAlias = Converted[int, float | timedelta | str]
Retention: TypeAlias = Converted[str, timedelta]
CountedRetention: TypeAlias = Converted[str, int | timedelta]
FilePath: TypeAlias = Converted[str, PathLike[str] | PathLike[bytes] | None]
Strings: TypeAlias = Converted[tuple[str, ...], Sequence[str] | AbstractSet[str]]
Urls: TypeAlias = Converted[tuple[URL, ...], URL | Sequence[URL | str] | AbstractSet[URL | str]]
