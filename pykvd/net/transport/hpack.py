"""HPACK (RFC 7541): decodes headers with both tables; encoding uses only the static one.

A field is `(name, value, size)` with text decoded as latin-1 (one character an octet) and `size`
as RFC 7541 4.1 counts it, so that a table entry, a decoded field and its cost are one shared
object. An error ends the connection, because after it the two tables differ.
"""

from typing import Final

from pykvd.net.transport import huffman

Field = tuple[str, str, int]

ENTRY_OVERHEAD: Final = 32
DEFAULT_TABLE_BYTES: Final = 4096
#: An encoded string that is longer than this cannot fit the dynamic table, because Huffman coding
#: uses at most 30 bits for a byte.
_MAX_INDEXED_STRING: Final = 4 * DEFAULT_TABLE_BYTES
# The most continuation bytes of an HPACK integer. Each has seven bits, so five reach 2**35, which
# is more than any valid length or index.
_MAX_INTEGER_STEPS: Final = 5

_TABLE_SIZE_0: Final = b"\x20"
"""A Dynamic Table Size Update to 0 (RFC 7541 6.3): our encoder never uses its table."""

_STATIC_NAMES_AND_VALUES: Final = """
:authority|;:method|GET;:method|POST;:path|/;:path|/index.html;:scheme|http;:scheme|https;
:status|200;:status|204;:status|206;:status|304;:status|400;:status|404;:status|500;
accept-charset|;accept-encoding|gzip, deflate;accept-language|;accept-ranges|;accept|;
access-control-allow-origin|;age|;allow|;authorization|;cache-control|;content-disposition|;
content-encoding|;content-language|;content-length|;content-location|;content-range|;
content-type|;cookie|;date|;etag|;expect|;expires|;from|;host|;if-match|;if-modified-since|;
if-none-match|;if-range|;if-unmodified-since|;last-modified|;link|;location|;max-forwards|;
proxy-authenticate|;proxy-authorization|;range|;referer|;refresh|;retry-after|;server|;
set-cookie|;strict-transport-security|;transfer-encoding|;user-agent|;vary|;via|;
www-authenticate|
"""


def _make_field(name: str, value: str) -> Field:
    return name, value, len(name) + len(value) + ENTRY_OVERHEAD


STATIC_TABLE: tuple[Field, ...] = tuple(
    _make_field(*entry.strip().split("|")) for entry in _STATIC_NAMES_AND_VALUES.split(";")
)
"""RFC 7541 Appendix A; index 1 is element 0."""

_STATIC_COUNT: Final = len(STATIC_TABLE)
STATIC_ENTRIES: tuple[Field | None, ...] = (None, *STATIC_TABLE)


class EncoderTable:
    """The encoder's dynamic table, which stays empty whatever size the peer allows.

    If the peer lowers the size, this must still be confirmed at the beginning of the next header
    block (RFC 7541 4.2, RFC 9113 4.3.1).
    """

    __slots__ = ("_allowed", "update_due")

    def __init__(self) -> None:
        self._allowed = DEFAULT_TABLE_BYTES
        self.update_due = False
        """Whether the next header block has to go through `begin`."""

    def allow(self, size: int) -> None:
        """Apply the peer's SETTINGS_HEADER_TABLE_SIZE; call this when it is acknowledged."""
        if size < self._allowed:
            self.update_due = True
        self._allowed = size

    def begin(self, block: bytes) -> bytes:
        """Return the header block to send next, with a size update in front if one is due."""
        if not self.update_due:
            return block
        self.update_due = False
        return _TABLE_SIZE_0 + block


class HpackError(ValueError):
    """The block cannot be decoded (COMPRESSION_ERROR)."""


class HeaderListTooLargeError(ValueError):
    """The decoded headers are too large. HPACK state is intact, so only this request fails."""


class HpackDecoder:
    """The decoding side of one connection.

    Invariant: `_table_bytes` is the sum of the sizes in `entries` and never above `_capacity`.
    """

    __slots__ = (
        "_capacity",
        "_max_list_bytes",
        "_skipping",
        "_table_bytes",
        "changes",
        "entries",
        "inserted",
    )

    def __init__(self, max_list_bytes: int) -> None:
        self.entries: list[Field] = []
        """The dynamic table, oldest first, so that index 62 is the last element."""
        self._table_bytes = 0
        self._capacity = DEFAULT_TABLE_BYTES
        self._max_list_bytes = max_list_bytes
        self._skipping = False
        self.changes = 0
        """Counts changes of the table.

        A block that was decoded without a change gives the same result until the next change.
        """
        self.inserted = 0
        """Counts the entries that were ever inserted."""

    def decode(self, block: bytes) -> list[Field]:
        """The fields of one complete header block, in order.

        Raises:
            HpackError: the block is malformed.
            HeaderListTooLargeError: the list is above the limit; the block was still decoded to
            its end.

        """
        if self._skipping:
            if self.skip(block) < len(block):
                raise HpackError("truncated block")
            self._skipping = False
            raise HeaderListTooLargeError
        try:
            return self._decode(block)
        except IndexError:
            raise HpackError("truncated block or index outside the table") from None
        except huffman.HuffmanError as error:
            raise HpackError(str(error)) from None

    def skip(self, part: bytes) -> int:
        """Process the beginning of a block that is too long to keep; returns the bytes used.

        The fields are dropped, but the table is updated. The rest, an incomplete field, must be
        passed again with the bytes after it; `decode` takes the block's end.

        Raises:
            HpackError: the block is malformed.

        """
        self._skipping = True
        position = 0
        try:
            while position < len(part):
                position = self._skip_field(part, position)
        except IndexError:
            # IndexError means that the last header field is incomplete, and continues in a later
            # frame.
            pass
        except huffman.HuffmanError as error:
            raise HpackError(str(error)) from None
        return position

    def _skip_field(self, part: bytes, position: int) -> int:
        """The end of the field at `position`; raises IndexError if that is after `part`."""
        byte = part[position]
        position += 1
        full_prefix = 0x7F if byte >= 0x80 else 0x3F if byte >= 0x40 else 0x1F
        if byte < 0x20:
            full_prefix = 0x0F
        index = byte & full_prefix
        if index == full_prefix:
            index, position = _decode_integer(part, position, full_prefix)
        if 0x20 <= byte < 0x40:
            self._resize(index)
            return position
        if index > _STATIC_COUNT + len(self.entries) or (byte >= 0x80 and not index):
            raise HpackError("index outside the table")
        if byte >= 0x80:
            return position
        start = position
        longest = 0
        for _ in range(1 if index else 2):
            end = _string_end(part, position)
            longest = max(longest, end - position)
            position = end
        if byte >= 0x40:
            if longest > _MAX_INDEXED_STRING:
                # Inserting an entry that is larger than the table empties the table (RFC 7541 4.4).
                self.insert(("", "", DEFAULT_TABLE_BYTES + 1))
            else:
                self.insert(self._literal(part, start, index, -1)[0])
        return position

    def _decode(self, block: bytes) -> list[Field]:
        fields: list[Field] = []
        entries = self.entries
        total = 0
        position = 0
        end = len(block)
        while position < end:
            byte = block[position]
            position += 1
            # An indexed header field (RFC 7541 6.1).
            if byte >= 0x80:
                index = byte & 0x7F
                if index == 0x7F:
                    index, position = _decode_integer(block, position, 0x7F)
                # Index 62 is the dynamic table's newest entry. An index past its oldest entry
                # raises IndexError.
                field = STATIC_ENTRIES[index] if index < 62 else entries[61 - index]
                if field is None:
                    raise HpackError("index 0")
            elif byte >= 0x40:
                # A literal field that is added to the dynamic table (RFC 7541 6.2.1).
                field, position = self._literal(block, position, byte & 0x3F, 0x3F)
                self.insert(field)
            elif byte < 0x20:
                # A literal field that is not added to the dynamic table (RFC 7541 6.2.2 and 6.2.3).
                field, position = self._literal(block, position, byte & 0x0F, 0x0F)
            else:
                # An update of the dynamic table's size (RFC 7541 6.3).
                if total:
                    raise HpackError("table size update after a field")
                size = byte & 0x1F
                if size == 0x1F:
                    size, position = _decode_integer(block, position, 0x1F)
                self._resize(size)
                continue
            total += field[2]
            if total <= self._max_list_bytes:
                fields.append(field)
        if total > self._max_list_bytes:
            raise HeaderListTooLargeError(total)
        return fields

    def _literal(
        self, block: bytes, position: int, index: int, full_prefix: int
    ) -> tuple[Field, int]:
        """Decode a literal field after its first byte: name (index or string), then value."""
        if index == full_prefix:
            index, position = _decode_integer(block, position, full_prefix)
        if not index:
            name, position = _decode_string(block, position)
        else:
            entry = STATIC_ENTRIES[index] if index <= _STATIC_COUNT else self.entries[61 - index]
            assert entry is not None
            name = entry[0]
        first = block[position]
        length = first & 0x7F
        start = position + 1
        end = start + length
        # Long or truncated strings are rare and use the general decoder. The usual short strings
        # are decoded inline, for speed.
        if length == 0x7F or end > len(block):
            value, end = _decode_string(block, position)
        elif first & 0x80:
            value = huffman.decode(block[start:end])
        else:
            value = str(block[start:end], "latin-1")
        return (name, value, len(name) + len(value) + ENTRY_OVERHEAD), end

    def insert(self, field: Field) -> None:
        """Add an entry and evict the oldest ones (RFC 7541 4.4).

        One that is too large empties the table.
        """
        self.changes += 1
        self.inserted += 1
        entries = self.entries
        entries.append(field)
        size = self._table_bytes + field[2]
        while size > self._capacity:
            size -= entries.pop(0)[2]
        self._table_bytes = size

    def _resize(self, capacity: int) -> None:
        if capacity > DEFAULT_TABLE_BYTES:
            raise HpackError("table size update above SETTINGS_HEADER_TABLE_SIZE")
        self.changes += 1
        self._capacity = capacity
        while self._table_bytes > capacity:
            self._table_bytes -= self.entries.pop(0)[2]


def _decode_integer(block: bytes, position: int, value: int) -> tuple[int, int]:
    """The rest of an integer whose prefix is full (RFC 7541 5.1): (value, position after it)."""
    for shift in range(0, 7 * _MAX_INTEGER_STEPS, 7):
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise HpackError("integer too long")


def _string_end(part: bytes, position: int) -> int:
    """The end of a string literal; raises IndexError if that is after the end of `part`."""
    length = part[position] & 0x7F
    position += 1
    if length == 0x7F:
        length, position = _decode_integer(part, position, 0x7F)
    if position + length > len(part):
        raise IndexError
    return position + length


def _decode_string(block: bytes, position: int) -> tuple[str, int]:
    """A string literal (RFC 7541 5.2): (text, position after it)."""
    first = block[position]
    position += 1
    length = first & 0x7F
    if length == 0x7F:
        length, position = _decode_integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise HpackError("string reaches past the block")
    if first & 0x80:
        return huffman.decode(block[position:end]), end
    return str(block[position:end], "latin-1"), end
