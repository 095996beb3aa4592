"""`folkmoot service add` gives a service what it needs, and nothing of another one (docs/guides/permissions.md)."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness import ROOT, until

SERVICES = Path(__file__).with_name("services")
ENVIRONMENTS = ["", "prod", "staging"]


@pytest.fixture(params=["folkmoot", "etcd"])
def store(request):
    return request.param


@pytest.fixture
def root(site, store):
    """Runs a command as root, in a store that has no authentication yet."""
    member = site.member(os.environ["ETCD"] if store == "etcd" else None).start("--bcrypt-cost=4")
    member.run("user", "add", "root:secret")
    return lambda *words, **options: member.run("--user=root:secret", *words, **options)


def add(root, service, environment, *flags):
    lines = root("service", "add", service, f"--environment={environment}", *flags).splitlines()
    return dict(line.split("=", 1) for line in lines if line.startswith("FOLKMOOT_"))


@pytest.mark.parametrize(
    ("store", "program", "environment"),
    [("folkmoot", "added.py", "prod"), ("folkmoot", "added.test.mjs", ""), ("etcd", "added.test.mjs", "prod")],
)
def test_a_lifecycle_needs_no_further_grant(site, root, program, environment):
    def look(*words):
        return root(*words, f"--environment={environment}")

    root("auth", "enable")
    variables = add(root, "shop", environment)
    look("config", "set", "shop", "db", "first")
    look("put", "services/default/billing/a", json.dumps({"Addr": "billing:80"}))
    shutil.copy(SERVICES / program, site.folder)
    (site.folder / "node_modules").mkdir()
    (site.folder / "node_modules/folkmoot").symlink_to(ROOT / "sdk-node")

    log = site.folder / "service.log"
    site.spawn(sys.executable if program.endswith(".py") else "node", program, log=log, env=variables)

    until(lambda: "billing:80" in look("get", "apps/shop/done/queue"))
    look("config", "set", "shop", "db", "second", "--wait")
    until(lambda: "second" in look("get", "apps/shop/done/job"))
    assert "UP" in look("registry", "list", "shop")
    assert "apps/shop/report" in look("job", "list")
    assert "current" in look("config", "readers", "shop")
    assert "denied" not in log.read_text()


def test_a_service_reaches_nothing_of_another_service_or_environment(site, root):
    root("auth", "enable")
    for own in ENVIRONMENTS[:2]:
        variables = add(root, "shop", own)

        def is_permitted(environment, *words, variables=variables):
            line = [site.folkmoot, "--command-timeout=60s", *words, f"--environment={environment}"]
            done = subprocess.run(line, env=site.env | variables, capture_output=True, text=True, check=False)
            assert done.returncode == 0 or "permission denied" in done.stderr, done.stderr
            return done.returncode == 0

        own_keys = ["apps/shop/k", "services/default/shop/a", "config/shop/readers/a"]
        for environment in ENVIRONMENTS:
            for key in own_keys:
                assert is_permitted(environment, "put", key, "v") == (environment == own)
                assert is_permitted(environment, "get", key) == (environment == own)

        for key in [*own_keys, ".folkmoot/recipes/apps/shop/report/job", "config/shop/head.state"]:
            assert not is_permitted(own, "put", key.replace("shop", "shop2"), "v")
        for key in ["config/shop/items/db", "services/default/.drained", "services/other/shop/a", "k"]:
            assert not is_permitted(own, "put", key, "v")
        assert not is_permitted(own, "get", "config/billing/items/db")
        assert not is_permitted(own, "service", "add", "billing")


def test_a_service_can_be_added_early_renewed_and_deleted(site, root, store):
    def works(variables, fails=False):
        return site.run("put", "apps/shop/k", "v", env=variables, fails=fails)

    first = add(root, "shop", "prod")
    other = add(root, "shop", "staging")
    works(first)
    root("auth", "enable")
    works(first)

    assert "--new-token" in root("service", "add", "shop", "--environment=prod", fails=True)
    second = add(root, "shop", "prod", "--new-token")
    works(second)
    works(first, fails=store == "etcd")

    root("service", "remove", "shop", "--access-only", "--environment=prod")
    works(first, fails=True)
    works(second, fails=True)
    works(other)
    assert "v" in root("get", "apps/shop/k", "--environment=prod")
    assert "no such service" in root("service", "delete", "shop", "--access-only", "--environment=prod", fails=True)


def test_an_interrupted_run_is_finished_and_a_taken_or_invalid_name_does_no_harm(site, root, store):
    root("role", "add", "service/shop")
    if store == "etcd":
        root("user", "add", "service/shop:lost")
    else:
        root("role", "add", "other")
        root("token", "create", "shop", "--role=other")
    root("auth", "enable")

    for name in ["", "a/b", ".all", "a b", "x" * 64]:
        assert "invalid service" in root("service", "add", name, fails=True)
    assert "framework" in root("service", "add", "api", "--namespace=go-zero:", fails=True)
    assert re.findall(r"service/\S*", root("role", "list", "-w=simple")) == ["service/shop"]

    # The last two have the same characters where a token's name may have them.
    for service, environment in [("shop", ""), ("x" * 63, "y" * 63), ("a_b", "c"), ("a-b.c", "")]:
        site.run("put", f"apps/{service}/k", "v", env=add(root, service, environment))
    root("service", "delete", "shop", "--access-only")
    if store == "folkmoot":
        assert "shop" in [token["name"] for token in json.loads(root("token", "list", "-w=json"))["tokens"]]
