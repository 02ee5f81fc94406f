"""The configuration file."""

from pathlib import Path

import pytest

from pykvd.config import Config, ConfigError

AT = "FILE, line 1: "
WHOLE = f"expected a whole number from 0 to {2**64 - 1}"
UNKNOWN = "unknown key about TLS or auth"


def load(tmp_path: Path, text: str, encoding: str = "utf-8") -> Config:
    path = tmp_path / "pykvd.yml"
    path.write_text(text, encoding)
    return Config.from_file(str(path))


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        ("", "name", "default"),
        ("{}", "name", "default"),
        ("name: n", "name", "n"),
        ('{"name": "n"}', "name", "n"),
        ("name: null", "name", "default"),
        ("unknown: 1", "name", "default"),
        ("max-txn-ops: 5", "max_txn_ops", 5),
        ("backend-batch-interval: 5000000", "backend_batch_interval", 0.005),
        ("backend-batch-interval: 5ms", "backend_batch_interval", 0.005),
        ("max-txn-ops: 1e3", "max_txn_ops", 1000),
        ("max-txn-ops: 0o777", "max_txn_ops", 0o777),
        ("max-txn-ops: 010", "max_txn_ops", 8),
        ("Max-Txn-Ops: 1_000", "max_txn_ops", 1000),
        ("pre-vote: false", "pre_vote", False),
        ("pre-vote: n", "pre_vote", False),
        ("pre-vote: Off", "pre_vote", False),
        ("initial-cluster-token: 12:30", "initial_cluster_token", "12:30"),
        ("log-outputs: [stderr, /dev/null]", "log_outputs", ("stderr", "/dev/null")),
        ("host-whitelist: b,a", "host_whitelist", ("a", "b")),
        ("socket-options: {reuse-port: true}", "socket_reuse_port", True),
        ("auto-compaction-retention: '1'", "compaction_retention", 3600.0),
        ("experimental-snapshot-catch-up-entries: 9", "snapshot_catchup_entries", 9),
        ("listen-client-urls: ''", "listen_client_urls", Config().listen_client_urls),
        ("raft-read-timeout: 9000000000", "raft_read_timeout", 5.0),
        ("version: true", "name", "default"),
        ("initial-cluster-token: 2026-01-31", "initial_cluster_token", "2026-01-31"),
        ("name: 007", "name", "007"),
        ("name: no", "name", "no"),
        ("auto-compaction-retention: 1", "compaction_retention", 3600.0),
        ("max-txn-ops: '5'", "max_txn_ops", 5),
        ("pre-vote: 'false'", "pre_vote", False),
        ("quota-backend-bytes: 8GB", "quota_backend_bytes", 8 * 10**9),
        ("quota-backend-bytes: 1.5 GiB", "quota_backend_bytes", 3 << 29),
        ("log-outputs: stderr", "log_outputs", ("stderr",)),
        ("host-whitelist: [b, a]", "host_whitelist", ("a", "b")),
        ("name: a\nname: b", "name", "b"),
        ("x-base: &b {name: a, auth-token-ttl: 1}\n<<: *b\nauth-token-ttl: 2", "auth_token_ttl", 2),
        ("client-transport-security:\n  ca-file:", "trusted_ca_file", ""),
        ("---\nname: a\n---\n", "name", "a"),
        ("name: a\n---\nname: b\n", "name", "a"),
        ("name: a\n...\n$ etcd --config-file `pwd`/etcd.yml", "name", "a"),
        ("---\n---\nname: b\n", "name", "default"),
        ("name:\ta\t\nmax-txn-ops\t: 5\t# five\n", "name", "a"),
        ("name: a\tb", "name", "a\tb"),
        ("name: >-\t\n  a\tb\t\n", "name", "a\tb\t"),
        ('{\n\t"name":\t"a"\n}\n', "name", "a"),
        ("log-outputs: [stderr,\t/dev/null]", "log_outputs", ("stderr", "/dev/null")),
        ("name: a\x85max-txn-ops: 5\u2028", "max_txn_ops", 5),
        ("\xa0\xa0name: a\n\xa0 client-cert-auth: false", "name", "default"),
        ("base: &t\n  auto-tls: true\npeer-transport-security:\n  <<: *t", "peer_auto_tls", True),
        ("x-notes: |\n  ETCD_NAME=b\nname: a", "name", "a"),
        ("max-txn-ops: many\nmax-txn-ops: 5", "max_txn_ops", 5),
        ("initial-cluster-state: ''", "initial_cluster_state", "new"),
        ("auto-compaction-retention: ''", "compaction_retention", 0),
        ("{log-level: '', log-format: '', v2-deprecation: ''}", "log_level", "info"),
    ],
)
def test_yaml_values_set_the_corresponding_config_fields(
    tmp_path: Path, text: str, field: str, value: object
) -> None:
    assert getattr(load(tmp_path, text), field) == value


def test_urls_may_be_comma_separated_or_a_yaml_list(tmp_path: Path) -> None:
    config = load(tmp_path, "listen-client-urls: http://127.0.0.1:1, http://127.0.0.1:2")
    assert [url.port for url in config.listen_client_urls] == [1, 2]
    assert config.advertise_client_urls == Config().advertise_client_urls
    listed = "listen-client-urls:\n- http://127.0.0.1:1\n- http://127.0.0.1:2"
    assert load(tmp_path, listed) == config


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_supported_encodings_are_read_and_latin_1_is_refused(tmp_path: Path, encoding: str) -> None:
    assert load(tmp_path, "name: ü\r\nmax-txn-ops: 5\r\n", encoding).name == "ü"
    with pytest.raises(ConfigError, match="line 2: unknown encoding"):
        load(tmp_path, "\nname: ü", "latin-1")


def test_tls_settings_in_a_config_file_are_accepted_under_their_flag_names(tmp_path: Path) -> None:
    text = """
        client-transport-security: {cert-file: c}
        client-cert-auth: true
        trusted-ca-file: ca
        client-crl-file: crl
        peer-transport-security: {peer-client-cert-auth: true, trusted-ca-file: peers}
        client-transport-security: {key-file: k}
    """
    config = load(tmp_path, text)
    assert (config.client_cert_auth, config.peer_client_cert_auth) == (True, True)
    files = config.cert_file, config.key_file, config.trusted_ca_file, config.client_crl_file
    assert files == ("c", "k", "ca", "crl")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("[1]", "FILE: expected lines of the form `key: value`"),
        ("x", "FILE: expected lines of the form `key: value`"),
        (
            "\nmax-txn-ops: x",
            'FILE, line 2: max-txn-ops: invalid value "x": expected a whole number',
        ),
        ("max-txn-ops: -1", f"{AT}max-txn-ops: {WHOLE}, not -1"),
        ("max-txn-ops: 1.5", f"{AT}max-txn-ops: {WHOLE}, not 1.5"),
        ("max-wals: 2GB", f'{AT}max-wals: invalid value "2GB": expected a whole number'),
        ("pre-vote: maybe", f'{AT}pre-vote: invalid value "maybe": expected true or false'),
        ("name: {a: b}", f"{AT}name: expected a single value"),
        ("name: [a]", f"{AT}name: expected a single value"),
        (
            "backend-batch-interval: 1x",
            (
                f'{AT}backend-batch-interval: invalid value "1x": '
                "expected a duration such as 300ms or 1h30m"
            ),
        ),
        (
            "log-outputs: [[a]]",
            f"{AT}log-outputs: expected a list of single values, or a text with commas",
        ),
        (
            "socket-options: x",
            f"{AT}socket-options: expected indented lines of the form `key: value` below it",
        ),
        (
            "initial-cluster-state: xx",
            f'{AT}initial-cluster-state: invalid value "xx": expected new or existing',
        ),
        (
            "listen-client-urls: foo",
            (
                f'{AT}listen-client-urls: invalid value "foo": '
                "URL scheme must be http, https, unix, or unixs: foo"
            ),
        ),
        (
            "client_cert_auth: true",
            f"{AT}client_cert_auth: {UNKNOWN}; did you mean client-cert-auth?",
        ),
        ("root-password: secret", f"{AT}root-password: {UNKNOWN}"),
        ("server: {cert-file: c}", f"{AT}server: {UNKNOWN}"),
        (
            "peer-transport-security: {key-fil: k}",
            (
                f"{AT}peer-transport-security.key-fil: {UNKNOWN}; "
                "did you mean peer-transport-security.key-file?"
            ),
        ),
        (
            "client-cert-auth: true\nclient-transport-security: {client-cert-auth: false}",
            (
                "FILE, line 2: client-transport-security.client-cert-auth: "
                "line 1 gives another value; remove one of them"
            ),
        ),
        (
            "name: a\n---\nclient-cert-auth: true",
            "FILE, line 3: a key about TLS or auth follows the end of the first YAML document",
        ),
        (
            "client-transport-security:\n\xa0cert-file: c",
            f"FILE, line 2: \\xa0cert-file: {UNKNOWN}; indent it with plain blanks",
        ),
        ("x-a: &n a\nx-b: &n b", "FILE, line 2: invalid YAML: an anchor is defined twice"),
        ("name: " + "[" * 200, "FILE: invalid YAML: it is nested too deeply"),
        ("name: é\n\n\x01", "FILE, line 3: invalid YAML: control characters are not allowed"),
        (
            "socket-options:\n\treuse-port: true",
            "FILE, line 2: invalid YAML: indent with blanks, not tabs",
        ),
        ("election-timeout: 0", "--election-timeout must be >0 (set to 0ms)"),
        (
            "{memory-mlock: true, experimental-memory-mlock: true}",
            (
                "cannot set --experimental-memory-mlock and --memory-mlock at the same time, "
                "please use --memory-mlock only"
            ),
        ),
    ],
)
def test_invalid_config_files_fail_with_the_expected_error_text(
    tmp_path: Path, text: str, reason: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        load(tmp_path, text)
    assert str(caught.value) == reason.replace("FILE", str(tmp_path / "pykvd.yml"))


@pytest.mark.parametrize("text", ["a: b: c", "[", "a: '\n", "\x01"])
def test_broken_yaml_gives_a_one_line_error_with_file_and_line(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(tmp_path, text)
    assert str(caught.value).startswith(f"{tmp_path}/pykvd.yml, line ")
    assert "\n" not in str(caught.value)


def test_a_config_file_with_discovery_fallback_proxy_but_no_discovery_url_is_accepted(
    tmp_path: Path,
) -> None:
    assert load(tmp_path, "discovery:\ndiscovery-fallback: 'proxy'\nproxy: 'off'").name == "default"


def test_unknown_and_duplicate_keys_in_a_config_file_log_warnings(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    load(tmp_path, "data-dirs: x\nzzz: 1\nname: a\nName: b")
    path = f"path={tmp_path}/pykvd.yml"
    assert [record.getMessage() for record in caplog.records] == [
        f"ignored an unknown key key=data-dirs did_you_mean=data-dir {path} line=1",
        f"ignored an unknown key key=zzz {path} line=2",
        f"a key is given twice; the last counts key=Name {path} lines=[3, 4]",
    ]


@pytest.mark.parametrize(("rest", "is_named"), [("# end\n...", False), ("\nname: b", True)])
def test_a_second_yaml_document_in_a_config_file_is_ignored_with_a_warning(
    tmp_path, caplog, rest, is_named
) -> None:
    load(tmp_path, f"name: a\n---\n{rest}")
    warning = f"ignored what follows the first YAML document path={tmp_path}/pykvd.yml line=4"
    assert caplog.messages == [warning] * is_named


@pytest.mark.parametrize("line", ["ETCD_NAME=a", 'export ETCD_NAME="a: b"'])
def test_an_environment_file_given_as_config_is_refused_with_advice(
    tmp_path: Path, line: str
) -> None:
    with pytest.raises(ConfigError, match=r"holds environment variables.*EnvironmentFile"):
        load(tmp_path, f"# a comment\n{line}\n")


def test_a_missing_config_file_or_a_directory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        Config.from_file(f"{tmp_path}/none.yml")
    assert str(caught.value) == f"open {tmp_path}/none.yml: no such file or directory"
    with pytest.raises(ConfigError, match=r"^read .*: is a directory$"):
        Config.from_file(str(tmp_path))


def test_a_config_file_overrides_all_flags_and_environment_variables(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "pykvd.yml"
    path.write_text("name: file\n")
    caplog.set_level("INFO")
    environ = {"ETCD_NAME": "env", "ETCD_MAX_WALS": "x", "ETCD_CONFIG_FILE": str(path)}
    for argv, variables in (
        (["--name=flag", f"--config-file={path}"], {"ETCD_NAME": "env"}),
        (["--name=flag"], environ),
    ):
        config = Config.from_args(argv, variables)
        assert (config.name, config.max_wals) == ("file", 5)
    assert "loaded server configuration, other configuration command line flags" in caplog.text


@pytest.mark.parametrize(
    ("value", "is_named"),
    [
        ("&word", True),
        ("!word", True),
        ("!word more", True),
        ("&x real", False),
        ("", False),
        ("''", False),
        ("!!str 5", False),
        ("'&word'", False),
    ],
)
def test_an_unquoted_value_with_yaml_syntax_characters_logs_advice_to_quote_it(
    tmp_path, caplog, value, is_named
):
    load(tmp_path, f"initial-cluster-token: {value}\n")
    assert ("put it into quotes" in caplog.text) == is_named


def test_a_template_with_an_anchor_is_recognized_behind_letters_of_several_bytes(tmp_path):
    text = "# größer\r\nbase: &base\r\n  cert-file: c\r\nname: é\r\n---\r\n"
    assert load(tmp_path, text).name == "é"


def test_a_tab_may_stand_on_an_empty_line_and_before_a_comment(tmp_path):
    config = load(tmp_path, "name: a\r\n\t\r\n\t# why\n \t\nmax-txn-ops: 5\n\t")
    assert (config.name, config.max_txn_ops) == ("a", 5)
