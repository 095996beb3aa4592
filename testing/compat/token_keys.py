#!/usr/bin/env python3
"""Compares which key files of `--auth-token jwt` work with Folkmoot and with etcd.

Generates the product of method, encoding, label and layout. A file works if the member starts and accepts a token that
the other program has signed. With a private key, the member must also accept its own token.
"""

import argparse
import base64
import itertools
import random
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import ErrorResponse, Site, exit_on_signals

KEYS = {
    "rsa": "RSA -pkeyopt rsa_keygen_bits:2048",
    "weak": "RSA -pkeyopt rsa_keygen_bits:1024",
    "p256": "EC -pkeyopt ec_paramgen_curve:P-256",
    "other": "EC -pkeyopt ec_paramgen_curve:P-256",
    "p384": "EC -pkeyopt ec_paramgen_curve:P-384",
    "p521": "EC -pkeyopt ec_paramgen_curve:P-521",
    "ed": "ED25519",
}
METHODS = {"RS256": "rsa", "PS512": "rsa", "ES256": "p256", "ES384": "p384", "ES512": "p521", "EdDSA": "ed"}
# The option, the arguments of openssl, and the methods whose keys have this encoding.
ENCODINGS = [
    ("priv-key", "pkey -in", "RS PS ES Ed"),
    ("priv-key", "pkey -traditional -in", "RS PS ES"),
    ("priv-key", "ec -no_public -in", "ES"),
    ("pub-key", "pkey -pubout -in", "RS PS ES Ed"),
    ("pub-key", "rsa -RSAPublicKey_out -in", "RS PS"),
    ("pub-key", "req -x509 -subj /CN=a -key", "RS PS ES"),
]
LABELS = ["PRIVATE KEY", "RSA PRIVATE KEY", "ECDSA PRIVATE KEY", "PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE", "KEY"]
LAYOUTS = {
    "plain": lambda text: text,
    "crlf": lambda text: text.replace("\n", "\r\n"),
    "comments": lambda text: f"Bag Attributes\n{text}end\n",
    "header": lambda text: text.replace("\n", "\nComment: a\n\n", 1),
    "twice": lambda text: text + text,
    "no last newline": str.strip,
}
# Options, and whether Folkmoot and etcd start with them.
STARTS = [
    ("ES256,priv-key=p256,pub-key=p256.pub", True, True),
    ("ES256,priv-key=p256,pub-key=,ttl=", True, True),
    ("ES256,priv-key=p256,pub-key=other.pub", False, False),
    ("ES256,pub-key=rsa.pub", False, False),
    ("RS256,pub-key=rsa", False, False),
    ("RS256,priv-key=rsa.pub", False, False),
    ("HS256,pub-key=rsa.pub", False, False),
    # RSA with 1024 bits is not safe.
    ("RS256,priv-key=weak", False, True),
    ("RS256,pub-key=weak.pub", False, True),
    # etcd starts, and then rejects every token.
    ("ES384,pub-key=p256.pub", False, True),
]
ROOT = {"name": "root", "password": "x"}
FLAGS = ["--bcrypt-cost=4", "--heartbeat-interval=5", "--election-timeout=25", "--unsafe-no-fsync"]


class Store:
    """A program with a data directory in which authentication is enabled."""

    def __init__(self, site, program, name):
        self.member = site.member(Path(program).absolute(), name=name, flags=FLAGS)
        with self.started("ES256,priv-key=p256") as is_up:
            assert is_up, self.member.log_tail()
            self.member.call("auth/user/add", **ROOT)
            self.member.call("auth/user/grant", user="root", role="root")
            self.member.call("auth/enable")
            assert not self.accepts("a.b.c")

    @contextmanager
    def started(self, options):
        """Runs the member, and yields whether it has started."""
        ttl = "" if "ttl" in options else ",ttl=24h"
        self.member.launch(f"--auth-token=jwt,sign-method={options}{ttl}")
        # The health check of etcd signs a token, which a public key cannot do.
        yield self.member.comes_up(lambda: "ready to serve client requests" in self.member.latest_log())
        self.member.stop()

    def log_in(self):
        """Returns a token, or None if the member cannot sign one."""
        try:
            return self.member.call("auth/authenticate", **ROOT).get("token")
        except ErrorResponse:
            return None

    def accepts(self, token):
        try:
            return "header" in self.member.call("kv/range", token, key="YQ==", serializable=True)
        except ErrorResponse:
            return False


def differences(arguments, site):
    folder = site.folder

    def openssl(line):
        return subprocess.run(["openssl", *line.split()], cwd=folder, check=True, capture_output=True, text=True).stdout

    for name, algorithm in KEYS.items():
        openssl(f"genpkey -out {name} -algorithm {algorithm}")
        openssl(f"pkey -in {name} -pubout -out {name}.pub")
    stores = {name: Store(site, getattr(arguments, name), name) for name in ("folkmoot", "etcd")}
    for options, *expected in STARTS:
        for (name, store), starts in zip(stores.items(), expected):
            with store.started(options) as is_up:
                if is_up != starts:
                    yield f"{name}: {options}: started={is_up}"
    tokens = {}
    for (method, key), (name, store) in itertools.product(METHODS.items(), stores.items()):
        with store.started(f"{method},priv-key={key}") as is_up:
            tokens[method, name] = is_up and store.log_in()
    forms = [(method, option, line) for method in METHODS for option, line, fits in ENCODINGS if method[:2] in fits]
    texts, chooser = list(itertools.product(LABELS, LAYOUTS)), random.Random(arguments.seed)
    for method, option, line in forms:
        der = base64.b64decode("".join(openssl(f"{line} {METHODS[method]}").splitlines()[1:-1]))
        for label, layout in chooser.sample(texts, min(len(texts), max(1, arguments.samples // len(forms)))):
            text = f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n"
            (folder / "key").write_text(LAYOUTS[layout](text))
            for (name, store), other in zip(stores.items(), reversed(stores)):
                with store.started(f"{method},{option}=key") as is_up:
                    verifies = is_up and store.accepts(tokens[method, other])
                    if not (verifies and (option == "pub-key" or store.accepts(store.log_in()))):
                        yield f"{name}: {method}, {line}, {label}, {layout}: started={is_up} verifies={verifies}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folkmoot")
    parser.add_argument("etcd", help="version 3.6 or later")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--samples", type=int, default=50, help="number of files; at least one per method and encoding")
    arguments = parser.parse_args()
    exit_on_signals()
    with Site() as site:
        found = list(differences(arguments, site))
    print(*found, f"keys of tokens: {len(found)} differences", sep="\n")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
