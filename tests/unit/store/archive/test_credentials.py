"""No credential reaches a message, wherever it was put by mistake."""

import base64
import json
from datetime import timedelta

import pytest

from pykvd.store.archive import ArchiveError, object_store
from pykvd.store.archive.objects import Archive, open_store
from tests.harness.ports import free_port

SECRET = "Hidden+Value/0"
ACCOUNT = {"private_key": f"-----BEGIN\n{SECRET}\n", "private_key_id": "", "client_email": ""}
#: Ways in which a secret store hands out an account.
SPELLINGS = (
    json.dumps(ACCOUNT),
    json.dumps(ACCOUNT, indent=2),
    json.dumps(json.dumps(ACCOUNT)),
    f"{ACCOUNT}\n",
    base64.b64encode(json.dumps(ACCOUNT).encode()).decode(),
)
GOOGLE = (
    "SERVICE_ACCOUNT",
    "SERVICE_ACCOUNT_PATH",
    "SERVICE_ACCOUNT_KEY",
    "APPLICATION_CREDENTIALS",
)
AWS = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"}
AZURE = {"AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant"}


@pytest.fixture
def failure(monkeypatch, capfd):
    """All that a listing says with some variables. Every endpoint is a closed port of loopback."""
    host = f"127.0.0.1:{free_port()}"
    monkeypatch.setattr(object_store, "RETRY_TIMEOUT", timedelta(0))
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "dummy")
    for name in ("GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"):
        monkeypatch.setenv(name, host)
    for name in (
        *("AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT", "AWS_ENDPOINT_URL_STS", "GOOGLE_BASE_URL"),
        *("AZURE_STORAGE_ENDPOINT", "AZURE_MSI_ENDPOINT", "AZURE_AUTHORITY_HOST"),
    ):
        monkeypatch.setenv(name, f"http://{host}")

    def fail(scheme, variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value.replace("HOST", host))
        with pytest.raises(ArchiveError) as caught:
            list(open_store(f"{scheme}://bucket/a").list())
        return str(caught.value) + capfd.readouterr().err

    return fail


@pytest.mark.parametrize("name", GOOGLE)
@pytest.mark.parametrize("value", SPELLINGS, ids=range(len(SPELLINGS)))
def test_google_credentials_in_the_wrong_variable_do_not_leak_into_errors(failure, name, value):
    said = failure("gs", {f"GOOGLE_{name}": value})
    assert "Hidden" not in said
    assert value[:30] not in said
    assert name.endswith("KEY") or f"GOOGLE_{name}, which must be the path of a file" in said


def test_a_doubly_encoded_google_account_file_does_not_leak_into_errors(failure, tmp_path):
    (file := tmp_path / "account").write_text(SPELLINGS[2])
    assert "Hidden" not in failure("gs", {"GOOGLE_SERVICE_ACCOUNT": str(file)})


@pytest.mark.parametrize(
    ("scheme", "name", "value", "others"),
    [
        ("gs", "GOOGLE_BEARER_TOKEN", f"{SECRET}\n", {}),
        ("az", "AZURE_STORAGE_ACCOUNT_KEY", f"AccountName=a;AccountKey={SECRET}", {}),
        ("az", "AZURE_STORAGE_SAS_TOKEN", f"?sv=1&sig={SECRET}&sp=r", {}),
        ("az", "AZURE_STORAGE_SAS_KEY", f"{SECRET}==", {}),
        ("az", "AZURE_STORAGE_TOKEN", f"{SECRET}\n", {}),
        (
            "az",
            "AZURE_STORAGE_ENDPOINT",
            f"http://HOST/?sig={SECRET}",
            {"AZURE_STORAGE_TOKEN": "t"},
        ),
        ("az", "AZURE_CLIENT_SECRET", SECRET, AZURE),
        ("az", "AZURE_FEDERATED_TOKEN_FILE", SECRET, AZURE),
        ("s3", "AWS_WEB_IDENTITY_TOKEN_FILE", SECRET, {"AWS_ROLE_ARN": "role"}),
        ("s3", "AWS_ENDPOINT_URL", "http://user:Hidden@HOST", AWS),
        ("s3", "AWS_PROXY_URL", f"http://user:{SECRET}@HOST", AWS),
        ("s3", "AWS_CA_BUNDLE", f"-----BEGIN PRIVATE KEY-----\n{SECRET}", AWS),
    ],
)
def test_secrets_in_environment_variables_do_not_leak_into_errors(
    failure, scheme, name, value, others
):
    assert "Hidden" not in failure(scheme, {name: value, **others})


def test_a_web_identity_token_from_a_file_does_not_leak_into_errors(failure, tmp_path):
    (file := tmp_path / "token").write_text(SECRET)
    variables = {"AWS_WEB_IDENTITY_TOKEN_FILE": str(file), "AWS_ROLE_ARN": "role"}
    assert "Hidden" not in failure("s3", variables)


@pytest.mark.parametrize("key", ["ab" * 32, base64.b64encode(bytes(range(32))).decode()])
def test_a_backup_key_given_instead_of_its_path_does_not_leak_into_the_error(tmp_path, key):
    with pytest.raises(ArchiveError, match="in place of its path") as caught:
        Archive.open(tmp_path, key)
    assert key not in str(caught.value)
