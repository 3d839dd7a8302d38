import shutil
import subprocess
import time
from dataclasses import replace

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import malachi
from brokers import BINARY, Broker, until

KEY = ec.generate_private_key(ec.SECP256R1())


def token(seconds=3600):
    claims = {"iss": "tests", "aud": "malachi", "sub": "app", "exp": int(time.time()) + seconds}
    return jwt.encode(claims, jwt.Key.load(KEY, "ES256"), "ES256")


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    directory = tmp_path_factory.mktemp("secure")
    for command in (["init", "n1=127.0.0.1"], ["client", "app"]):
        subprocess.run([BINARY, "cert", *command, "--dir", directory], check=True, env={})
    (directory / "jwt.pem").write_bytes(
        KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    with Broker(directory).start(
        ENABLE_TLS="true",
        TLS_CERTFILE="n1.pem",
        TLS_KEYFILE="n1-key.pem",
        TLS_CACERTFILE="ca.pem",
        TLS_VERIFY="verify_peer",
        MTLS_AUTH="true",
        MTLS_POLICY="cn",
        OIDC_AUTH="true",
        OIDC_ISSUER="tests",
        OIDC_AUDIENCE="malachi",
        OIDC_ALGORITHM="ES256",
        OIDC_PUBLIC_KEY_FILE="jwt.pem",
    ) as broker:
        broker.tls = malachi.Tls(ca_file=directory / "ca.pem")
        broker.connect(tls=broker.tls).admin.create_topic("t")
        yield broker


def test_every_login_method(secure, tmp_path):
    (tmp_path / "token").write_text(token() + "\n")
    files = {"cert_file": secure.directory / "app.pem", "key_file": secure.directory / "app-key.pem"}
    for login in (
        {"user": "app", "password": "app123"},
        {"tls": replace(secure.tls, **files)},
        {"token": token()},
        {"token": token, "tls": malachi.Tls(insecure=True)},
        {"token_file": tmp_path / "token"},
    ):
        with malachi.connect(secure.address, **{"tls": secure.tls} | login) as client:
            client.producer("t").send_and_wait("1")
            # The development administrator would be allowed to.
            with pytest.raises(malachi.PermissionDeniedError):
                client.admin.list_users()


def test_a_new_connection_gets_a_new_token(secure):
    tokens = []
    with secure.connect(tls=secure.tls, token=lambda: tokens.append(token()) or tokens[-1]) as client:
        before = len(tokens)
        with client.consumer("t"):
            until(lambda: len(tokens) > before)


def test_failed_logins(secure):
    for login, kind, text in (
        ({"user": "app", "password": "wrong"}, malachi.AuthenticationError, "invalid_credentials"),
        ({"token": token(seconds=-60)}, malachi.AuthenticationError, "invalid_credentials"),
        ({"token": lambda: 1 / 0}, malachi.NetworkError, "cannot get a token: ZeroDivisionError"),
        ({"tls": True}, malachi.TlsError, "certificate"),
        ({"tls": malachi.Tls(ca_file="missing.pem")}, malachi.TlsError, "missing.pem"),
        ({"user": "app"}, ValueError, "together"),
        ({"token": "a", "token_file": "b"}, ValueError, "only one"),
    ):
        with pytest.raises(kind, match=text):
            malachi.connect(secure.address, **{"tls": secure.tls} | login)


def test_an_unreachable_broker_is_named_or_skipped(broker, tmp_path):
    with Broker(tmp_path) as absent:
        with pytest.raises(ConnectionError, match=absent.address) as raised:
            malachi.connect(absent.address)
        assert raised.value.retriable and not raised.value.may_have_happened
        malachi.connect(f"{absent.address}, {broker.address}").close()


def test_running_clients_say_why_they_wait_and_follow_a_new_ca(tmp_path, caplog):
    def start(ca):
        for command in (["init", "n1=127.0.0.1"], ["client", "app"]):
            subprocess.run([BINARY, "cert", *command, "--dir", tmp_path / ca], check=True, env={})
        files = {"TLS_CERTFILE": "n1.pem", "TLS_KEYFILE": "n1-key.pem", "TLS_CACERTFILE": "ca.pem"}
        paths = {name: f"{ca}/{file}" for name, file in files.items()}
        login = {"MTLS_AUTH": "true", "MTLS_POLICY": "cn"}
        return broker.start(ENABLE_TLS="true", TLS_VERIFY="verify_peer", **login, **paths)

    def all_report(cause):
        until(lambda: sum(cause in message for message in caplog.messages) >= 3)

    old, new, received = tmp_path / "old", tmp_path / "new", []
    tls = malachi.Tls(ca_file=old / "ca.pem", cert_file=old / "app.pem", key_file=old / "app-key.pem")
    with Broker(tmp_path) as broker, start("old").connect(tls=tls) as client:
        client.admin.create_topic("t")
        for group in (None, "g"):
            client.subscribe("t", received.append, group=group)
        broker.kill()
        start("new")
        client.producer("t").send("1")
        all_report("invalid peer certificate")
        shutil.copy(new / "ca.pem", old)
        all_report("the client certificate was refused")
        shutil.copytree(new, old, dirs_exist_ok=True)
        until(lambda: len(received) == 2)
