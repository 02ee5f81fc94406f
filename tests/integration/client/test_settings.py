"""Live settings are always a whole valid revision, in every process."""

import math
import warnings
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic.alias_generators import to_camel

from pykvd.client import Client, InvalidSettings
from tests.harness import wait_until


@dataclass
class Limits:
    burst: int = 1


@dataclass
class Shop:
    rate: int = 10
    ceiling: int = 100
    is_open: bool = False
    banner: str = ""
    owner: str | None = None
    limits: Limits = field(default_factory=Limits)

    def __post_init__(self):
        if self.rate > self.ceiling:
            raise ValueError("the rate is above the ceiling")


class Strict(pydantic.BaseModel, extra="forbid", strict=True):
    rate: int = pydantic.Field(alias="Rate")
    token: pydantic.SecretStr = pydantic.SecretStr("")
    pause: timedelta = timedelta(0)
    region: str | None = "eu"


def test_values_are_read_as_people_type_them_and_other_keys_are_ignored(client, name):
    typed = {"rate": "5\n", "is_open": "True", "banner": "5", "limits": '{"burst": 3}', "new": "x"}
    with client.settings(name, Shop) as settings:
        assert (settings.value, settings.error, settings.stale) == (Shop(), None, False)
        client.put_many({name + key: value for key, value in typed.items()})
        wanted = Shop(rate=5, is_open=True, banner="5", limits=Limits(3))
        wait_until(lambda: settings.value == wanted, "the values")
        client.put(f"{name}is_open", "false")
        client.delete(f"{name}rate")
        wait_until(lambda: (settings.value.rate, settings.value.is_open) == (10, False), "defaults")
    assert settings.stale


def test_an_invalid_write_leaves_the_value_here_and_in_a_process_that_starts(client, name):
    client.put(f"{name}rate", "5")
    with client.settings(name, Shop) as settings:
        with warnings.catch_warnings(record=True, action="always") as caught:
            client.put(f"{name}rate", "hunter2")
            client.put(f"{name}banner", "written later")
            client.put(f"{name}rate", b"\xff")
            wait_until(lambda: "UTF-8" in str(settings.error), "the errors")
        first, _ = (str(each.message) for each in caught)
        assert f"{name}rate': Input should be a valid integer" in first
        assert "hunter2" not in first
        with pytest.warns(RuntimeWarning):
            late = client.settings(name, Shop)
        with late:
            assert late.value == settings.value == Shop(rate=5)
            assert late.error.fields == ["rate"]
        settings.update(rate=6)
        assert (settings.value, settings.error) == (Shop(rate=6, banner="written later"), None)


def test_a_start_goes_back_past_a_deletion_and_raises_if_no_revision_is_valid(client, name):
    with pytest.raises(InvalidSettings, match="rate': Field required"):
        client.settings(name, Strict)
    client.put(f"{name}rate", "1")
    client.put(f"{name}rate", "2")
    client.delete(f"{name}rate")
    with pytest.warns(RuntimeWarning), client.settings(name, Strict) as settings:
        assert settings.value.rate == 2
    client.compact(client.delete(f"{name}.last-valid", prefix=True).revision)
    with pytest.raises(InvalidSettings, match="rate': Field required"):
        client.settings(name, Strict)


def test_update_writes_all_fields_at_one_revision_or_nothing(client, name):
    with client.settings(name, Shop) as settings:
        settings.update(rate=200, ceiling=300, banner="null", owner="me", limits=Limits(2))
        assert settings.value == Shop(200, 300, banner="null", owner="me", limits=Limits(2))
        (revision,) = {each.mod_revision for each in client.range(name, prefix=True)}
        for changes, text in [
            ({"banner": "x", "ceiling": 1}, "above the ceiling"),
            ({"rate": "fast"}, "valid integer"),
            ({"rat": 1}, "rat: the settings have no such field"),
        ]:
            with pytest.raises(ValueError, match=text):
                settings.update(**changes)
        assert {each.mod_revision for each in client.range(name, prefix=True)} == {revision}
        settings.update(owner=None)
        assert settings.value.owner is None


def test_a_pydantic_model_keeps_its_secrets_and_types_through_an_update(client, name):
    client.put_many({f"{name}rate": "1", f"{name}of_a_newer_release": "x"})
    with client.settings(name, Strict) as settings:
        settings.update(token=pydantic.SecretStr("abc"), pause=timedelta(seconds=90))
        assert settings.value.token.get_secret_value() == client.get_text(f"{name}token") == "abc"
        assert settings.value.pause == timedelta(seconds=90)
        with pytest.raises(ValueError, match="region: the NoneType would be read back as another"):
            settings.update(region=None)


def test_updates_that_are_each_valid_cannot_make_an_invalid_combination(server, name):
    def try_to(**changes):
        try:
            settings.update(**changes)
        except ValueError:
            return False
        return True

    with Client(server.endpoint) as client, client.settings(name, Shop) as settings:
        for _ in range(10):
            settings.update(rate=10, ceiling=100)
            with ThreadPoolExecutor() as pool:
                tries = pool.submit(try_to, rate=60), pool.submit(try_to, ceiling=50)
            assert sorted(each.result() for each in tries) == [False, True]


def test_put_json_takes_dataclasses_and_models_but_stores_no_masked_secret(client, name):
    class Order(pydantic.BaseModel):
        wait: timedelta = pydantic.Field(alias="Wait")

    client.put_json(name, [Limits(2), Order(Wait=60)])
    assert client.get_json(name) == [{"burst": 2}, {"Wait": "PT1M"}]
    with pytest.raises(ValueError, match="Strict has a secret"):
        client.put_json(name, Strict(Rate=1, token=pydantic.SecretStr("abc")))
    with pytest.raises(TypeError, match="not JSON serializable"):
        client.put_json(name, Limits)


def test_an_update_is_refused_if_its_field_would_read_it_as_text(client, name):
    @dataclass
    class Web:
        origins: list[str] | str = "*"
        workers: int | str = "auto"

    with client.settings(name, Web) as settings:
        with pytest.raises(ValueError, match="origins: the list would be read back as another"):
            settings.update(origins=["a", "b"])
        with pytest.raises(ValueError, match="workers: the int would be read back as another"):
            settings.update(workers=5)
        assert client.count(name, prefix=True) == 0
        settings.update(origins='["a"]', workers="5")
        assert settings.value == Web('["a"]', "5")


@dataclass
class Login:
    user: str
    port: int


@pytest.mark.parametrize("accident", ["deleted while invalid", "key by key"])
def test_an_undo_of_the_prefix_disregards_the_key_with_the_last_valid_values(
    client, name, accident
):
    def has_saved():
        return client.count(f"{name}.last-valid", prefix=True)

    stored = {f"{name}port": "1", f"{name}user": "me"}
    client.put_many(stored)
    with warnings.catch_warnings(record=True), client.settings(name, Login):
        warnings.simplefilter("always")
        if accident == "deleted while invalid":
            client.put(f"{name}port", "x")
            stored[f"{name}port"] = "x"
            wait_until(has_saved, "the last valid values")
            client.compact(client.range(name, prefix=True).revision)
        if accident == "key by key":
            del stored[f"{name}port"]
            client.put(f"{name}port", "x")
            wait_until(has_saved, "the last valid values")
            client.delete(f"{name}port")
            wait_until(lambda: not has_saved(), "the end of the last valid values")
            client.delete(f"{name}user")
        else:
            client.delete(name, prefix=True)
        wait_until(lambda: not has_saved(), "the end of the last valid values")
    with warnings.catch_warnings(record=True, action="always") as caught:
        undone = client.undo(name, prefix=True)
    restored = [each.before for each in undone.changes if b".last-valid" not in each.before.key]
    assert has_saved() == (accident == "deleted while invalid")
    assert {each.key.decode(): each.value.decode() for each in restored} == stored
    assert not undone.skipped
    assert "last-valid" not in str([each.message for each in caught])


def test_a_prefix_that_ends_within_a_name_is_refused_unless_it_is_bytes(client, name):
    with pytest.raises(ValueError, match=r"config/'.*pass the bytes b'"):
        client.settings(f"{name}config", Shop)
    client.put_many({f"{name}configrate": "5", f"{name}config.rate": "6"})
    with client.settings(f"{name}config".encode(), Shop) as kept:
        assert kept.value.rate == 5
    with client.settings(f"{name}config.", Shop) as dotted:
        assert dotted.value.rate == 6


class Upstream(pydantic.BaseModel):
    token: str = pydantic.Field("", exclude=True)
    password: str = ""
    secret: pydantic.SecretStr | None = None
    limit: float | None = 1

    @pydantic.field_serializer("password")
    def mask(self, password):
        return password and "xxx"


class Pool(pydantic.BaseModel, alias_generator=to_camel):
    max_size: int = 10


class App(pydantic.BaseModel):
    origins: list[str] = []
    upstream: Upstream = Upstream()
    pools: list[Pool] = []
    pool: Pool = Pool()
    folder: Path = Path()
    ratio: float = 1
    text: str = ""
    token: pydantic.SecretStr = pydantic.SecretStr("")
    blob: bytes | None = None
    key: pydantic.SecretBytes = pydantic.SecretBytes(b"")

    @pydantic.field_validator("origins", mode="before")
    @classmethod
    def split(cls, value):
        return value.split(",") if isinstance(value, str) else value


def test_update_refuses_a_value_that_would_read_back_as_another(client, name):
    with client.settings(name, App) as settings:
        for field_name, value in [
            ("origins", ["a", "b"]),
            ("origins", ("a",)),
            ("origins", []),
            ("upstream", Upstream(token="hunter2")),
            ("upstream", Upstream(password="hunter2")),
            ("upstream", Upstream(secret="hunter2")),
            ("upstream", {"secret": pydantic.SecretStr("hunter2")}),
            ("upstream", Upstream(limit=math.inf)),
            ("text", "hunter2\n"),
            ("token", "hunter2\n"),
            ("text", object()),
        ]:
            with pytest.raises(ValueError, match=f"^{field_name}: the ") as refusal:
                settings.update(**{field_name: value})
            assert "hunter2" not in str(refusal.value)
    assert client.count(name, prefix=True) == 0


def test_update_takes_values_that_the_model_converts(client, name):
    with client.settings(name, App) as settings:
        for field_name, value, read in [
            ("origins", "a,b", ["a", "b"]),
            ("upstream", {"token": "a", "secret": "b"}, Upstream(token="a", secret="b")),
            ("pools", [{"maxSize": 5}], [Pool(maxSize=5)]),
            ("pools", (Pool(maxSize=6),), [Pool(maxSize=6)]),
            ("pool", {"max_size": 7}, Pool(maxSize=7)),
            ("pool", '{"maxSize": 8}', Pool(maxSize=8)),
            ("pools", "[]\n", []),
            ("folder", "a/b/", Path("a/b")),
            ("ratio", "2", 2),
            ("token", "**********", pydantic.SecretStr("**********")),
            *(("text", text, text) for text in ("a\nb\n", "\n", "a\n\n", "a\r", " a ")),
            ("blob", b"a\n", b"a\n"),
        ]:
            settings.update(**{field_name: value})
            assert getattr(settings.value, field_name) == read
        settings.update(ratio=math.nan)
        assert math.isnan(settings.value.ratio)


def test_a_single_line_loses_its_line_end_except_in_bytes(client, name):
    @dataclass
    class Plain:
        text: "str"
        blob: "bytes | None"

    client.put_many({name + each: "a\n" for each in ("text", "token", "blob", "key")})
    client.put(f"{name}folder", "a\r\n")
    with client.settings(name, App) as settings, client.settings(name, Plain) as plain:
        assert settings.value == App(text="a", token="a", folder="a", blob=b"a\n", key=b"a\n")
        assert plain.value == Plain("a", b"a\n")


def test_fields_with_an_alias_work_in_put_json_and_in_base_settings(client, name, monkeypatch):
    library = pytest.importorskip("pydantic_settings")

    class Env(library.BaseSettings, extra="ignore"):
        rate: int = pydantic.Field(10, alias="SHOP_RATE")
        host: str = pydantic.Field("", validation_alias=pydantic.AliasChoices("SHOP_HOST", "H"))
        port: int = pydantic.Field(0, validation_alias=pydantic.AliasPath("shop", "port"))
        pool: Pool = Pool()

    monkeypatch.setenv("SHOP_RATE", "20")
    client.put_json(f"{name}pool", Pool(maxSize=50))
    with client.settings(name, App) as app, client.settings(name, Env) as env:
        assert (app.value.pool.max_size, env.value.pool.max_size, env.value.rate) == (50, 50, 20)
        env.update(rate=5, host="a", port=1, pool=Pool(maxSize=60))
        assert dict(env.value) == {"rate": 5, "host": "a", "port": 1, "pool": Pool(maxSize=60)}
        with pytest.raises(InvalidSettings, match="/rate': Input should be"):
            env.update(rate="fast")


class SharedAlias(pydantic.BaseModel):
    first: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("BOTH", "FIRST"))
    second: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("BOTH", "SECOND"))


class Renamed(pydantic.BaseModel):
    first: int = pydantic.Field(0, alias="second")
    second: int = pydantic.Field(0, alias="third")


@pydantic.dataclasses.dataclass
class RenamedDataclass:
    first: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("x", "second"))
    second: int = 0


class CheckedByName(pydantic.BaseModel, alias_generator=str.upper, populate_by_name=True):
    first: int = 0
    second: int = 0

    @pydantic.model_validator(mode="before")
    @classmethod
    def both_are_there(cls, data):
        return {"first": data["first"], "second": data["second"]}


class OwnInit(SharedAlias):
    def __init__(self, **data):
        super().__init__(**data)


@pytest.mark.parametrize("model", [SharedAlias, Renamed, RenamedDataclass, CheckedByName, OwnInit])
def test_each_field_with_an_alias_reads_the_key_of_its_own_name(client, name, model):
    client.put_many({f"{name}first": "1", f"{name}second": "2"})
    with client.settings(name, model) as settings:
        assert (settings.value.first, settings.value.second) == (1, 2)


def test_a_nested_field_is_not_read_by_an_alias_that_is_another_fields_name(client, name):
    model = pydantic.create_model("Outer", inner=(list[Renamed], []))
    client.put(f"{name}inner", '[{"first": 1, "second": 2}]')
    with client.settings(name, model) as settings:
        assert dict(settings.value.inner[0]) == {"first": 1, "second": 2}


class Route(pydantic.BaseModel):
    path: str
    id: UUID = pydantic.Field(default_factory=uuid4)


@dataclass
class PlainRoute:
    path: str
    id: UUID = field(default_factory=uuid4)


@pytest.mark.parametrize("route", [Route, PlainRoute])
def test_update_takes_a_nested_dict_that_leaves_a_field_to_its_factory(client, name, route):
    model = pydantic.create_model("Routes", main=(route | None, None), others=(list[route], []))
    with client.settings(name, model) as settings:
        settings.update(main={"path": "/"}, others=[{"path": "/a"}, {"path": "/b", "id": uuid4()}])
        assert [each.path for each in (settings.value.main, *settings.value.others)] == [
            "/",
            "/a",
            "/b",
        ]
